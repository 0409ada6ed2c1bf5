//! The part of `idem status` that counts each consumer's dead letters and discarded messages.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use idem::operator::Status;
use idem::{Backend, DeadLetters};
use idem_console::MOST_COUNTED;

use crate::database::Database;
use crate::text::{self, Align};

pub(super) struct LetterSection(BTreeMap<String, Counts>);

#[derive(Default)]
struct Counts {
    dead: u64,
    discarded: u64,
    marked: u64,
    is_estimate: bool,
}

impl LetterSection {
    /// Counts the letters themselves, as the section "needs attention" does, because a letter need not have a claim of
    /// its own. Only if they cannot be read does it go by the marks on the claims.
    pub(super) async fn read<DB: Backend>(database: &Database<DB>, tables: &[Status]) -> Self {
        let backlogs = DeadLetters::new(&database.pool).backlog(MOST_COUNTED).await;
        let mut consumers = BTreeMap::<String, Counts>::new();
        for table in tables {
            for consumer in &table.consumers {
                let counts = consumers.entry(consumer.name.clone()).or_default();
                counts.is_estimate |= table.is_estimate;
                counts.discarded += consumer.discarded.unwrap_or_default();
                if backlogs.is_err() {
                    counts.dead += consumer.given_up.unwrap_or_default();
                }
            }
        }
        for backlog in backlogs.unwrap_or_default() {
            let counts = consumers.entry(backlog.consumer).or_default();
            counts.dead = backlog.dead + backlog.waiting;
            counts.marked = backlog.marked;
        }
        consumers.retain(|_, counts| counts.dead + counts.discarded + counts.marked > 0);
        Self(consumers)
    }

    pub(super) fn write(&self, out: &mut String) -> fmt::Result {
        if self.0.is_empty() {
            return Ok(());
        }
        let mut table = text::Table::new(&[
            ("consumer", Align::Left),
            ("dead-lettered", Align::Right),
            ("discarded", Align::Right),
            ("to replay", Align::Right),
        ]);
        let letters = |count: u64| {
            let more = if count >= MOST_COUNTED.into() { "at least " } else { "" };
            format!("{more}{}", text::number(count))
        };
        for (consumer, counts) in &self.0 {
            let about = if counts.is_estimate { "~" } else { "" };
            let discarded = format!("{about}{}", text::number(counts.discarded));
            table.row([
                text::shown(consumer),
                letters(counts.dead),
                discarded,
                letters(counts.marked),
            ]);
        }
        writeln!(out, "\n{table}`idem dead groups` shows why messages were dead-lettered")
    }
}
