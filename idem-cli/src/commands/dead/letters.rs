//! Turns the filter options of `idem dead` into a filter, and counts the matching dead letters.

use std::collections::{BTreeMap, BTreeSet};

use idem::error::LetterError;
use idem::failures::{Filter, State};
use idem::retention::Retain;
use idem::{Backend, DeadLetters};

use crate::args::{FilterArgs, Moment, WindowArgs};
use crate::commands::shared::TableAccess;
use crate::database::Database;
use crate::failure::Failure;
use crate::{terminal, text};

pub(super) type Letters<'d, DB> = TableAccess<'d, DB, DeadLetters<DB>>;

impl<DB: Backend> Letters<'_, DB> {
    pub(super) fn filter(&self, args: &FilterArgs) -> Filter {
        let mut filter = Filter::all();
        if !args.ids.is_empty() {
            filter = filter.ids(args.ids.iter().copied());
        }
        if let Some(consumer) = &args.consumer {
            filter = filter.consumer(consumer);
        }
        if let Some(key) = &args.key {
            filter = filter.key(key);
        }
        if let Some(group) = &args.group {
            filter = filter.group(group);
        }
        if let Some(state) = args.state {
            filter = filter.state(state.into());
        }
        if let Some(since) = args.since {
            filter = filter.since(self.time(since));
        }
        if let Some(before) = args.before {
            filter = filter.before(self.time(before));
        }
        filter
    }

    /// Returns the message for an empty selection, with hints at what the user may have meant.
    pub(super) async fn none(&self, args: &FilterArgs) -> Result<String, Failure> {
        let what = if args.is_empty() {
            "no dead letters"
        } else {
            "no dead letter matches"
        };

        let mut lines = vec![what.to_owned()];
        // Without `--state`, archived dead letters are left out. Say so if some of them match.
        if args.state.is_none() {
            let archived = self.table.count(&self.filter(args).state(State::Archived)).await;
            if let archived @ 1.. = archived.map_err(self.explain())? {
                lines.push(format!(
                    "{} archived; use `--state archived` to list or drop those",
                    text::count(archived, "dead letter is", "dead letters are")
                ));
            }
        }

        // If the consumer has no dead letters at all, its name may be misspelled.
        if let Some(consumer) = &args.consumer {
            let groups = self.table.groups(&Filter::all()).await.map_err(self.explain())?;
            let known: BTreeSet<String> = groups.into_iter().map(|group| group.consumer).collect();
            if !known.is_empty() && !known.contains(consumer) {
                lines.push(format!(
                    "these consumers have dead letters: {}",
                    text::list(&Vec::from_iter(known))
                ));
            }
        }

        Ok(lines.join("\n  hint: "))
    }
}

/// Prints a note if some of the given ids match nothing. Otherwise the success of the other ids would hide that.
pub(super) fn note_unmatched(args: &FilterArgs, selected: u64) {
    let named = args.ids.iter().collect::<BTreeSet<_>>().len() as u64;
    if named > selected {
        terminal::note(format_args!(
            "note: no dead letter matches {} of the {named} ids",
            named - selected
        ));
    }
}

pub(super) fn count(letters: u64) -> String {
    text::count(letters, "dead letter", "dead letters")
}

/// Counts the dead letters that are older than their retention period, for `prune --dry-run`.
pub(crate) async fn expired<DB: Backend>(database: &Database<DB>, windows: &WindowArgs) -> Result<u64, Failure> {
    let letters = Letters::open(
        DeadLetters::new(&database.pool),
        database,
        "SELECT on idem_dead_letters",
    )
    .await?;

    // Collect the retention periods into a map, so that the last one wins if the options name a consumer twice.
    let windows: BTreeMap<_, _> = windows.letter_window.iter().cloned().collect();
    let mut expired = 0;
    for (consumer, retain) in windows {
        let Retain::For(window) = retain else { continue };
        let filter = letters.filter(&FilterArgs {
            consumer: Some(consumer),
            before: Some(Moment::ago(window)),
            ..FilterArgs::default()
        });

        // Count what the pruner would remove. It keeps dead letters that are marked for replay. Unless one is archived,
        // it also has to be `settled`: no call to an external API may be left unaccounted for.
        for state in [State::Dead, State::Waiting, State::Archived] {
            let due = filter.clone().state(state);
            let due = if state == State::Archived { due } else { due.settled() };
            expired += match letters.table.count(&due).await {
                // This database has no table of dead letters, so there are none to remove.
                Err(idem::Error::Letter(LetterError::NoTables(_))) => return Ok(0),
                count => count.map_err(letters.explain())?,
            };
        }
    }
    Ok(expired)
}
