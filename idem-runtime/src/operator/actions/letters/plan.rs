//! Finds the letters that an action concerns, and its consequences.

use std::collections::{BTreeMap, HashSet};

use crate::backend::Backend;
use crate::backend::tables::HISTORY_TABLE;
use crate::dead_letters::entry::State;
use crate::dead_letters::filter::Filter;
use crate::dead_letters::mark::undone_condition;
use crate::dead_letters::queries::{read_all, select};
use crate::dead_letters::table::DeadLetters;
use crate::effects::entry::Entry;
use crate::error::Error;
use crate::finding::counted;
use crate::operator::actions::Actions;
use crate::operator::actions::letters::row::{Planned, count_copies};
use crate::operator::actions::outcome::{ActionError, Objection, ObjectionKind, listed};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// How many letters one query of a plan reads.
const PAGE: usize = 5000;

/// What to do with dead letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LetterAction {
    /// Marks the letters for replay, at up to this many per second for each consumer.
    Replay(Option<u32>),
    /// Deletes the letters.
    Drop,
    /// Discards the letters, but keeps them for reference.
    Archive,
}

impl LetterAction {
    /// The variant's name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Replay(_) => "replay",
            Self::Drop => "drop",
            Self::Archive => "archive",
        }
    }

    /// Checks whether the action applies to letters in this state.
    ///
    /// # Errors
    ///
    /// If it does not.
    pub fn check(self, state: Option<State>) -> Result<(), Objection> {
        if state == Some(State::Archived) && self != Self::Drop {
            let what = "archived dead letters can only be read or dropped";
            return Err(ObjectionKind::Invalid.because(
                what,
                "to process such a message after all, forget its claim and send it again",
            ));
        }
        Ok(())
    }
}

/// The letters that an action would change.
#[derive(Debug)]
#[non_exhaustive]
pub struct LetterPlan {
    /// What would be done.
    pub action: LetterAction,
    /// For a replay, the ids of the letters that have an undone effect. These are skipped, unless the filter has named a
    /// single letter.
    pub undone: Vec<i64>,
    /// For a drop, the effects that have happened or may have, and that nothing would undo.
    pub effects: Vec<Entry>,
    /// For a drop, the ids of the letters whose producer has [sent another payload](Actions::copies). These are found among
    /// all letters that the filter selects, whatever the plan's limit.
    pub resent: Vec<i64>,
    /// Why the effects could not be read. Dropping needs no right to the ledger, so that is only a warning.
    unread: Option<String>,
    /// The letters, in the order in which `gapless` lets them go.
    pub(super) letters: Vec<Planned>,
    /// The letters that differ from those in an earlier plan.
    pub(super) spared: Vec<Planned>,
    /// How many of the confirmed letters no longer match the filter.
    pub(crate) vanished: u64,
    pub(crate) names_one: bool,
}

impl LetterPlan {
    pub(crate) fn of(action: LetterAction, mut letters: Vec<Planned>, names_one: bool) -> Self {
        letters.sort_unstable_by_key(|letter| (letter.version, letter.id));
        Self {
            action,
            undone: Vec::new(),
            effects: Vec::new(),
            resent: Vec::new(),
            unread: None,
            letters,
            spared: Vec::new(),
            vanished: 0,
            names_one,
        }
    }

    /// How many letters the plan has.
    #[must_use]
    pub fn selected(&self) -> u64 {
        self.letters.len() as u64
    }

    /// What follows from the action, in whole sentences. Backticks mark code.
    #[must_use]
    pub fn consequences(&self) -> Vec<String> {
        let mut sentences = vec![
            match self.action {
                LetterAction::Replay(_) => {
                    "A replayer in your program runs the handlers again. A dead letter that fails again comes back \
                     with its new error."
                }
                LetterAction::Drop if self.letters.iter().all(|letter| letter.state == State::Archived) => {
                    "Dropping an archived dead letter deletes its payload permanently."
                }
                LetterAction::Drop => {
                    "A dropped dead letter is deleted permanently, and its message never takes effect."
                }
                LetterAction::Archive => {
                    "An archived dead letter can be read but not replayed: its message never takes effect."
                }
            }
            .to_owned(),
        ];
        let skips_version = |letter: &Planned| letter.version.is_some() && letter.state != State::Archived;
        if !matches!(self.action, LetterAction::Replay(_)) && self.letters.iter().any(skips_version) {
            let gapless = "Under `gapless`, only the next version can be skipped, and the dead letters that waited \
                for it are then replayed.";
            sentences.push(gapless.to_owned());
        }
        sentences
    }

    /// The consequences that may cost money, in whole sentences.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let ids = listed(&self.undone);
        match self.undone.len() {
            0 => {}
            _ if self.names_one => warnings.push(repeats_undone(&ids)),
            count => warnings.push(format!(
                "This skips {}, because a replay would repeat an effect that was undone, such as a refunded charge: \
                 {ids}. To replay such a dead letter anyway, name it alone.",
                counted(count as u64, "dead letter")
            )),
        }
        if !self.resent.is_empty() {
            warnings.push(format!(
                "The producer has sent another payload for {}, which may be a correction: {}. That payload never takes \
                 effect either. To use it, open the dead letter first.",
                counted(self.resent.len() as u64, "dead letter"),
                listed(&self.resent)
            ));
        }
        if !self.effects.is_empty() {
            warnings.push(format!(
                "This does not undo {} that happened, or may have. Check each with its provider, undo it there, and \
                 settle it.",
                counted(self.effects.len() as u64, "effect")
            ));
        }
        if let Some(error) = &self.unread {
            warnings.push(format!(
                "These messages may have effects that this does not undo, but `idem_effects` cannot be read: {error}"
            ));
        }
        warnings
    }

    /// What the plan has seen, as a text of up to 50 bytes for each letter. A form can carry it to another process, which
    /// plans again and calls [`confirm`](Self::confirm).
    #[must_use]
    pub fn seen(&self) -> String {
        let words: Vec<String> = self.letters.iter().map(Planned::word).collect();
        words.join(".")
    }

    /// Narrows the plan to what an operator has confirmed: `count` letters, the first of which were [`seen`](Self::seen).
    ///
    /// # Errors
    ///
    /// If more letters remain than were confirmed.
    pub fn confirm(&mut self, count: u64, seen: &str) -> Result<(), Objection> {
        let words: HashSet<&str> = seen.split('.').filter(|word| !word.is_empty()).collect();
        let ids = words.iter().filter_map(|word| word.split('-').next()?.parse().ok());
        let last: i64 = ids.max().unwrap_or(0);
        let is_partial = (words.len() as u64) < count;
        let is_confirmed = |letter: &Planned| is_partial && letter.id > last || words.contains(&*letter.word());
        (self.letters, self.spared) = std::mem::take(&mut self.letters).into_iter().partition(is_confirmed);
        self.vanished = count.saturating_sub(self.selected() + self.spared.len() as u64);
        if self.selected() > count {
            let what = "more dead letters match than you have confirmed";
            return Err(ObjectionKind::Changed.because(what, "review them again before you decide"));
        }
        Ok(())
    }
}

/// The warning for a letter that is replayed although it has an undone effect.
pub(crate) fn repeats_undone(id: &str) -> String {
    format!(
        "An effect of dead letter {id} was undone, and the replay calls it again with a new key. A refunded customer \
         is charged again."
    )
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Plans an action on the first `limit` letters that the filter selects.
    pub async fn plan_letters(
        &self,
        action: LetterAction,
        filter: &Filter,
        limit: usize,
    ) -> Result<LetterPlan, ActionError> {
        action.check(filter.state)?;
        let mut letters: Vec<Planned> = Vec::new();
        let last_id = |letters: &[Planned]| letters.last().map_or(0, |letter| letter.id);
        loop {
            let rest = filter.clone().after(last_id(&letters)).condition(DB::SYNTAX);
            let wanted = PAGE.min(limit - letters.len());
            let query = format!(
                "SELECT {} FROM idem_dead_letters WHERE {rest} ORDER BY id LIMIT {wanted}",
                Planned::COLUMNS
            );
            let page = select(&self.pool, &query, Planned::read).await?;
            let is_last = page.len() < PAGE;
            letters.extend(page);
            if is_last {
                break;
            }
        }
        let planned = filter.clone().up_to(last_id(&letters));
        let mut plan = LetterPlan::of(action, letters, planned.names_one);
        if let LetterAction::Replay(_) = action {
            plan.undone = self.undone_among(&planned).await?;
        } else {
            let selected = format!(
                "SELECT id FROM idem_dead_letters WHERE {}",
                filter.condition(DB::SYNTAX)
            );
            let copies = self.copies_of(&selected).await?.unwrap_or_default();
            for letter in &mut plan.letters {
                letter.copies = copies.get(&letter.id).copied().unwrap_or(0);
            }
            plan.resent = copies.into_keys().collect();
            match DeadLetters::new(&self.pool).effects(&planned).await {
                Ok(effects) => plan.effects = effects,
                Err(error) => plan.unread = Some(error.to_string()),
            }
            plan.effects.retain(|entry| entry.status.is_unsettled());
        }
        Ok(plan)
    }

    /// How many other payloads were sent for each of these letters. `None` if the history cannot be read.
    pub(super) async fn copies_of(&self, letters: &str) -> Result<Option<BTreeMap<i64, u32>>, Error> {
        let mut guard = ConnectionGuard::of_pool(&self.pool).await?;
        let Some(result) = autonomous::run_if_possible(&mut guard, &HISTORY_TABLE, &count_copies(letters)).await?
        else {
            return Ok(None);
        };
        let copies = read_all(&result, |row| Ok((row.number(0)?, row.count(1)?)))?;
        Ok(Some(copies.into_iter().collect()))
    }

    /// The ids of the letters that the filter selects, and that have an undone effect.
    pub(crate) async fn undone_among(&self, filter: &Filter) -> Result<Vec<i64>, ActionError> {
        let has_undone = undone_condition(&self.pool).await?;
        let letters = filter.condition(DB::SYNTAX);
        let query = format!("SELECT id FROM idem_dead_letters WHERE {letters} AND {has_undone} ORDER BY id");
        Ok(select(&self.pool, &query, |row| row.number(0)).await?)
    }
}
