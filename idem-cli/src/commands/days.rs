//! `idem days` lists, creates and drops the daily partitions of PostgreSQL's partitioned table of claims.

use std::any::Any;
use std::time::Duration;

use idem::Backend;
use idem::message::Day;
use idem::retention::{Days, Retain, Windows};
use indicatif::HumanBytes;
use serde::Serialize;
use sqlx::PgPool;

use super::shared::confirm;
use crate::args::{DayAction, Kind};
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::terminal;
use crate::text::{self, Align};

const RIGHTS: &str = "ownership of the table `processed_messages_by_day`, and CREATE on its schema";

pub(super) fn only_postgres(kind: Kind) -> Failure {
    Failure::usage(format!(
        "daily partitions require PostgreSQL, but this database is {}",
        kind.name()
    ))
    .remedy("`idem prune` removes claims from the plain table, which every database has")
}

pub(super) fn require_postgres<DB: Backend>(database: &Database<DB>) -> Result<&PgPool, Failure> {
    let pool = (&database.pool as &dyn Any).downcast_ref::<PgPool>();
    pool.ok_or_else(|| only_postgres(database.target.kind))
}

/// Runs `idem days`, which lists, creates or drops the daily partitions of PostgreSQL's table of claims. Without an
/// action, it lists them.
pub(super) async fn run<DB: Backend>(
    database: &Database<DB>,
    action: Option<DayAction>,
    retain: Option<Retain>,
    ahead: Option<u16>,
) -> Result<Report, Failure> {
    let days = Days::new(require_postgres(database)?);
    let newly_created = match action.unwrap_or(DayAction::List) {
        DayAction::List => None,
        DayAction::Create { again_from } => Some(create(database, retain, ahead, again_from).await?),
        DayAction::DropExpired {
            redelivery,
            dry_run,
            yes,
        } => {
            return drop_expired(database, &days.retain(window(retain, redelivery)?), dry_run, yes).await;
        }
    };

    // After `list` and `create`, show the partitions. `removed` has the days that were dropped or detached out of
    // order, and `gone` warns that their messages are refused.
    let listed = list(database).await?;
    let removed = days.removed().await.map_err(database.explain(RIGHTS))?;
    let removed: Vec<String> = removed.iter().map(ToString::to_string).collect();
    let text = match newly_created {
        Some(number) => format!("{}\n{}{}", created(number), text(&listed), gone(&removed)),
        None if listed.is_empty() && !removed.is_empty() => gone(&removed),
        None => text(&listed) + &gone(&removed),
    };

    let document = Document {
        days: listed,
        removed,
        created: newly_created,
        dropped: None,
    };
    Report::new(text, &document)
}

/// Creates daily partitions of the claims table, and returns how many.
pub(super) async fn create<DB: Backend>(
    database: &Database<DB>,
    retain: Option<Retain>,
    ahead: Option<u16>,
    again_from: Option<Day>,
) -> Result<u32, Failure> {
    let mut days = Days::new(require_postgres(database)?);
    if let Some(retain) = retain {
        days = days.retain(retain);
    }
    if let Some(ahead) = ahead {
        days = days.ahead(ahead);
    }

    let created = match again_from {
        None => days.create().await,
        Some(day) => days.create_again(day).await,
    };
    created.map_err(database.explain(RIGHTS))
}

pub(super) fn created(number: u32) -> String {
    match number {
        0 => "created nothing: all these days have already been created".to_owned(),
        number => format!("created {}", text::count(number.into(), "day", "days")),
    }
}

/// Returns how long daily partitions are kept. Fails unless that is longer than the broker may redeliver.
fn window(retain: Option<Retain>, redelivery: Option<Duration>) -> Result<Retain, Failure> {
    let Some(retain) = retain else {
        let what = "no retention window is set, so no day can expire";
        return Err(
            Failure::usage(what).remedy("add, for example, `--retain 7d --redelivery 4d`; the first must be longer")
        );
    };

    if redelivery.is_none() && retain != Retain::Forever {
        let what = "the broker's redelivery window is not set, so the days may not be kept long enough; messages of a \
            dropped day are refused";
        return Err(Failure::usage(what)
            .remedy("add `--redelivery 4d`, with the longest time after which a message may still be redelivered"));
    }

    let windows = Windows::new()
        .default_window(retain)
        .default_redelivery(redelivery.unwrap_or_default());
    windows.check().map_err(|invalid| Failure::usage(invalid.to_string()))?;
    Ok(retain)
}

/// Drops the daily partitions that are past their retention period, and reports which. Asks for confirmation unless
/// `yes` is set. With `dry_run`, only says what it would drop.
async fn drop_expired<DB: Backend>(
    database: &Database<DB>,
    days: &Days,
    dry_run: bool,
    yes: bool,
) -> Result<Report, Failure> {
    let before = list(database).await?;
    let expired = days.expired().await.map_err(database.explain(RIGHTS))?;
    let expired: Vec<String> = expired.iter().map(|day| day.day.to_string()).collect();
    let named = |days: &[String]| format!("{}: {}", text::count(days.len() as u64, "day", "days"), days.join(", "));
    let what = named(&expired);

    // Builds the output from the remaining partitions, the dropped days, and the text for people.
    let report = |days, dropped: Vec<String>, text: String| {
        let document = Document {
            days,
            removed: Vec::new(),
            created: None,
            dropped: Some(dropped),
        };
        Report::new(text, &document)
    };

    if expired.is_empty() {
        return report(before, expired, "dropped nothing: no day is past its window".to_owned());
    }
    if dry_run {
        return report(
            before,
            Vec::new(),
            format!("would drop {what}; nothing was changed (--dry-run)"),
        );
    }

    if !yes {
        let preface = format!(
            "{what}\nAll consumers' claims on these days are dropped, too. Later deliveries of their messages are refused."
        );
        let question = format!("Drop these days from {}?", database.target);
        confirm("drop-expired asks for confirmation", &preface, &question, "dropped")?;
    }

    days.drop_expired().await.map_err(database.explain(RIGHTS))?;

    // Report the days that are really gone, which may differ from those that had expired before the prompt.
    let kept = list(database).await?;
    let is_gone = |day: &&DayTable| kept.iter().all(|kept| kept.table != day.table);
    let dropped: Vec<String> = before.iter().filter(is_gone).map(|day| day.day.clone()).collect();
    let text = format!("dropped {}", named(&dropped));
    report(kept, dropped, text)
}

#[derive(Serialize)]
struct Document {
    days: Vec<DayTable>,
    /// The days whose partitions were dropped or detached out of order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    removed: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<u32>,
    /// The days whose partitions were dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    dropped: Option<Vec<String>>,
}

#[derive(Serialize)]
struct DayTable {
    day: String,
    table: String,
    /// PostgreSQL's estimate; null if the table was never analysed.
    rows_estimate: Option<u64>,
    bytes: u64,
    is_attached: bool,
    awaits_archive: bool,
}

/// Returns a note about the daily partitions that were dropped or detached out of order, or "" if there are none.
fn gone(removed: &[String]) -> String {
    let Some(first) = removed.first() else {
        return String::new();
    };
    format!(
        "{} these days were dropped or detached out of order, so their messages are refused: {}. `idem days create \
         --again-from {first}` brings them back. A dropped day comes back empty, so its messages run again if they are \
         redelivered\n",
        terminal::paint(terminal::YELLOW, "note:"),
        removed.join(", ")
    )
}

async fn list<DB: Backend>(database: &Database<DB>) -> Result<Vec<DayTable>, Failure> {
    let shape = database.require_claims().await?;
    if !shape.has_days {
        let what = format!("there is no table `processed_messages_by_day` in {}", shape.place);
        return Err(Failure::new(Code::NoTable, what)
            .remedy("only handlers with `time` need it; `idem days create --retain 7d` creates it"));
    }

    let list = Days::new(require_postgres(database)?).list().await;
    let list = list.map_err(database.explain(RIGHTS))?;
    Ok(list
        .into_iter()
        .map(|day| DayTable {
            day: day.day.to_string(),
            table: day.table,
            rows_estimate: day.rows,
            bytes: day.bytes,
            is_attached: day.is_attached,
            awaits_archive: day.awaits_archive,
        })
        .collect())
}

fn text(days: &[DayTable]) -> String {
    if days.is_empty() {
        return "the partitioned table has no days yet: `idem days create --retain 7d` creates them".to_owned();
    }

    let mut table = text::Table::new(&[
        ("day", Align::Left),
        ("rows", Align::Right),
        ("size", Align::Right),
        ("table", Align::Left),
    ]);
    for day in days {
        let note = match (day.is_attached, day.awaits_archive) {
            (true, _) => "",
            (false, false) => " (detached, to be dropped)",
            (false, true) => " (detached, to be archived and dropped)",
        };
        table.row([
            day.day.clone(),
            match day.rows_estimate {
                Some(0) => "0".to_owned(),
                Some(rows) => format!("~{}", text::number(rows)),
                None => "?".to_owned(),
            },
            HumanBytes(day.bytes).to_string(),
            format!("{}{note}", day.table),
        ]);
    }
    table.to_string()
}
