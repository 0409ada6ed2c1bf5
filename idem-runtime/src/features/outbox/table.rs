//! The operator's API on the outbox: counting, listing, retrying, discarding and resending events.

use std::fmt;
use std::future::pending;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::outbox::{NOTIFICATION_SPACING, Notifications};
use crate::backend::pool::PoolState;
use crate::backend::query::Row;
use crate::backend::route::tenant_of;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::error::step::Step;
use crate::event::wakeup;
use crate::features::format;
use crate::features::outbox::changes::{self, Brief};
use crate::features::outbox::connection::{DEADLINE, RelayConnection};
use crate::features::outbox::entry::{Entry, State};
use crate::features::outbox::filter::Filter;
use crate::features::outbox::queries::{PAGE, read_rows};
use crate::features::outbox::reach;
use crate::features::outbox::status::Status;
use crate::protocol::autonomous;
use crate::util::erased::erased;
use crate::util::sqlx_internals::sleep;

/// The outbox: a table of events that commit with your transactions, until a [`relay`](Self::relay) sends them to a
/// broker. Use this type to create the tables, to start a relay, and to inspect, retry or discard events. Tools for
/// operators should use `operator::Actions`, which also shows the consequences of a change first, and records it.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool) -> Result<(), idem::Error> {
/// use idem::outbox::{Filter, State};
///
/// let outbox = idem::Outbox::new(pool);
/// outbox.migrate().await?;
///
/// // See which events the broker refused until they ran out of attempts.
/// let dead = Filter::all().state(State::Dead).topic("orders");
/// for entry in outbox.list(&dead, 100).await? {
///     println!("{}: {:?}", entry.event.id(), entry.error);
/// }
///
/// // After fixing the cause, let the relay send them again.
/// let retried = outbox.retry(&dead).await?;
/// println!("{retried} events are due again");
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Every operation fails with a transient [`Error::Database`] if the database fails, or before [`migrate`](Self::migrate)
/// has run. Changes are made in steps, so some may have been made by then. They fail with [`Error::Unfit`] if the tables
/// have a newer [format](crate::sql::FORMAT).
pub struct Outbox<DB: Backend> {
    pub(crate) pool: Pool<DB>,
}

#[allow(
    clippy::missing_errors_doc,
    reason = "the type lists the errors that all methods share"
)]
impl<DB: Backend> Outbox<DB> {
    /// The outbox in this pool's database.
    #[must_use]
    pub fn new(pool: &Pool<DB>) -> Self {
        Self { pool: pool.clone() }
    }

    /// How far the relays are behind. Fails with [`Error::Unfit`] if the figures could be wrong: if row-level security
    /// may hide events from this user, or if the outboxes of several schemas share their leases.
    pub async fn status(&self) -> Result<Status, Error> {
        let status = self.select(&Status::select(DB::SYNTAX), Status::read).await?.pop();
        let mut status = status.ok_or_else(|| Error::at_outbox(sqlx::Error::RowNotFound))?;
        reach::check_own(&self.pool).await?;
        status.schemas_without_relay = reach::schemas_without_relay(&self.pool).await?.len() as u64;
        Ok(status)
    }

    /// How many events the filter selects.
    pub async fn count(&self, filter: &Filter) -> Result<u64, Error> {
        let counts = self.numbers("count(*)", filter, "").await?;
        Ok(counts.iter().sum::<i64>().unsigned_abs())
    }

    /// Like [`count`](Self::count), but stops counting at `limit`.
    pub async fn count_up_to(&self, filter: &Filter, limit: u32) -> Result<u64, Error> {
        let clauses = filter.clauses(DB::SYNTAX);
        let select = format!("SELECT count(*) FROM (SELECT 1 AS one {clauses} LIMIT {limit}) AS bounded");
        let counts = self.select(&select, |row| row.number(0)).await?;
        Ok(counts.iter().sum::<i64>().unsigned_abs())
    }

    /// The highest position in the outbox, or among the copies of [sent](State::Sent) events; 0 if there is none.
    pub async fn last_position(&self, of_sent: bool) -> Result<i64, Error> {
        let table = if of_sent { "idem_outbox_sent" } else { "outbox" };
        let select = format!("SELECT max(position) FROM {table}");
        Ok(self.select(&select, |row| row.number(0)).await?.pop().unwrap_or(0))
    }

    /// The positions and states of at most `limit` events, in order. Unlike [`list`](Self::list), it reads no payload.
    pub async fn positions(&self, filter: &Filter, limit: u32) -> Result<Vec<(i64, State)>, Error> {
        let events = self.briefs(filter, limit as usize).await?;
        Ok(events.iter().map(|event| (event.position, event.state)).collect())
    }

    /// At most `limit` events with their payloads, by position. [`Filter::after`] selects the next page.
    pub async fn list(&self, filter: &Filter, limit: u32) -> Result<Vec<Entry>, Error> {
        let columns = Entry::columns(filter.state);
        let clauses = filter.clauses(DB::SYNTAX);
        let select = format!("SELECT {columns} {clauses} ORDER BY o.position LIMIT {limit}");
        self.select(&select, Entry::read).await
    }

    /// Schedules refused and dead-lettered events for an immediate retry, resets their attempts, and returns how many.
    /// Their age counts from now, and so does that of the events that wait behind them, unless the relay is restarted
    /// before it has read those.
    pub async fn retry(&self, filter: &Filter) -> Result<u64, Error> {
        if filter.state == Some(State::Sent) {
            return Ok(0);
        }
        self.change(&filter.clone().failed(), |page| changes::retry(DB::SYNTAX, page))
            .await
    }

    /// Deletes events, so that they are never sent and no longer block their keys, and returns how many. An event that a
    /// relay has already read may still be sent, unless it is a dead letter. With [`State::Sent`], deletes the copies.
    #[doc(alias = "drop")]
    pub async fn discard(&self, filter: &Filter) -> Result<u64, Error> {
        let are_sent = filter.state == Some(State::Sent);
        let statements = |page: &str| changes::discard::<DB>(page, are_sent);
        if are_sent {
            return self.change(filter, statements).await;
        }
        // Delete in two passes, and leave the failed events that hold up their keys for the second. If those went
        // first, the relay would start to send the later events of their keys before these are deleted.
        let behind = self
            .change(&filter.clone().and("b.holds IS NULL".to_owned()), statements)
            .await?;
        Ok(behind + self.change(filter, statements).await?)
    }

    /// Puts [sent](State::Sent) events into the outbox again, under their ids and in the order in which they were sent,
    /// and returns how many. They follow the newer events of their keys. A receiver that still has an event's claim
    /// drops it; **one that has pruned the claim applies it again**.
    ///
    /// An event is put back once, however often it has been sent, and not while it waits in the outbox.
    pub async fn resend(&self, filter: &Filter) -> Result<u64, Error> {
        format::check(&self.pool, Step::Outbox).await?;
        let newest = self.last_position(true).await?;
        let filter = filter.clone().state(State::Sent).and(format!("o.position <= {newest}"));
        let mut after = 0;
        let mut resent = 0;

        loop {
            let copies = self.briefs(&filter.clone().after(after), PAGE).await?;
            let Some(last) = copies.last() else { return Ok(resent) };
            after = last.position;
            let mut tx = autonomous::Transaction::begin(&self.pool).await?;
            let positions = changes::resend::<DB>(tx.connection(), &copies, newest).await;
            resent += tx.end(positions, Error::at_outbox).await?.len() as u64;
            wakeup::RELAYS.wake(tenant_of(&self.pool).as_ref());
        }
    }

    /// On PostgreSQL, wakes the relays of other processes whenever a delivery of this one has published something,
    /// until the pool is closed. Spawn it in a process that has no [`Relay`](crate::outbox::Relay), which does the same.
    /// Without it, and on other databases, they find those events when they next poll.
    pub async fn announce(&self) {
        let notifying = erased(self.notify_others());
        self.pool.close_event().do_until(notifying).await.ok();
    }

    /// Notifies the relays of other processes each time this process commits events, if the database has notifications.
    pub(super) async fn notify_others(&self) -> ! {
        let Some(Notifications { notify, .. }) = DB::NOTIFICATIONS else {
            pending().await
        };
        let mut published = wakeup::RELAYS.listen(tenant_of(&self.pool));
        loop {
            published.await;
            published = wakeup::RELAYS.listen(tenant_of(&self.pool));
            self.notify(&notify(tenant_of(&self.pool).as_ref())).await;
            sleep(NOTIFICATION_SPACING).await;
        }
    }

    /// Sends one notification. If its connection is dead, the pool's idle ones are closed too, so the next one gets through.
    async fn notify(&self, statement: &str) {
        let state = PoolState::for_pool(&self.pool);
        let connection = RelayConnection::new(&self.pool, DEADLINE);
        if state.are_notifications_paused() || connection.hold().await.is_err() {
            return;
        }
        let is_tested = state.tests_before_notifying();
        if is_tested && connection.execute("test a connection", "SELECT 1").await.is_err() {
            return;
        }
        match connection.execute("notify", statement).await {
            Ok(()) => state.note_notification(None, is_tested),
            Err(Error::Database { source, .. }) => state.note_notification(Some(&source), is_tested),
            // No other error comes from the server.
            Err(_) => {}
        }
    }

    /// Changes the selected events page by page, and returns how many. `statements` builds the SQL for one page from a
    /// condition on `position`. Events that are published meanwhile are left alone.
    async fn change(&self, filter: &Filter, statements: impl Fn(&str) -> String) -> Result<u64, Error> {
        format::check(&self.pool, Step::Outbox).await?;
        let last = self.numbers("max(o.position)", filter, "").await?.pop();
        let filter = filter.clone().and(format!("o.position <= {}", last.unwrap_or(0)));
        let mut after = 0;
        let mut changed = 0;

        loop {
            let rest = filter.clone().after(after);
            let order = format!("ORDER BY o.position LIMIT {PAGE}");
            let page = self.numbers("o.position", &rest, &order).await?;
            let Some(&last) = page.last() else {
                return Ok(changed);
            };
            after = last;
            changed += page.len() as u64;
            autonomous::run_on_or(&self.pool, &statements(&one_of("position", page)), Error::at_outbox).await?;
            wakeup::RELAYS.wake(tenant_of(&self.pool).as_ref());
        }
    }

    pub(crate) async fn briefs(&self, filter: &Filter, limit: usize) -> Result<Vec<Brief>, Error> {
        self.select(&Brief::select(DB::SYNTAX, filter, limit), Brief::read)
            .await
    }

    async fn numbers(&self, column: &str, filter: &Filter, rest: &str) -> Result<Vec<i64>, Error> {
        let select = format!("SELECT {column} {} {rest}", filter.clauses(DB::SYNTAX));
        self.select(&select, |row| row.number(0)).await
    }

    pub(super) async fn select<T>(&self, select: &str, read: fn(&dyn Row) -> sqlx::Result<T>) -> Result<Vec<T>, Error> {
        read_rows(
            &autonomous::run_on_or(&self.pool, select, Error::at_outbox).await?,
            read,
        )
    }
}

impl<DB: Backend> Clone for Outbox<DB> {
    fn clone(&self) -> Self {
        Self::new(&self.pool)
    }
}

impl<DB: Backend> fmt::Debug for Outbox<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox").finish_non_exhaustive()
    }
}
