use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::background::lease::Lease;
use crate::background::schedule::Schedule;
use crate::database::dialect::Backend;
use crate::database::portable::run::Row;
use crate::delivery::one_by_one::caught;
use crate::error::Error;
use crate::error::step::Step;
use crate::failures::contents::change;
use crate::failures::letter::{Contents, State};
use crate::failures::replayer::{Handler, Replayer, Replaying, Replays};
use crate::failures::trace;
use crate::format;
use crate::protocol::aside;
use crate::protocol::letter::progress::Progress;
use crate::retention::registry::handlers;
use crate::retention::retain::Retain;
use crate::verdict::circuit::Symptom;
use crate::verdict::group;
use crate::verdict::kind::Reason;

/// A letter that kills the process must not keep doing so.
const MOST_CRASHES: u32 = 3;

/// How a replay ended.
enum End {
    Done,
    Failed(String),
    Postponed(State),
    Outage,
}

impl<DB: Backend> Replayer<'_, DB> {
    /// Replays in a loop, for as long as the future is polled. It may be dropped at any point. It returns only when the
    /// pool is closed, and tries again after any other error.
    pub async fn run(&self) -> Error {
        let mut schedule = Schedule::start("replayer", &self.pool, self.every);
        loop {
            let result = self.run_once().await.inspect_err(&self.complain);
            if let Err(closed) = schedule.next(result).await {
                return closed;
            }
        }
    }

    /// Replays marked letters until none is left that can be replayed now. It skips a consumer that another worker is
    /// replaying.
    ///
    /// # Errors
    ///
    /// [`Error`] if the letters cannot be read or updated, or have a newer [format](crate::sql::FORMAT). They stay
    /// marked.
    pub async fn run_once(&self) -> Result<Replays, Error> {
        let mut replays = Replays::default();
        let mut result = Ok(());
        for (consumer, handler) in &self.handlers {
            let replayed = self.consumer(consumer, handler, &mut replays).await;
            result = result.and(replayed.inspect_err(trace::replayer_failed));
        }
        result.map(|()| replays)
    }

    async fn consumer(&self, consumer: &str, handler: &Handler<'_, DB>, replays: &mut Replays) -> Result<(), Error> {
        let has_marked = !self.marked(consumer, 0).await?.is_empty();
        if has_marked {
            format::check(&self.pool, Step::Letters).await?;
        }
        if has_marked
            && let Some(mut lease) =
                Lease::take(&self.pool, &format!("replay {consumer}"), self.lease, Error::at_letters).await?
        {
            let drained = self.drain(consumer, handler, &mut lease, replays).await;
            lease.release().await;
            drained?;
        }
        #[cfg(feature = "metrics")]
        trace::measure(&self.pool, consumer).await?;
        Ok(())
    }

    /// Goes through the letters again for as long as that gets any done, since one may have waited for another.
    async fn drain(
        &self,
        consumer: &str,
        handler: &Handler<'_, DB>,
        lease: &mut Lease<'_, DB>,
        replays: &mut Replays,
    ) -> Result<(), Error> {
        let mut last = handler.resumes_after.swap(0, Ordering::Relaxed);
        let mut done = (last == 0).then_some(replays.done);
        loop {
            let ids = self.marked(consumer, last).await?;
            last = ids.last().copied().unwrap_or_default();
            if ids.is_empty() && done.replace(replays.done) == Some(replays.done) {
                return Ok(());
            }
            for id in ids {
                if !lease.keep().await? {
                    return Ok(());
                }
                let Some(end) = self.replay(id, handler, lease).await? else {
                    continue;
                };
                let (count, outcome, error) = match &end {
                    End::Done => (&mut replays.done, "done", None),
                    End::Failed(error) => (&mut replays.failed, "failed", Some(error.as_str())),
                    End::Postponed(_) | End::Outage => (&mut replays.postponed, "postponed", None),
                };
                *count += 1;
                trace::replayed(consumer, id, outcome, error);
                if let End::Outage = end {
                    handler.resumes_after.store(id, Ordering::Relaxed);
                    return Ok(());
                }
            }
        }
    }

    async fn marked(&self, consumer: &str, after: i64) -> Result<Vec<i64>, Error> {
        let select = format!(
            "SELECT id FROM idem_dead_letters WHERE consumer = {} AND state = 'replay' AND id > {after} ORDER BY id LIMIT 200",
            DB::KIND.text(consumer)
        );
        let rows = aside::run_on(&self.pool, &select).await?.rows;
        rows.iter()
            .map(|row| row.number(0).map_err(Error::at_letters))
            .collect()
    }

    /// `None` if the letter or the lease is someone else's by now.
    async fn replay(&self, id: i64, handler: &Handler<'_, DB>, lease: &Lease<'_, DB>) -> Result<Option<End>, Error> {
        let began = Instant::now();
        let Some(Started {
            contents,
            revision,
            crashes,
            rate,
        }) = self.start(id, lease).await?
        else {
            return Ok(None);
        };
        let ours = format!("id = {id} AND revision = {revision}");
        let has_key = contents.letter.key.is_some() || contents.letter.business_key.is_some();
        let has_version = contents.letter.version.is_some();
        let mut end = if crashes > MOST_CRASHES {
            End::Failed(format!(
                "the process crashed or stopped during {MOST_CRASHES} replays in a row"
            ))
        } else {
            self.deliver(contents, revision, handler).await
        };
        // An `Ok` alone does not prove that the letter's own handler is done.
        if let End::Done = end
            && has_key
            && self.passed_in(id).await? != Some(revision)
        {
            end = End::Failed(
                "the closure returned Ok, but did not pass letter.source() to the letter's handler, or ignored its error".to_owned(),
            );
        }
        // Only a letter that still holds a version is woken by its predecessor.
        if let End::Postponed(state @ State::Waiting) = &mut end
            && (!has_version || self.passed_in(id).await?.is_some())
        {
            *state = State::Replay;
        }
        let is_ours = match &end {
            End::Done => self.remove(&ours).await?,
            End::Failed(error) => self.unmark(id, &ours, error).await?,
            End::Postponed(state) => self.postpone(&ours, *state).await?,
            End::Outage => self.postpone(&ours, State::Replay).await?,
        };
        if let Some(period) = Duration::from_secs(1).checked_div(rate) {
            let pause = sqlx_core::rt::sleep(period.saturating_sub(began.elapsed()));
            self.pool.close_event().do_until(pause).await.ok();
        }
        Ok(is_ours.then_some(end))
    }

    /// Counts the replay in a commit of its own, which outlives a crash, and reads the letter.
    async fn start(&self, id: i64, lease: &Lease<'_, DB>) -> Result<Option<Started>, Error> {
        let columns = format!("{}, revision, crashes, rate", Contents::columns());
        let update = format!(
            "UPDATE idem_dead_letters SET attempts = attempts + CASE WHEN crashes < {MOST_CRASHES} THEN 1 ELSE 0 END, \
               crashes = crashes + 1, revision = revision + 1 WHERE id = {id} AND state = 'replay' AND {} {}",
            lease.fence(),
            DB::KIND.returning(&columns, "idem_dead_letters", &format!("id = {id}")),
        );
        let row = aside::run_on(&self.pool, &update).await?.rows.pop();
        row.map(|row| Started::read(&*row))
            .transpose()
            .map_err(Error::at_letters)
    }

    async fn deliver(&self, contents: Contents, revision: i64, handler: &Handler<'_, DB>) -> End {
        let Contents { letter, received, .. } = contents;
        let received = received.attempt(letter.attempts).policy(&self.policy);
        let received = received.with(|inner| {
            inner.letter = Some((letter.id, revision));
            inner.claims_last = claims_last;
        });
        let pool = self.pool.clone();
        match caught(false, || (handler.deliver)(Replaying { letter, received, pool })).await {
            Ok(None) => End::Done,
            Ok(Some((failure, is_conflict))) => match failure.reason {
                Reason::Early if failure.is_behind_letter => End::Postponed(State::Waiting),
                Reason::Early | Reason::InFlight => End::Postponed(State::Replay),
                Reason::Failed if is_conflict => End::Postponed(State::Replay),
                Reason::Failed if failure.symptom == Symptom::Unreachable => End::Outage,
                Reason::Outage => End::Outage,
                _ => End::Failed(failure.text),
            },
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text = text.or_else(|| panic.downcast_ref().copied()).unwrap_or("no message");
                End::Failed(format!("the handler panicked: {text}"))
            }
        }
    }

    /// The revision in which the letter's own handler was last seen to be done.
    async fn passed_in(&self, id: i64) -> Result<Option<i64>, Error> {
        let select = format!("SELECT headers FROM idem_dead_letters WHERE id = {id}");
        let row = aside::run_on(&self.pool, &select).await?.rows.pop();
        let stored = row
            .map_or(Ok(None), |row| row.optional_bytes(0))
            .map_err(Error::at_letters)?;
        Ok(stored.and_then(|stored| Progress::decode(&stored).1.passed_in))
    }

    async fn remove(&self, ours: &str) -> Result<bool, Error> {
        let delete = format!("DELETE FROM idem_dead_letters WHERE {ours}");
        Ok(aside::run_on(&self.pool, &delete).await?.changed > 0)
    }

    async fn postpone(&self, ours: &str, state: State) -> Result<bool, Error> {
        let update = format!(
            "UPDATE idem_dead_letters SET state = '{state}', attempts = attempts - 1, crashes = 0 WHERE {ours}"
        );
        Ok(aside::run_on(&self.pool, &update).await?.changed > 0)
    }

    async fn unmark(&self, id: i64, ours: &str, error: &str) -> Result<bool, Error> {
        let update = format!(
            "UPDATE idem_dead_letters SET state = 'dead', revision = revision + 1, last_at = {}, error_group = '{}' WHERE {ours}",
            DB::KIND.now(),
            group::id(error),
        );
        change(&self.pool, id, update, ("error", group::stored(error).as_bytes())).await
    }
}

/// For how long after a message's first failure this consumer is sure to have its claim, by what its handlers declare.
/// The claim may be a whole redelivery window older than that failure.
fn claims_last(consumer: &str) -> Option<Duration> {
    let own = handlers().filter(|handler| handler.consumer == consumer);
    let windows = own.filter_map(|handler| {
        Some(match handler.retain? {
            Retain::For(retain) => retain.saturating_sub(handler.redelivery.unwrap_or_default()),
            Retain::Forever => Duration::MAX,
        })
    });
    windows.min()
}

struct Started {
    contents: Contents,
    revision: i64,
    /// Including this replay.
    crashes: u32,
    /// 0 for no limit.
    rate: u32,
}

impl Started {
    fn read(row: &dyn Row) -> sqlx::Result<Self> {
        Ok(Self {
            contents: Contents::read(row)?,
            revision: row.number(Contents::WIDTH)?,
            crashes: row.count(Contents::WIDTH + 1)?,
            rate: row.count(Contents::WIDTH + 2)?,
        })
    }
}
