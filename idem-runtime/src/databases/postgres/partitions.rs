//! The public API of the *table by days*, a second table of claims with one partition for each day.

pub(crate) mod create;
pub(crate) mod gaps;
pub(crate) mod past;
pub(crate) mod table;

use sqlx::PgPool;

use crate::backend::prune::report::Pruned;
pub use crate::databases::postgres::partitions::table::DayTable;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::archive::Archive;
use crate::features::format;
use crate::features::pruning::PruneError;
use crate::message::time::day::Day;
use crate::operating::retention::pruner::DAYS_AHEAD;
use crate::operating::retention::{recorded, search_path};
use crate::protocol::connection::ConnectionGuard;
use crate::registry::retain::Retain;
use crate::registry::windows::Windows;

/// The table by days, on PostgreSQL: `processed_messages_by_day`, with one partition per day. It holds the claims of
/// handlers with `time = "event.time"`, each under the day of its message. Removing a day then takes a single
/// statement, however many claims it has, and leaves nothing to vacuum.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # async fn example(pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
/// // Once, at start-up: the table, and the days from a week ago to a week ahead.
/// idem::retention::Days::new(&pool).create().await?;
/// // From then on the pruner makes days ahead and drops old ones.
/// let pruner = idem::Pruner::new(&pool);
/// tokio::spawn(async move { eprintln!("no longer pruning: {}", pruner.run().await) });
/// # Ok(())
/// # }
/// ```
///
/// # Why the message's day?
///
/// The key of a partitioned table must contain the day, so a claim is only found again under the same day. With the day
/// of arrival, a redelivery after midnight would be another claim and would silently run again. The message's own time
/// is the same in all its deliveries.
///
/// # Which messages are refused
///
/// - A message from before the first day that is kept: [`Error::Expired`]. Its claim may have been dropped, so there is
///   no telling whether the message was processed. It does not run. Permanent.
/// - A message more than a day ahead of both the database's clock and this machine's, on a day without a partition:
///   [`Error::TooFarAhead`]. The producer's clock is wrong. Permanent. If the day has a partition, the message is
///   accepted, so a producer whose clock is some hours or days fast does no harm.
/// - A message of any other day without a partition: [`Error::NoDay`], which says [why](crate::error::MissingDay)
///   there is none. Transient.
///
/// Days are contiguous, from one window ago to some days ahead. They are created in order and dropped from the oldest
/// on. None is created twice, not even when the window grows or somebody has dropped it by hand: its claims are gone,
/// and its messages would run again. [`create_again`](Days::create_again) is the one exception. All consumers of all
/// programs share the days: a pruner drops a day only once every consumer with claims in it has a window that has
/// passed, and names the consumers without one in [`Pruned::without_window`]. So give every consumer a window in every
/// program that prunes. Unless a default window or a handler with `time` covers the whole table, an empty day is only dropped together
/// with a later one that has expired. Run a [`Pruner`](crate::Pruner), or call [`create`](Days::create) at least as often as the days
/// created ahead require: with seven days ahead, once a week.
///
/// # Migrating from the plain table
///
/// Existing claims stay in the plain table, and their redeliveries must still be recognised. You can migrate without
/// downtime:
///
/// 1. Create the table by days (`create`, or `idem migrate --by-day`).
/// 2. Deploy the handlers with `time = "…", from_plain`. Each delivery then claims in both tables, so it finds the
///    claims of workers that are not yet updated, and they find its own.
/// 3. Once the last old worker has been gone for longer than the redelivery window, deploy without `from_plain`. A
///    service refuses that change until you accept it. The pruner removes what is left in the plain table, by its windows.
///
/// From the second step on, the window counts from the message's own time, no longer from its claim, so an older
/// backlog is refused as [`Error::Expired`]. Choose a `retain` that also covers the longest wait for a first delivery,
/// and let a backlog drain first.
///
/// To go back, take the same steps in reverse: first `from_plain`, then no `time`.
///
/// # Limits
///
/// A day is detached concurrently. This waits for transactions that were already open, for ten seconds at most. If that
/// is not enough, the next run continues, and PostgreSQL then waits for every older snapshot in the database, even that
/// of a report or a backup. Consumers wait for none of this. Let the pruner connect to the server directly: a pooler in
/// transaction mode would pass its session settings on to others.
///
/// Requires PostgreSQL 14 or newer. Claims of other handlers, business keys and versions stay in the plain table.
#[derive(Debug, Clone)]
#[must_use]
pub struct Days {
    pool: PgPool,
    windows: Windows,
    retain: Option<Retain>,
    ahead: u16,
}

impl Days {
    /// Days are kept for the windows of this program's handlers, as a [`Pruner`](crate::Pruner) keeps them, and created
    /// a week ahead.
    pub fn new(pool: &PgPool) -> Self {
        Self {
            pool: pool.clone(),
            windows: Windows::of_handlers(),
            retain: None,
            ahead: DAYS_AHEAD,
        }
    }

    /// How long a day is kept after it ends, whichever consumers have claims in it.
    pub fn retain(mut self, retain: impl Into<Retain>) -> Self {
        self.retain = Some(retain.into());
        self
    }

    /// How many days ahead of today are created: at most 366, because each day is its own table.
    pub fn ahead(mut self, days: u16) -> Self {
        self.ahead = days;
        self
    }

    /// Creates the table and any missing days, and returns how many days it created. The first time, days start one
    /// retention window ago, or a month ago if the window is unknown or has no end. Any number of processes may call
    /// this at once.
    ///
    /// # Errors
    ///
    /// [`Error::Database`], for instance when the user may not create tables.
    pub async fn create(&self) -> Result<u32, Error> {
        self.create_from(None).await
    }

    /// Brings back missing days, from this one up to those ahead, and returns how many. A detached day is attached
    /// again, with its claims. A dropped day is created anew, and is empty: **what was processed on that day runs again
    /// if it is redelivered.** Only do this if the broker will not redeliver, or if that does less harm than refusing
    /// the day's messages.
    ///
    /// Use this method for a day that was removed by mistake, or by a pruner while the database's clock was ahead.
    ///
    /// # Errors
    ///
    /// Same as [`create`](Days::create), and [`Error::Unfit`] if the tables have a newer [format](crate::sql::FORMAT).
    pub async fn create_again(&self, from: Day) -> Result<u32, Error> {
        format::check(&self.pool, Step::Days).await?;
        self.create_from(Some(from)).await
    }

    async fn connect(&self) -> Result<ConnectionGuard<'_, sqlx::Postgres>, Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        search_path::check(&mut guard, Step::Days).await?;
        Ok(guard)
    }

    async fn create_from(&self, again: Option<Day>) -> Result<u32, Error> {
        let retain = self.retain.or_else(|| self.windows.retain_of_days());
        let mut guard = self.connect().await?;
        let created = guard.run(|conn| create::create(conn, retain, self.ahead, again)).await;
        created.map_err(Error::database(Step::Days))
    }

    /// Drops the days that are past the window, and returns how many. A day is past the window when its last moment is.
    /// The claims go to no archive, and days that a pruner has begun to archive are left to the pruner. Nothing is
    /// dropped if the window is unknown or has no end. The very last day always stays, so no day before it is ever
    /// created again.
    ///
    /// Consumers keep running: each day is detached concurrently, which waits for transactions that have already begun.
    ///
    /// # Errors
    ///
    /// [`PruneError::Database`], for instance if a transaction stays open for longer than ten seconds; the next call
    /// continues from there. [`PruneError::Window`] if [`retain`](Days::retain) is zero or does not exceed a handler's
    /// `redelivery`: its messages would run again.
    pub async fn drop_expired(&self) -> Result<u32, PruneError> {
        if let Some(retain) = self.retain {
            self.windows.check_days(retain)?;
        }
        if self.retain == Some(Retain::Forever) {
            return Ok(0);
        }
        let mut pruned = Pruned::default();
        let mut guard = self.connect().await.map_err(PruneError::Database)?;

        // Refuse tables that a newer release has migrated. Then raise the retention periods to those in the database.
        let known = format::check_on(&mut guard, Step::Days).await;
        known.map_err(PruneError::Database)?;
        let windows = self.windows_in_force(&mut guard).await.map_err(PruneError::Database)?;
        let dropped = guard.run(|conn| async {
            let dropped = past::drop_past(
                conn,
                &self.pool.connect_options(),
                &windows,
                &Archive::none(),
                &mut pruned,
            )
            .await;
            dropped.map_err(PruneError::at_days)?
        });
        dropped.await?;
        Ok(pruned.days_dropped)
    }

    /// The days that [`drop_expired`](Days::drop_expired) would drop now. Changes nothing.
    ///
    /// # Errors
    ///
    /// [`Error::Database`]
    pub async fn expired(&self) -> Result<Vec<DayTable>, Error> {
        if self.retain == Some(Retain::Forever) {
            return Ok(Vec::new());
        }
        let mut guard = self.connect().await?;
        let windows = self.windows_in_force(&mut guard).await?;
        let days = past::past(guard.connection(), &windows).await;
        days.map_err(Error::database(Step::Days))
    }

    async fn windows_in_force(&self, guard: &mut ConnectionGuard<'_, sqlx::Postgres>) -> Result<Windows, Error> {
        let windows = match self.retain {
            Some(retain) => Windows::new().default_window(retain),
            None => self.windows.clone(),
        };
        recorded::windows(guard, &windows).await
    }

    /// The days that were dropped or detached out of order, by hand or while the database's clock was ahead, from the
    /// oldest on. Their messages are refused or fail. [`create_again`](Days::create_again) brings the days back.
    ///
    /// # Errors
    ///
    /// [`Error::Database`]
    pub async fn removed(&self) -> Result<Vec<Day>, Error> {
        let mut guard = self.connect().await?;
        let gaps = gaps::gaps(guard.connection()).await;
        Ok(gaps.map_err(Error::database(Step::Days))?.removed)
    }

    /// All existing days, from the oldest on.
    ///
    /// # Errors
    ///
    /// [`Error::Database`]
    pub async fn list(&self) -> Result<Vec<DayTable>, Error> {
        let mut guard = self.connect().await?;
        let days = table::list_with_sizes(guard.connection()).await;
        let days = days.map_err(Error::database(Step::Days))?;
        Ok(days.into_iter().map(|day| day.public).collect())
    }
}
