//! `idem effects` lists and shows the recorded calls to external APIs.

mod entry;
mod settle;

use idem::Backend;
use idem::effects::{EffectKey, Entry, Filter, Ledger};
use serde::Serialize;

use crate::args::{EffectsAction, ListArgs};
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::text::{self, Align};

pub(super) use entry::EntryJson;

const READ: &str = "SELECT on idem_effects and processed_messages";

pub(super) async fn run<DB: Backend>(database: &Database<DB>, action: EffectsAction) -> Result<Report, Failure> {
    match action {
        EffectsAction::List(args) => list(database, &args).await,
        EffectsAction::Show { key } => {
            let entry = find(database, key).await?;
            Report::new(entry::describe(&entry), &EntryJson::from(&entry))
        }
        EffectsAction::Settle(args) => settle::run(database, &args).await,
    }
}

async fn find<DB: Backend>(database: &Database<DB>, key: EffectKey) -> Result<Entry, Failure> {
    let entry = Ledger::new(&database.pool).show(&key).await;
    entry.map_err(database.explain(READ))?.ok_or_else(|| {
        let what =
            format!("no effect has the idempotency key {key}. The effect may have a newer key by now, or it may have been pruned");
        Failure::new(Code::No, what).remedy("`idem effects list` shows the idempotency keys")
    })
}

#[derive(Serialize)]
struct Document<'e> {
    /// How many effects match, including those beyond `--limit`.
    total: u64,
    /// What --after takes for the next page, if there is one.
    next_after: Option<String>,
    effects: Vec<EntryJson<'e>>,
}

/// Runs `idem effects list`, which shows the recorded calls to external APIs. Without `--status`, it leaves out the
/// calls whose message has been processed.
async fn list<DB: Backend>(database: &Database<DB>, args: &ListArgs) -> Result<Report, Failure> {
    let mut filter = Filter::all();
    if let Some(status) = args.status {
        filter = filter.status(status.into());
    }
    if let Some(consumer) = &args.consumer {
        filter = filter.consumer(consumer);
    }
    if let Some(message) = &args.message {
        filter = filter.message(message);
    }

    let ledger = Ledger::new(&database.pool);
    let explain = database.explain(READ);
    let mut rest = filter.clone();
    if let Some(key) = args.after {
        rest = rest.after(&find(database, key).await?);
    }

    // One more row shows whether another page follows.
    let mut entries = ledger
        .list(&rest, args.limit.saturating_add(1))
        .await
        .map_err(explain)?;
    let has_more = entries.len() > args.limit as usize;
    entries.truncate(args.limit as usize);
    let document = Document {
        next_after: entries.last().filter(|_| has_more).map(|last| last.key.to_string()),
        total: ledger.count(&filter).await.map_err(explain)?,
        effects: entries.iter().map(EntryJson::from).collect(),
    };

    if entries.is_empty() {
        let none = match args.status {
            _ if document.total > 0 => "no more effects match",
            Some(_) => "no effect matches",
            None => "no effects are open; `--status applied` lists those whose messages were processed",
        };
        return Report::new(none, &document);
    }

    let mut table =
        text::Table::new(&["key", "status", "consumer", "effect", "message"].map(|name| (name, Align::Left)));
    for entry in &entries {
        let key = entry.key.to_string();
        let status = entry.status.to_string();
        table.row([&key, &status, &entry.consumer, &entry.effect, &entry.message].map(|cell| text::shown(cell)));
    }

    table.clip_last_column();
    let mut foot = text::count(document.total, "effect", "effects");
    if document.total > entries.len() as u64 {
        foot = format!("{} of {foot}", text::number(entries.len()));
    }
    if let Some(next) = &document.next_after {
        foot = format!("{foot}; `--after {next}` shows the next page");
    }

    Report::new(format!("{table}{foot}"), &document)
}
