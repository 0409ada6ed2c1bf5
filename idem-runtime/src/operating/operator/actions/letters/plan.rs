//! Plans an action on dead letters: selects the letters, and describes the consequences.

use std::collections::{BTreeMap, HashSet};

use crate::backend::Backend;
use crate::backend::tables::HISTORY_TABLE;
use crate::error::Error;
use crate::features::dead_letters::entry::State;
use crate::features::dead_letters::filter::Filter;
use crate::features::dead_letters::mark::undone_condition;
use crate::features::dead_letters::queries::{read_all, select};
use crate::features::dead_letters::table::DeadLetters;
use crate::features::effects::entry::Entry;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::letters::row::{PlannedLetter, count_copies};
use crate::operating::operator::actions::outcome::{ActionError, Objection, ObjectionKind, listed};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::util::decode::{EVENT_KEY, ORDERED};
use crate::util::finding::counted;
use crate::util::sort::sort_by_key;

/// How many dead letters one query of a plan reads.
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
    /// Returns an [`Objection`] if the letters are archived, and the action is not a drop.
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
    /// For a replay, the ids of the letters that have an undone effect. The replay skips these, unless the filter names
    /// a single letter.
    pub undone: Vec<i64>,
    /// For a drop, the effects that have happened or may have, and that nothing would undo.
    pub effects: Vec<Entry>,
    /// For a drop, the ids of the letters whose producer has [sent another payload](Actions::copies). These are found
    /// among all letters that the filter selects, whatever the plan's limit.
    pub resent: Vec<i64>,
    /// For a replay, the ids of the letters that have an ordering key.
    ordered: Vec<i64>,
    /// The error, if `idem_effects` could not be read. That only causes a warning, because dropping dead letters needs
    /// no right to that table.
    unread: Option<String>,
    /// The selected dead letters, sorted by version, because `gapless` only lets the next version be discarded.
    pub(super) letters: Vec<PlannedLetter>,
    /// The dead letters that changed after the operator saw the plan. The action leaves them alone.
    pub(super) spared: Vec<PlannedLetter>,
    /// How many of the confirmed dead letters no longer match the filter.
    pub(crate) vanished: u64,
    /// Whether the filter names a single dead letter. That letter is replayed even if one of its effects was undone.
    pub(crate) names_one: bool,
}

impl LetterPlan {
    pub(crate) fn new(action: LetterAction, mut letters: Vec<PlannedLetter>, names_one: bool) -> Self {
        sort_by_key(&mut letters, |letter| (letter.version, letter.id));
        Self {
            action,
            undone: Vec::new(),
            effects: Vec::new(),
            resent: Vec::new(),
            ordered: Vec::new(),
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

    /// Describes what the action would do, in whole sentences. Backticks mark code.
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
        let is_discarded = |letter: &PlannedLetter| letter.state != State::Archived;
        if !matches!(self.action, LetterAction::Replay(_)) && self.letters.iter().any(is_discarded) {
            let resends = "If the producer sends a message with the same key again, it is skipped, even with a corrected \
                payload. To let it run, call `idem forget CONSUMER KEY` afterwards.";
            sentences.push(resends.to_owned());
        }
        let skips_version = |letter: &PlannedLetter| letter.version.is_some() && letter.state != State::Archived;
        if !matches!(self.action, LetterAction::Replay(_)) && self.letters.iter().any(skips_version) {
            let gapless = "Under `gapless`, you can only skip the version that is next in line. The dead letters that \
                were waiting for it are then replayed.";
            sentences.push(gapless.to_owned());
        }
        sentences
    }

    /// Describes the consequences that may cost money, in whole sentences.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.undone.is_empty() {
            let ids = listed(&self.undone);
            if self.names_one {
                warnings.push(repeats_undone(&ids));
            } else {
                warnings.push(format!(
                    "This skips {}, because a replay would repeat an effect that was undone, such as a refunded \
                     charge: {ids}. To replay such a dead letter anyway, select only that one.",
                    counted(self.undone.len() as u64, "dead letter")
                ));
            }
        }
        warnings.extend(self.order_warning());
        if !self.resent.is_empty() {
            warnings.push(format!(
                "The producer later sent another payload for {}, which may be a correction: {}. If you continue, that \
                 payload never takes effect either. To use it, open the dead letter first.",
                counted(self.resent.len() as u64, "dead letter"),
                listed(&self.resent)
            ));
        }
        if !self.effects.is_empty() {
            warnings.push(format!(
                "This does not undo {} that happened, or may have happened. Check each with its provider, undo it \
                 there, and then settle it.",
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

    /// Returns the one of the [`warnings`](Self::warnings) that is about ordering keys, for the command line.
    #[doc(hidden)]
    #[must_use]
    pub fn order_warning(&self) -> Option<String> {
        out_of_order(&self.ordered)
    }

    /// Returns a snapshot of the selected letters, as a text of up to 50 bytes for each. A web form can carry it to
    /// another process, which plans again and passes it to [`confirm`](Self::confirm).
    #[must_use]
    pub fn seen(&self) -> String {
        let words: Vec<String> = self.letters.iter().map(PlannedLetter::word).collect();
        words.join(".")
    }

    /// Narrows the plan to the letters that an operator confirmed. `count` is how many letters the operator was shown,
    /// and `seen` is the [snapshot](Self::seen) of all or the first of them. Letters that changed since are spared.
    ///
    /// # Errors
    ///
    /// Returns an [`Objection`] if more letters remain than were confirmed.
    pub fn confirm(&mut self, count: u64, seen: &str) -> Result<(), Objection> {
        // The snapshot has one token for each letter, of the form `id-state-digest`. The tokens are joined by dots.
        let tokens: HashSet<&str> = seen.split('.').filter(|word| !word.is_empty()).collect();
        let ids = tokens.iter().filter_map(|word| word.split('-').next()?.parse().ok());
        let last: i64 = ids.max().unwrap_or(0);
        // `seen` may list fewer dead letters than the `count` that the operator confirmed. In that case, treat those
        // with ids above the last listed one as confirmed too.
        let is_partial = (tokens.len() as u64) < count;
        let is_confirmed = |letter: &PlannedLetter| is_partial && letter.id > last || tokens.contains(&*letter.word());
        let (confirmed, spared): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.letters).into_iter().partition(is_confirmed);
        self.letters = confirmed;
        self.spared = spared;

        // The remaining confirmed letters no longer match the filter.
        self.vanished = count.saturating_sub(self.selected() + self.spared.len() as u64);
        if self.selected() > count {
            let what = "more dead letters match than you have confirmed";
            return Err(ObjectionKind::Changed.because(what, "review them again before you decide"));
        }
        Ok(())
    }
}

/// Builds the warning for a replay of these dead letters, which have ordering keys.
pub(crate) fn out_of_order(ids: &[i64]) -> Option<String> {
    if ids.is_empty() {
        return None;
    }
    Some(format!(
        "This replays {} with an ordering key ({} {}). Later messages with the same ordering key may already have been \
         applied, and the replay can overwrite what they wrote.",
        counted(ids.len() as u64, "dead letter"),
        if ids.len() == 1 { "its id is" } else { "their ids are" },
        listed(ids)
    ))
}

/// Builds the warning for a dead letter that is replayed although one of its effects was undone.
pub(crate) fn repeats_undone(id: &str) -> String {
    format!(
        "An effect of dead letter {id} was undone, and the replay calls it again with a new idempotency key. A \
         refunded customer is charged again."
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

        // Read the letters page by page. A short page is the last one, or has reached the limit.
        let mut letters: Vec<PlannedLetter> = Vec::new();
        let last_id = |letters: &[PlannedLetter]| letters.last().map_or(0, |letter| letter.id);
        loop {
            let rest = filter.clone().after(last_id(&letters)).condition(DB::SYNTAX);
            let wanted = PAGE.min(limit - letters.len());
            let query = format!(
                "SELECT {} FROM idem_dead_letters WHERE {rest} ORDER BY id LIMIT {wanted}",
                PlannedLetter::COLUMNS
            );
            let page = select(&self.pool, &query, PlannedLetter::read).await?;
            let is_last = page.len() < PAGE;
            letters.extend(page);
            if is_last {
                break;
            }
        }

        let planned = filter.clone().up_to(last_id(&letters));
        let mut plan = LetterPlan::new(action, letters, planned.names_one);
        if let LetterAction::Replay(_) = action {
            // Find the letters whose replay would repeat an effect that was undone.
            plan.undone = self.undone_among(&planned).await?;
            plan.ordered = self.ordered_among(&planned).await?;
        } else {
            // Before letters are discarded, find what to warn about: other payloads that their producers sent since
            // (`copies`), and effects that nothing will undo.
            let selected = format!(
                "SELECT id FROM idem_dead_letters WHERE {}",
                filter.condition(DB::SYNTAX)
            );
            let copies = self.copies_of(&selected).await?.unwrap_or_default();
            for letter in &mut plan.letters {
                letter.copies = copies.get(&letter.id).copied().unwrap_or(0);
            }
            plan.resent = copies.into_keys().collect();

            // Discarding needs no right to read the effects, so a failure only becomes a warning.
            match DeadLetters::new(&self.pool).effects(&planned).await {
                Ok(effects) => plan.effects = effects,
                Err(error) => plan.unread = Some(error.to_string()),
            }
            plan.effects.retain(|entry| entry.status.is_unsettled());
        }
        Ok(plan)
    }

    /// Counts the other payloads that were sent for each of `letters`, which is an SQL list of ids or a subquery.
    /// Returns `None` if the history cannot be read.
    pub(super) async fn copies_of(&self, letters: &str) -> Result<Option<BTreeMap<i64, u32>>, Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let Some(result) = autonomous::run_if_possible(&mut guard, &HISTORY_TABLE, &count_copies(letters)).await?
        else {
            return Ok(None);
        };
        let copies = read_all(&result, |row| Ok((row.number(0)?, row.count(1)?)))?;
        Ok(Some(copies.into_iter().collect()))
    }

    /// Returns the ids of the dead letters that the filter selects, and that have an ordering key. Those with a version are
    /// left out, because an outdated version is never applied.
    pub(crate) async fn ordered_among(&self, filter: &Filter) -> Result<Vec<i64>, ActionError> {
        // Each header's name and value are stored after their lengths, so `0:` is an empty value.
        let has_header = |name: &str| {
            let contains = |rest: &str| {
                DB::SYNTAX
                    .headers
                    .contains("headers", &format!("'{}:{name}{rest}'", name.len()))
            };
            format!("({} AND NOT ({}))", contains(""), contains("0:"))
        };
        let query = format!(
            "SELECT id FROM idem_dead_letters WHERE {} AND version IS NULL AND ({} OR {}) ORDER BY id",
            filter.condition(DB::SYNTAX),
            has_header(EVENT_KEY),
            has_header(ORDERED)
        );
        Ok(select(&self.pool, &query, |row| row.number(0)).await?)
    }

    /// Returns the ids of the dead letters that the filter selects, and that have an undone effect.
    pub(crate) async fn undone_among(&self, filter: &Filter) -> Result<Vec<i64>, ActionError> {
        let has_undone = undone_condition(&self.pool).await?;
        let letters = filter.condition(DB::SYNTAX);
        let query = format!("SELECT id FROM idem_dead_letters WHERE {letters} AND {has_undone} ORDER BY id");
        Ok(select(&self.pool, &query, |row| row.number(0)).await?)
    }
}
