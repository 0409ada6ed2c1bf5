//! `idem prune` removes the rows that are older than their retention period.

mod names;
mod preview;
mod progress;
mod skipped;

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use idem::retention::{Archive, PruneError, Pruned};
use idem::{Backend, Pruner};
use parking_lot::Mutex;
use serde::Serialize;
use sqlx::Pool;
use tokio::sync::Notify;

use crate::args::PruneArgs;
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::{terminal, text};

use progress::Progress;

/// Finds the mistakes in the arguments that need no database.
pub(super) fn check(args: &PruneArgs) -> Result<(), Failure> {
    if args.windows.is_empty() && args.windows.letter_window.is_empty() {
        let what = "no retention window is set, so nothing can be removed: the command line does not know the windows \
            that your program's handlers declare";
        return Err(Failure::usage(what).remedy(
            "write, for example, `idem prune --window billing=7d --redelivery 4d`; or run an `idem::Pruner` in the program, where \
             it knows the handlers' windows",
        ));
    }

    if let Some(file) = &args.archive {
        let extension = file.extension().and_then(|extension| extension.to_str());
        if !matches!(extension, Some("jsonl" | "ndjson" | "gz")) {
            let what = format!(
                "--archive {}: the archive is a JSON Lines file, whose name ends in .jsonl or .jsonl.gz",
                file.display()
            );
            return Err(Failure::usage(what).remedy(
                "write `--archive claims.jsonl.gz`; to use the table `processed_messages_archive`, `--archive-table`",
            ));
        }
    }
    args.windows.windows().map(drop)
}

const RIGHTS: &str = "SELECT and DELETE on processed_messages, and UPDATE to lock the rows that it removes; with \
    --archive-table, also SELECT and INSERT on processed_messages_archive (or permission to create it); with daily \
    partitions, also ownership of processed_messages_by_day; with side tables, also SELECT, UPDATE and DELETE on \
    idem_attempts, idem_dead_letters and idem_effects";

/// Runs `idem prune`: removes the rows that are past their retention period, in chunks, and reports the totals. The
/// exit code says whether `--retain` has skipped a consumer, another pruner was running, or the user pressed Ctrl-C.
pub(super) async fn run<DB: Backend>(database: &Database<DB>, args: &PruneArgs) -> Result<Report, Failure> {
    let shape = database.require_claims().await?;
    // Refuse a probable typo in a consumer's name, which could get the intended consumer's claims removed too early.
    names::check(&shape, database, args).await?;
    let pruner = pruner(&database.pool, args)?;
    let explain = |error| explain(error, database, args);
    if args.dry_run {
        let (due, skipped) = pruner.preview_with_skipped().await.map_err(explain)?;
        let letters = super::dead::expired(database, &args.windows).await?;
        return preview::report(&due, letters, &skipped, args.windows.retain);
    }

    // Check the privilege first, because counting for the progress bar takes long on a large table.
    let allowed = database.operator.check_right_to_delete().await;
    allowed.map_err(database.explain(RIGHTS))?;
    let progress = Progress::start(&pruner).await;

    // After each chunk, update the progress bar, and keep the totals in `seen` in case the run ends early.
    let seen = Arc::new(Mutex::new(Pruned::default()));
    let stop = Arc::new(Stop::default());
    let pruner = pruner.on_progress({
        let seen = Arc::clone(&seen);
        let stop = Arc::clone(&stop);
        let progress = progress.clone();
        move |pruned| {
            progress.show(pruned);
            seen.lock().clone_from(pruned);
            stop.after_chunk();
        }
    });

    // `asked_for` completes at the end of the chunk in which Ctrl-C was pressed, or at once on a second press.
    let ended = tokio::select! {
        ended = pruner.run_once() => Some(ended),
        () = stop.asked_for(&progress) => None,
    };

    progress.finish();
    let so_far = seen.lock().clone();
    match ended {
        Some(Ok(totals)) => {
            let code = if totals.is_busy {
                Code::Busy
            } else if args.windows.has_default() && !totals.without_window.is_empty() {
                Code::No
            } else {
                Code::Done
            };
            Ok(report(&totals, args, false)?.code(code))
        }
        Some(Err(error)) => {
            // The earlier chunks are committed, so say what they removed.
            if so_far.claims + so_far.letters > 0 {
                terminal::note(totals(&so_far));
            }
            Err(explain(error))
        }
        // The user interrupted the run.
        None => Ok(report(&so_far, args, true)?.code(Code::Interrupted)),
    }
}

fn pruner<DB: Backend>(pool: &Pool<DB>, args: &PruneArgs) -> Result<Pruner<DB>, Failure> {
    let mut windows = args.windows.windows()?;
    if args.windows.has_default() {
        windows = windows.default_needs_record();
    }
    let mut pruner = Pruner::new(pool).windows(windows);
    if let Some(rows) = args.chunk {
        pruner = pruner.chunk(rows);
    }
    if let Some(pause) = args.pause {
        pruner = pruner.pause(pause);
    }
    if let Some(window) = args.history_window {
        pruner = pruner.history_window(window);
    }
    if args.archive_table {
        pruner = pruner.archive(Archive::table());
    }
    if let Some(file) = &args.archive {
        let is_compressed = file.extension().is_some_and(|extension| extension == "gz");
        pruner = pruner.archive(if is_compressed {
            Archive::json_lines_gz(file)
        } else {
            Archive::json_lines(file)
        });
    }
    Ok(pruner)
}

/// Turns the pruner's error into a message with a remedy. An error in writing the archive file gets advice about that
/// file, and any other is explained as a database error.
fn explain<DB: Backend>(error: PruneError, database: &Database<DB>, args: &PruneArgs) -> Failure {
    match (&error, &args.archive) {
        (PruneError::Archive(why), Some(file)) => Failure::new(
            Code::Failed,
            format!(
                "the archive {} cannot be written: {why}; the claims meant for it are still in the table",
                file.display()
            ),
        )
        .remedy(match why.kind() {
            ErrorKind::InvalidData => "pass another file to --archive; only a name that ends in `.gz` means gzip",
            ErrorKind::WouldBlock => "wait for the other pruner, or pass another file to --archive",
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
                "free some space, or name a file elsewhere"
            }
            _ => "name a file that you may write to, in a directory that exists",
        }),
        _ => database.explain(RIGHTS)(error),
    }
}

/// Handles Ctrl-C. The first press lets the current chunk finish, and a second press stops at once.
#[derive(Default)]
struct Stop {
    is_asked_for: AtomicBool,
    chunk_has_ended: Notify,
}

impl Stop {
    fn after_chunk(&self) {
        if self.is_asked_for.load(Ordering::Relaxed) {
            self.chunk_has_ended.notify_one();
        }
    }

    async fn asked_for(&self, progress: &Progress) {
        if tokio::signal::ctrl_c().await.is_err() {
            return std::future::pending().await;
        }
        self.is_asked_for.store(true, Ordering::Relaxed);
        progress.note("stopping after this chunk; press Ctrl-C again to roll it back");
        tokio::select! {
            () = self.chunk_has_ended.notified() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    }
}

#[derive(Serialize)]
struct Totals<'p> {
    claims: u64,
    business_keys: u64,
    chunks: u64,
    archived: u64,
    letters: u64,
    attempts: u64,
    effects: u64,
    finished: u64,
    days_created: u32,
    days_dropped: u32,
    /// Claims that the database refused to delete; `refusal` says why.
    refused: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<&'p str>,
    is_busy: bool,
    is_interrupted: bool,
    without_window: &'p [String],
    /// The consumers whose `--window` is shorter than the retention period that their handler has stored in the
    /// database.
    below_record: &'p [String],
}

/// Builds the output of `idem prune` from its totals, with notes on what it could not remove. `is_interrupted` says
/// whether the user stopped it with Ctrl-C.
fn report(pruned: &Pruned, args: &PruneArgs, is_interrupted: bool) -> Result<Report, Failure> {
    let document = Totals {
        claims: pruned.claims,
        business_keys: pruned.business_keys,
        chunks: pruned.chunks,
        archived: pruned.archived,
        letters: pruned.letters,
        attempts: pruned.attempts,
        effects: pruned.effects,
        finished: pruned.finished,
        days_created: pruned.days_created,
        days_dropped: pruned.days_dropped,
        refused: pruned.refused,
        refusal: pruned.refusal.as_deref(),
        is_busy: pruned.is_busy,
        is_interrupted,
        without_window: &pruned.without_window,
        below_record: &pruned.below_record,
    };

    let mut text = totals(pruned);
    if is_interrupted {
        text = format!("interrupted; {text}; run it again to continue");
    }
    if pruned.is_busy {
        let removed = match pruned.claims + pruned.attempts {
            0 => "this one removed nothing",
            _ => &text,
        };
        text = format!("another pruner is running on this table; {removed}");
    }

    if let Some(refusal) = &pruned.refusal {
        text = format!(
            "{text}\n{} {} could not be removed: {refusal}",
            terminal::paint(terminal::YELLOW, "note:"),
            text::count(pruned.refused, "expired claim", "expired claims"),
        );
    }

    text += &skipped::note(&pruned.without_window, args.windows.retain);

    // These consumers were given a shorter retention period than the one that their handler stored in the database.
    if !pruned.below_record.is_empty() {
        text = format!(
            "{text}\n{} the window for {} is shorter than the one that the handler declares, so its messages can take \
             effect twice; `idem status` shows the recorded window",
            terminal::paint(terminal::YELLOW, "warning:"),
            text::list(&pruned.below_record),
        );
    }
    Report::new(text, &document)
}

fn totals(pruned: &Pruned) -> String {
    let days = pruned.days_created + pruned.days_dropped;
    if pruned.claims + pruned.letters + pruned.attempts + pruned.effects + pruned.finished == 0 && days == 0 {
        return "removed nothing: no claim is past its window".to_owned();
    }

    let mut text = format!("removed {}", text::count(pruned.claims, "claim", "claims"));
    if pruned.business_keys > 0 {
        let keys = text::count(pruned.business_keys, "business key", "business keys");
        text = format!("{text} ({keys} among them)");
    }

    text = format!("{text} in {}", text::count(pruned.chunks, "chunk", "chunks"));
    for (number, one, many) in [
        (pruned.archived, "archived", "archived"),
        (pruned.letters, "dead letter dropped", "dead letters dropped"),
        (pruned.attempts, "attempt counter removed", "attempt counters removed"),
        (pruned.effects, "effect removed", "effects removed"),
        (pruned.finished, "finished message removed", "finished messages removed"),
        (u64::from(pruned.days_dropped), "day dropped", "days dropped"),
        (u64::from(pruned.days_created), "day created", "days created"),
    ] {
        if number > 0 {
            text = format!("{text}, {}", text::count(number, one, many));
        }
    }
    text
}
