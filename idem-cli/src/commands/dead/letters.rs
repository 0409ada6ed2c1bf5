//! What all actions share: the table, the database's clock, and filters.

use std::collections::BTreeSet;

use idem::DeadLetters;
use idem::failures::{Filter, State};
use sqlx::Pool;

use crate::args::FilterArgs;
use crate::commands::clock::Clock;
use crate::database::Database;
use crate::failure::Failure;
use crate::store::Store;
use crate::{terminal, text};

pub(super) struct Letters<'d, DB: Store> {
    pub(super) table: DeadLetters<DB>,
    pub(super) database: &'d Database,
    rights: &'static str,
    pub(super) clock: Clock,
}

impl<'d, DB: Store> Letters<'d, DB> {
    pub(super) async fn open(pool: &Pool<DB>, database: &'d Database, rights: &'static str) -> Result<Self, Failure> {
        Ok(Self {
            table: DeadLetters::new(pool),
            database,
            rights,
            clock: Clock::read(pool, database, rights).await?,
        })
    }

    pub(super) fn explain(&self) -> impl Fn(idem::Error) -> Failure {
        let explain = self.database.explain(self.rights);
        move |error| explain(error.into())
    }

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
            filter = filter.since(self.clock.time(since));
        }
        if let Some(before) = args.before {
            filter = filter.before(self.clock.time(before));
        }
        filter
    }

    /// Says that nothing is selected, and what may have been meant.
    pub(super) async fn none(&self, args: &FilterArgs) -> Result<String, Failure> {
        let what = if args.is_empty() {
            "no dead letters"
        } else {
            "no letter matches"
        };
        let mut lines = vec![what.to_owned()];
        if args.state.is_none() {
            let archived = self.table.count(&self.filter(args).state(State::Archived)).await;
            if let archived @ 1.. = archived.map_err(self.explain())? {
                lines.push(format!(
                    "{} archived; use `--state archived` to list or drop those",
                    text::count(archived, "letter is", "letters are")
                ));
            }
        }
        if let Some(consumer) = &args.consumer {
            let groups = self.table.groups(&Filter::all()).await.map_err(self.explain())?;
            let known: BTreeSet<String> = groups.into_iter().map(|group| group.consumer).collect();
            if !known.is_empty() && !known.contains(consumer) {
                lines.push(format!(
                    "these consumers have letters: {}",
                    text::list(&Vec::from_iter(known))
                ));
            }
        }
        Ok(lines.join("\n  hint: "))
    }
}

/// Points out ids that select nothing, which the success of the others would hide.
pub(super) fn note_unmatched(args: &FilterArgs, selected: u64) {
    let named = args.ids.iter().collect::<BTreeSet<_>>().len() as u64;
    if named > selected {
        terminal::note(format_args!(
            "note: no letter matches {} of the {named} ids",
            named - selected
        ));
    }
}

pub(super) fn count(letters: u64) -> String {
    text::count(letters, "letter", "letters")
}
