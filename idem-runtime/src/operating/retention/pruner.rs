//! The pruner and its settings. The module `runs` repeats runs, `run` has the steps of one run, and `take` removes the
//! claims.

mod hold;
mod memory;
pub(crate) mod run;
mod runs;
mod take;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::prune::report::Pruned;
use crate::features::archive::Archive;
use crate::features::background::supervisor::Supervisor;
use crate::features::health::Monitor;
use crate::features::pruning::PruneError;
use crate::operating::retention::pruner::memory::ResumePoints;
use crate::registry::retain::Retain;
use crate::registry::windows::Windows;

/// For how many days ahead the pruner creates partitions by default.
pub(crate) const DAYS_AHEAD: u16 = 7;

/// Removes claims that are past their retention window, in small steps, while consumers keep running.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: sqlx::SqlitePool) -> Result<(), Box<dyn std::error::Error>> {
/// // Each handler declares its own window: `#[idempotent(…, retain = "7d", redelivery = "4d")]`.
/// let pruner = idem::Pruner::new(&pool).on_error(|error| eprintln!("{error}"));
/// tokio::spawn(pruner.run());
/// # Ok(())
/// # }
/// ```
///
/// To prune only once, for example from a cron job, call [`run_once`](Pruner::run_once):
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: sqlx::SqlitePool) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// let pruner = idem::Pruner::new(&pool).window("billing", Duration::from_hours(7 * 24));
/// let pruned = pruner.run_once().await?;
/// println!("removed {} claims", pruned.claims);
/// # Ok(())
/// # }
/// ```
///
/// If a run fails, its current chunk is rolled back, and the earlier chunks stay removed. `run_once` then returns a
/// [`PruneError`]. [`run`](Pruner::run) passes the error to [`on_error`](Pruner::on_error) and tries again.
///
/// # How it works
///
/// Any number of processes on any number of machines may run a pruner: one works at a time, and the others skip their
/// run. The database's clock decides which claims are past their window, so a wrong clock on your machine changes
/// nothing. The exception is SQLite, which only has the clock of the process: a clock that is days ahead removes claims
/// days too early, so synchronise the machines that prune by NTP. A claim whose time cannot be read is never removed.
///
/// Each chunk of claims is its own short transaction. It skips locked claims, which a later run removes, so it never
/// waits for a consumer, and no deadlock involves a pruner. A claim that the database refuses to remove, for instance
/// because your own table has a foreign key to it, is left in place and counted in [`Pruned::refused`]. A consumer only
/// meets the pruner if a message past its window is delivered again; it then waits for the end of that chunk. SQLite
/// has one writer at a time, so there both wait for each other's transactions, as any two writers do. A run can be
/// dropped at any point without losing anything: the current chunk is rolled back.
///
/// A run uses one connection of the pool while it works. If PostgreSQL has the table by days, it also creates days
/// ahead and drops those past the window: see [`Days`].
///
/// The user needs SELECT and DELETE on `processed_messages`, and UPDATE to lock the rows that it removes. Creating and
/// dropping days needs ownership of the table by days, and CREATE on its schema. See also [`Archive::table`].
///
/// If the tables of [`DeadLetters`](crate::DeadLetters) exist, a run also discards letters that are past their
/// [window](Windows::letter_window), and removes obsolete counts of attempts. That needs the same rights on
/// `idem_dead_letters` and `idem_attempts`, and may wait for a lock. If it fails, the run still prunes claims, and then
/// returns the error. Rows of `idem_effects` are removed after their claims. A run that cannot read and update that
/// table removes no claim, because the effects of processed messages would then look stranded.
///
/// Pruning does not shrink a PostgreSQL table; vacuum makes the space available for new claims. MySQL and MariaDB need
/// READ COMMITTED, which requires `binlog_format` ROW or MIXED (the default), and SKIP LOCKED, which requires MySQL 8.0
/// or MariaDB 10.6.
///
/// [`Days`]: https://docs.rs/idem-sqlx/latest/idem/retention/struct.Days.html
///
/// # Limits on some databases
///
/// idem writes times in UTC. If the default of `processed_at` on SQLite is local time, the pruner keeps all claims
/// twelve hours longer, and `doctor` says so. A local time that another program writes without an offset cannot be told
/// from UTC, so add twelve hours to the window.
///
/// On MySQL, MariaDB and SQLite, a pruner and its clones remember how far they have read past old versions and business
/// keys, which stay. A new pruner, and so each `idem prune`, reads them all again.
///
/// # Pruning from cron
///
/// ```sh
/// idem prune --window billing=30d --window ledger=forever --redelivery 8d --dry-run    # then again without --dry-run
/// ```
///
/// No pruner goes below the window that a handler has recorded, so neither `--retain` nor a canary with a shorter
/// `retain` deletes its claims early. Only a window that names the consumer, in `--window` or `Pruner::window`, wins
/// over the record, with a warning.
///
/// A handler only has a record if its program is a service, or calls `idem::declare`. `--retain` skips any other consumer, names
/// it, and exits with 1. **[`default_window`](Pruner::default_window) does apply to it**, even if it belongs to another program,
/// which declares it `"forever"`.
///
/// # What is kept longer
///
/// Versions are never removed, and neither are the claims of a consumer without a window. The doctor mentions such a
/// handler in a note, which becomes a warning once the table has a million claims.
///
/// A message in the inbox may be a duplicate, so the pruner extends all retention by the age of the oldest waiting
/// message. It needs SELECT on `idem_inbox` for that. Messages for a handler that no running process has only extend its own.
/// A delayed message only counts once it is due. Until then, the
/// pruner keeps the claims whose key is that message's id. **A handler with another key has no such protection**, so
/// give it a `retain` longer than your longest delay. The doctor warns once a message has waited for a day.
#[must_use = "a pruner does nothing until it is run"]
pub struct Pruner<DB: Backend> {
    pool: Pool<DB>,
    windows: Windows,
    history_window: Retain,
    chunk: u32,
    pause: Duration,
    every: Duration,
    days_ahead: u16,
    archive: Archive,
    /// Whether it leaves what workers have recorded, and the tables that all consumers share, to their pruners.
    is_beside_workers: bool,
    on_progress: Option<OnProgress>,
    on_error: Option<OnError>,
    memory: Arc<ResumePoints>,
    supervisor: Supervisor,
}

type OnProgress = Arc<dyn Fn(&Pruned) + Send + Sync>;
type OnError = Arc<dyn Fn(&PruneError) + Send + Sync>;

impl<DB: Backend> Pruner<DB> {
    /// Creates a pruner with the retention windows that this program's handlers declare. It does nothing until you call
    /// [`run`](Pruner::run) or [`run_once`](Pruner::run_once).
    pub fn new(pool: &Pool<DB>) -> Self {
        Self {
            pool: pool.clone(),
            windows: Windows::of_handlers(),
            history_window: Retain::For(Duration::from_hours(90 * 24)),
            chunk: DB::PRUNING.chunk,
            pause: Duration::from_millis(10),
            every: Duration::from_mins(10),
            days_ahead: DAYS_AHEAD,
            archive: Archive::none(),
            is_beside_workers: false,
            on_progress: None,
            on_error: None,
            memory: Arc::default(),
            supervisor: Supervisor::new("pruner"),
        }
    }

    /// Uses these windows instead of the handlers'.
    pub fn windows(mut self, windows: Windows) -> Self {
        self.windows = windows;
        self
    }

    /// Sets how long to keep the claims of consumers without a window of their own. See [`Windows::default_window`].
    pub fn default_window(mut self, retain: impl Into<Retain>) -> Self {
        self.windows = self.windows.default_window(retain);
        self
    }

    /// Sets how long to keep one consumer's claims. See [`Windows::window`].
    pub fn window(mut self, consumer: impl Into<String>, retain: impl Into<Retain>) -> Self {
        self.windows = self.windows.window(consumer, retain);
        self
    }

    /// Sets how long to keep one consumer's business keys. See [`Windows::business_window`].
    pub fn business_window(mut self, consumer: impl Into<String>, retain: impl Into<Retain>) -> Self {
        self.windows = self.windows.business_window(consumer, retain);
        self
    }

    /// Sets how long to keep one consumer's dead letters. See [`Windows::letter_window`].
    pub fn letter_window(mut self, consumer: impl Into<String>, retain: impl Into<Retain>) -> Self {
        self.windows = self.windows.letter_window(consumer, retain);
        self
    }

    /// How long the [history](crate::sql::HISTORY_TABLE) of operators' actions is kept. Default: 90 days.
    pub fn history_window(mut self, retain: impl Into<Retain>) -> Self {
        self.history_window = retain.into();
        self
    }

    /// How many claims one transaction removes, at least one. Default: 5000 on PostgreSQL, 1000 elsewhere. On
    /// PostgreSQL the number is approximate, because whole pages are processed. Claims that are archived to a file pass
    /// through memory, so a chunk then has at most 1000.
    pub fn chunk(mut self, claims: u32) -> Self {
        self.chunk = claims.max(1);
        self
    }

    /// How long to pause between two chunks. Default: 10 ms.
    pub fn pause(mut self, pause: Duration) -> Self {
        self.pause = pause;
        self
    }

    /// How long [`run`](Pruner::run) waits between two runs. Default: 10 minutes.
    pub fn every(mut self, interval: Duration) -> Self {
        self.every = interval;
        self
    }

    /// How long the database may stay silent, or runs may keep failing, before the [`monitor`](Pruner::monitor) reports
    /// a stall. At most a day. Default: 1 minute.
    ///
    /// A silent connection is then closed, and the next try waits four times as long, so a slow statement still
    /// succeeds. Raise the timeout if searching your table takes longer.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.supervisor.set_timeout(timeout);
        self
    }

    /// How many days ahead partitions are created in the table by days. Default: a week.
    pub fn days_ahead(mut self, days: u16) -> Self {
        self.days_ahead = days;
        self
    }

    /// Keeps removed claims in an archive.
    pub fn archive(mut self, archive: Archive) -> Self {
        self.archive = archive;
        self
    }

    /// For a web process: leaves alone the consumers that a worker has recorded, the history, and the daily partitions.
    #[doc(hidden)]
    pub fn beside_workers(mut self) -> Self {
        self.is_beside_workers = true;
        self
    }

    /// Calls `report` after each chunk, with the totals of the run so far.
    pub fn on_progress(mut self, report: impl Fn(&Pruned) + Send + Sync + 'static) -> Self {
        self.on_progress = Some(Arc::new(report));
        self
    }

    /// Calls `complain` with each error after which [`run`](Pruner::run) tries again. The feature `tracing` logs these
    /// errors as well, and the [`monitor`](Pruner::monitor) shows those that persist.
    pub fn on_error(mut self, complain: impl Fn(&PruneError) + Send + Sync + 'static) -> Self {
        self.on_error = Some(Arc::new(complain));
        self
    }

    /// Returns a monitor for the health of [`run`](Pruner::run). The pruner is healthy between runs and while another
    /// pruner works. It is stalled if runs keep failing, the database is silent, or another session keeps the pruners'
    /// lock.
    ///
    /// Failures and silence are reported after one [`timeout`](Pruner::timeout). A stuck lock is reported after three
    /// timeouts, with the session that holds it. The pruner is also stalled while `run` is not running.
    #[must_use]
    pub fn monitor(&self) -> Monitor {
        self.supervisor.monitor.clone()
    }
}

/// A clone shares the pool, the archive and the monitor.
impl<DB: Backend> Clone for Pruner<DB> {
    fn clone(&self) -> Self {
        Self {
            pool: self.pool.clone(),
            windows: self.windows.clone(),
            history_window: self.history_window,
            chunk: self.chunk,
            pause: self.pause,
            every: self.every,
            days_ahead: self.days_ahead,
            archive: self.archive.clone(),
            is_beside_workers: self.is_beside_workers,
            on_progress: self.on_progress.clone(),
            on_error: self.on_error.clone(),
            memory: Arc::clone(&self.memory),
            supervisor: self.supervisor.clone(),
        }
    }
}

impl<DB: Backend> fmt::Debug for Pruner<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pruner")
            .field("windows", &self.windows)
            .field("chunk", &self.chunk)
            .field("pause", &self.pause)
            .field("every", &self.every)
            .field("days_ahead", &self.days_ahead)
            .field("archive", &self.archive)
            .finish_non_exhaustive()
    }
}
