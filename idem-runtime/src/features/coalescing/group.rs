//! Runs the transaction of a *group*: deliveries, its *members*, that share one transaction under `coalesce`. It
//! inserts the claims of all members, gives each member a *turn* to run its body on the connection, checks the
//! transaction, and commits.
//!
//! The group runs in its own task, so that a member that is no longer polled cannot block the others. Members learn
//! their outcomes only at the end. After any failure, nothing is committed, and each member runs again in a transaction
//! of its own. `tests/stress/model` has a model of this protocol.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::claims::ClaimKey;
use crate::backend::group::{Kind, Objection, Opening};
use crate::backend::options::{GroupOptions, InFlight};
use crate::error::Error;
use crate::error::transient::is_conflict;
#[cfg(feature = "outbox")]
use crate::event::pending::Pending;
use crate::features::attempts::starts::{self, Start};
use crate::features::coalescing::abandoned;
use crate::features::coalescing::members::Members;
use crate::features::coalescing::queue::{Call, Seat};
use crate::features::coalescing::seat::{Report, Work};
use crate::features::coalescing::sizing::Measurements;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::decide::Decision;
use crate::protocol::driver::begin_group;
use crate::protocol::request::{BatchRequest, Request};
use crate::protocol::steps::{Body, Nesting, Steps};
use crate::protocol::watchdog::Watchdog;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{spawn, timeout};

type Guard<DB> = Box<ConnectionGuard<'static, DB>>;

/// A transaction that several deliveries, its members, share. Dropping it, at any point, tells each member how the
/// transaction ended.
struct Group<DB: Backend> {
    members: Members<DB>,
    /// For each delivery, whether its claim was newly inserted.
    fresh: Vec<bool>,
    /// How many deliveries have been given the connection to run their body, or were skipped as duplicates.
    served: usize,
    #[cfg(feature = "outbox")]
    events: Option<Box<Pending>>,
    end: End,
    /// Set from the claim on, until the server has confirmed the end of the transaction.
    may_hold_claims: bool,
    measured: Measurements,
}

enum End {
    RolledBack(Fallback),
    Unknown(Arc<str>),
    Committed,
}

/// Why a shared transaction was rolled back, so that each of its deliveries runs in a transaction of its own.
#[derive(Clone, Copy)]
enum Fallback {
    Claim,
    Body,
    Slow,
    Cancelled,
    Check,
    /// A check found that sharing the transaction is unsafe. The queue remembers why, so the next shared transaction
    /// will not fail in the same way.
    Objection,
    Commit,
}

impl Fallback {
    fn name(self) -> &'static str {
        match self {
            Self::Claim => "claim",
            Self::Body => "body",
            Self::Slow => "slow",
            Self::Cancelled => "cancelled",
            Self::Check | Self::Objection => "check",
            Self::Commit => "commit",
        }
    }
}

/// Spawns the task that runs a shared transaction for these deliveries. The task ends early if all of them have been
/// dropped.
pub(crate) fn start<DB: Backend>(guard: ConnectionGuard<'static, DB>, pool: Pool<DB>, members: Members<DB>) {
    // `backstop` is the time after which the server ends a shared transaction that is stuck.
    let backstop = members.permit.queue.options.backstop();
    let seats = members.seats.clone();
    let mut group = Group {
        members,
        fresh: Vec::new(),
        served: 0,
        #[cfg(feature = "outbox")]
        events: None,
        end: End::RolledBack(Fallback::Cancelled),
        may_hold_claims: false,
        measured: Measurements::default(),
    };

    // Take the caller's watchdog along, if there is one. It ends work whose connection has gone silent.
    let watchdog = Watchdog::current();
    drop(spawn(erased(async move {
        let mut running = pin!(async {
            let running = Box::pin(group.run(Box::new(guard), &pool));
            match watchdog {
                Some(watchdog) => drop(watchdog.watch(running).await),
                None => running.await,
            }
        });
        // Poll the shared transaction until it ends. Each time `backstop` has passed, drop it if all of its deliveries
        // have been cancelled.
        while timeout(backstop, &mut running).await.is_err() && !seats.iter().all(|seat| seat.has_left()) {}
    })));
}

impl<DB: Backend> Group<DB> {
    /// Runs the shared transaction from its claims to its end. Leaves the outcome in `self.end`, which the deliveries
    /// are told when `self` is dropped. After `RolledBack`, each of them runs again in a transaction of its own.
    async fn run(&mut self, mut guard: Guard<DB>, pool: &Pool<DB>) {
        // Record that redelivered messages start. This removes those that failed before or may have crashed a process,
        // which can leave none.
        if self.record_starts(&mut guard).await.is_err() {
            self.end = End::RolledBack(Fallback::Claim);
            return;
        }
        if self.members.seats.is_empty() {
            self.end = End::RolledBack(Fallback::Objection);
            return;
        }

        // Insert all claims. `fresh` then says which messages are new.
        self.may_hold_claims = true;
        let claimed = self.claim(&mut guard).await;
        let mut guard = Some(guard);
        match claimed {
            Ok(level) if self.fresh.contains(&true) => self.serve_and_end(&mut guard, level, pool).await,
            // All messages are duplicates, so there is nothing to run.
            Ok(_) => self.end = End::Committed,
            Err(_) => self.end = End::RolledBack(Fallback::Claim),
        }

        // If the connection is lost or broken, the server may not have released the claims yet.
        self.may_hold_claims = !guard.as_ref().is_some_and(|guard| guard.is_usable());
        match &mut guard {
            // The messages have claims now, so delete the records of their starts.
            Some(guard) if matches!(self.end, End::Committed) => starts::finish(guard, &self.starts()).await,
            // The transaction did not commit, so close the connection. Its session may still have the shared
            // transaction's timeouts, and state from a handler's body that a rollback does not undo.
            Some(guard) if DB::CLOSES => guard.close(),
            _ => {}
        }
    }

    fn starts(&self) -> Vec<Arc<Start<DB>>> {
        let members = self.members.seats.iter();
        members.filter_map(|seat| seat.message.start.clone()).collect()
    }

    /// Records that each redelivered message is starting, so that a crash can be traced to it. A message that has
    /// failed before or may have crashed a process is excluded from the shared transaction, and runs by itself.
    async fn record_starts(&mut self, guard: &mut Guard<DB>) -> Result<(), Error> {
        starts::record(guard, &self.starts()).await?;
        (self.members).exclude(|claim| claim.start.as_ref().is_some_and(|start| !start.is_recorded()));
        Ok(())
    }

    /// Runs the deliveries' bodies, and then commits the shared transaction or rolls it back. Leaves the outcome in
    /// `self.end`.
    async fn serve_and_end(&mut self, guard: &mut Option<Guard<DB>>, level: Nesting, pool: &Pool<DB>) {
        // On some databases, a body can COMMIT by itself. Get the query that detects this now, because a body may not
        // return the connection.
        let probe = guard.as_mut().and_then(|guard| Steps::on(guard, level).commit_probe());

        match (self.serve(guard, level, pool).await, &mut *guard) {
            (Ok(()), Some(guard)) => self.commit(guard, level).await,
            // There is no connection to commit on, so `self.end` keeps its initial value, a rollback.
            (Ok(()), None) => {}
            (Err(fallback), guard) => {
                self.end = End::RolledBack(fallback);
                if let Some(guard) = guard {
                    erased(Steps::on(guard, level).roll_back()).await;
                }
                // Check for a body's own COMMIT, and repair what it did. `repair` takes a new connection if this one is
                // broken. It gets a time limit, because the deliveries are waiting for their outcome.
                guard.take_if(|guard| !guard.is_usable());
                if let Some(probe) = probe {
                    let repair = Box::pin(self.repair(guard.as_mut(), pool, probe));
                    timeout(self.members.permit.queue.options.backstop(), repair).await.ok();
                }
            }
        }
    }

    /// Begins the shared transaction, and inserts the claims of all its deliveries. If all are duplicates, the
    /// transaction ends here.
    ///
    /// Returns the transaction's nesting level, and stores in `self.fresh` which messages are new.
    async fn claim(&mut self, guard: &mut Guard<DB>) -> Result<Nesting, Error> {
        let queue = &self.members.permit.queue;
        let members = || self.members.seats.iter().map(|seat| &seat.message);
        let claims = BatchRequest {
            consumer: queue.consumer,
            messages: members().map(|claim| claim.entry.clone()).collect(),
            has_letters: members().any(|claim| claim.has_letters && !claim.replays),
            from_plain: false,
            in_flight: InFlight::Within(queue.options.turn_limit),
            isolation: queue.options.isolation,
        };

        // Check the transaction after each body if earlier bodies made that necessary. Also note whether all deliveries
        // have the same value of `coalesce` (`rows`), which some servers require.
        let mut options = queue.options;
        options.checks_turns |= queue.needs_checks.load(Relaxed);
        let rows = members().next().and_then(|claim| claim.rows);
        options.has_one_lane = rows.is_some() && members().all(|claim| claim.rows == rows);

        let level = begin_group(guard, Request::Batch(&claims), options).await?;
        if let Decision::FreshOf(fresh) = Steps::on(guard, level).claim(Request::Batch(&claims)).await? {
            self.fresh = fresh;
        }
        Ok(level)
    }

    /// Runs the deliveries' bodies one after the other, between two checks of the session, and returns `Ok` if the
    /// transaction may commit. Afterwards, `guard` is `None` if a delivery did not return the connection.
    async fn serve(&mut self, guard: &mut Option<Guard<DB>>, level: Nesting, pool: &Pool<DB>) -> Result<(), Fallback> {
        // Run the first check, which needs the key of a claim that this transaction inserted. `heed` fails if a check
        // found a reason not to share the transaction, and stores that reason in the queue.
        let first = self
            .members
            .seats
            .iter()
            .zip(&self.fresh)
            .find(|(_, is_fresh)| **is_fresh);
        if let (Some(guard), Some((seat, _))) = (&mut *guard, first) {
            let opening = Opening {
                survey: &self.members.permit.queue.survey,
                connect_options: &*pool.connect_options(),
                consumer: self.members.permit.queue.consumer,
                key: seat.message.entry.key.as_str(),
            };
            let checked = Steps::on(guard, level).begin_turns(opening).await;
            self.heed(checked.map_err(|_| Fallback::Check)?)?;
        }

        let bodies_result = self.turns(guard, level).await;

        // Run the final check even if a body failed. An earlier body may have caused that failure by changing the
        // session, and the check lets the queue learn that.
        if let Some(guard) = guard {
            let checked = Steps::on(guard, level)
                .end_turns(&self.members.permit.queue.survey)
                .await;
            self.heed(checked.map_err(|_| bodies_result.err().unwrap_or(Fallback::Check))?)?;
        }
        bodies_result?;

        // Roll back if any of the deliveries was cancelled. In a transaction of its own, the cancellation would have
        // rolled its work back, so that work must not be committed here afterwards.
        if self.members.seats.iter().any(|seat| seat.has_left()) {
            return Err(Fallback::Cancelled);
        }
        Ok(())
    }

    /// Fails if the database's checks found a reason not to share this transaction, and stores the reason in the queue,
    /// so that later transactions avoid it.
    fn heed(&self, objection: Option<Objection>) -> Result<(), Fallback> {
        let queue = &self.members.permit.queue;
        match objection {
            None => return Ok(()),
            Some(Objection::Hazard(hazard)) => queue.refuse(&hazard),
            Some(Objection::NeedsChecks) => queue.needs_checks.store(true, Relaxed),
            Some(Objection::NeedsOneLane) if self.members.seats.iter().any(|seat| seat.message.rows.is_some()) => {
                queue.needs_one_lane.store(true, Relaxed);
            }
            Some(Objection::NeedsOneLane) => queue.refuse(&Kind::LANES.hazard("`coalesce` without a value")),
        }
        Err(Fallback::Objection)
    }

    /// Runs the body of each delivery that is not a duplicate, one after the other.
    async fn turns(&mut self, guard: &mut Option<Guard<DB>>, level: Nesting) -> Result<(), Fallback> {
        let members = self.members.seats.clone();
        let options = self.members.permit.queue.options;
        for (seat, index) in members.iter().zip(0..) {
            if self.fresh.get(index) == Some(&true) {
                if self.measured.turns.total > GroupOptions::LIMITS_PER_GROUP * options.turn_limit {
                    return Err(Fallback::Slow);
                }
                let started = Instant::now();
                let ended = self.turn(seat, guard, level).await;
                self.measured.turns.add(started.elapsed());
                ended?;
            }
            self.served = index + 1;
        }
        Ok(())
    }

    /// Lends the connection to one delivery, waits for its body to end, and checks the result.
    ///
    /// Puts the connection back into `guard` if the delivery returns it. An error says why the shared transaction has
    /// to be rolled back.
    async fn turn(&mut self, seat: &Seat<DB>, guard: &mut Option<Guard<DB>>, level: Nesting) -> Result<(), Fallback> {
        let options = self.members.permit.queue.options;
        let started = Instant::now();

        // Send the connection. The message comes back if the delivery has been dropped.
        let lent = guard.take().ok_or(Fallback::Cancelled)?;
        if let Some(Call::Turn(refused, _)) = seat.calls.send(Call::Turn(lent, level)) {
            *guard = Some(refused);
            return Err(Fallback::Cancelled);
        }
        self.served += 1;

        // Wait for the body for twice its time limit. The server ends a lock wait at the limit, and the delivery then
        // needs time to return the connection.
        let Ok(report) = timeout(2 * options.turn_limit, seat.reports.receive()).await else {
            // Tell the delivery to drop its body, and recover the connection unless the body has it.
            *guard = Self::cut_off(seat);
            return Err(Fallback::Slow);
        };

        // No report means that the delivery was dropped, or that its body did not return.
        let Report { guard: returned, work } = report.ok_or(if seat.has_left() {
            Fallback::Cancelled
        } else {
            Fallback::Body
        })?;
        let guard = guard.insert(returned);

        // Roll back if the body took as long as its time limit, even if it succeeded. It may have ignored the error
        // from one of the shared transaction's timeouts, which all fire at that limit or later.
        if started.elapsed() >= options.turn_limit {
            return Err(Fallback::Slow);
        }
        self.accept(seat, work, Steps::on(guard, level)).await
    }

    /// Stops waiting for a delivery's body, and tells the delivery to drop it. Returns the connection unless the body
    /// has it.
    fn cut_off(seat: &Seat<DB>) -> Option<Guard<DB>> {
        match (seat.reports.close(), seat.calls.send(Call::CutOff)) {
            (Some(Report { guard, .. }), _) | (_, Some(Call::Turn(guard, _))) => Some(guard),
            _ => None,
        }
    }

    /// Checks that the body succeeded and left the transaction intact, stores its value, and keeps its events.
    async fn accept(&mut self, seat: &Seat<DB>, work: Work, mut steps: Steps<'_, DB>) -> Result<(), Fallback> {
        let Body::Succeeded(value) = work.body else {
            return Err(Fallback::Body);
        };
        let queue = &self.members.permit.queue;
        let key = seat.message.entry.key.as_str();
        let claim = ClaimKey { day: None, key };
        let started = Instant::now();
        let ended = steps.end_turn(queue.options, queue.consumer, claim, value).await;
        self.measured.checks.add(started.elapsed());
        ended.map_err(|_| Fallback::Check)?;
        #[cfg(feature = "outbox")]
        {
            self.measured.bytes += work.events.bytes();
            match &mut self.events {
                Some(events) => events.append(*work.events).map_err(|_| Fallback::Commit)?,
                None => self.events = Some(work.events),
            }
        }
        Ok(())
    }

    async fn commit(&mut self, guard: &mut Guard<DB>, level: Nesting) {
        self.end = End::Unknown("the task that was committing the group has been dropped".into());
        let mut steps = Steps::on(guard, level);
        #[cfg(feature = "outbox")]
        self.events.iter().for_each(|events| steps.publishes(events));
        let started = Instant::now();
        let committed = erased(steps.commit()).await;
        self.measured.time_of_commit = started.elapsed();
        self.end = match committed {
            Ok(()) => End::Committed,
            Err(error) => match &error {
                Error::CommitUnknown(cause) if !is_conflict(&error) => End::Unknown(cause.to_string().into()),
                _ => End::RolledBack(Fallback::Commit),
            },
        };
    }

    /// Repairs the damage if a body managed to COMMIT the shared transaction itself, which `probe` detects. The
    /// deliveries after it then have claims although they did not run, so this deletes those claims. The deliveries
    /// before it are committed without their events, so this writes those events.
    async fn repair(&self, guard: Option<&mut Guard<DB>>, pool: &Pool<DB>, probe: String) -> Result<(), Error> {
        let guard = match guard {
            Some(guard) => &mut **guard,
            None => &mut ConnectionGuard::acquire(pool).await?,
        };
        if autonomous::send(guard, probe.into()).await?.rows.is_empty() {
            // No row means that nothing was committed.
            return Ok(());
        }

        // The first `served` deliveries have had their turn. Of the others, take those whose claims were new.
        let unserved = self.members.seats.iter().zip(&self.fresh).skip(self.served);
        let unserved = unserved.filter(|(_, is_fresh)| **is_fresh);
        let keys: String = unserved
            .map(|(seat, _)| DB::SYNTAX.literal(seat.message.entry.key.as_str()) + ", ")
            .collect();
        let consumer = DB::SYNTAX.literal(self.members.permit.queue.consumer);

        // Each key ends with a comma. The final NULL completes the list, even an empty one, and matches nothing.
        let delete =
            format!("DELETE FROM processed_messages WHERE consumer = {consumer} AND message_id IN ({keys}NULL)");
        autonomous::run(guard, &delete).await?;
        #[cfg(feature = "outbox")]
        if let Some(events) = self.events.as_ref().filter(|events| !events.rows.is_empty()) {
            let insert = crate::backend::events::insert(DB::SYNTAX, "", &events.rows);
            autonomous::run(guard, insert).await?;
        }
        Ok(())
    }
}

impl<DB: Backend> Drop for Group<DB> {
    /// Tells each delivery how the shared transaction ended, and gives the queue its measurements.
    fn drop(&mut self) {
        // No rollback was confirmed, so the server may hold the claims until its own timeout (`backstop`). Tell the
        // deliveries how long to wait for that before they run again.
        if self.may_hold_claims {
            let deadline = Instant::now() + self.members.permit.queue.options.backstop() + abandoned::PATIENCE;
            for seat in &self.members.seats {
                seat.message.held_until.get_or_init(|| deadline);
            }
        }

        let measured = Measurements {
            is_committed: matches!(self.end, End::Committed),
            has_objection: matches!(self.end, End::RolledBack(Fallback::Objection)),
            ..self.measured
        };
        let fallback = match self.end {
            End::RolledBack(fallback) => Some(fallback.name()),
            End::Unknown(_) | End::Committed => None,
        };

        // Choose each delivery's outcome. `None` makes it run again in a transaction of its own.
        self.members.end(measured, fallback, |index, claim| match &self.end {
            End::Committed if self.fresh.get(index) == Some(&true) => Some(Call::Committed),
            // A duplicate that has to return the stored value (`replays`) runs again instead, to read that value.
            End::Committed if !claim.replays => Some(Call::Duplicate),
            End::Unknown(cause) => Some(Call::Unknown(Arc::clone(cause))),
            End::Committed | End::RolledBack(_) => None,
        });
    }
}
