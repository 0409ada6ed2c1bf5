//! What `attempts` adds before and after a delivery.

use std::time::{Duration, Instant};

use sqlx::{Connection as _, Pool};

use crate::database::dialect::Backend;
use crate::database::number::random_number;
use crate::database::side_tables::ATTEMPTS;
use crate::error::Error;
use crate::error::letter::LetterError;
use crate::error::step::Step;
use crate::failures::alone::{self, Turn};
use crate::failures::counts::{Count, Counts};
use crate::failures::give_up::{GiveUp, Why};
use crate::failures::run::{self, Run};
use crate::failures::trace;
use crate::protocol::aside;
use crate::protocol::connection::Link;
use crate::protocol::points;
use crate::protocol::request::{MessageRequest, Request};
use crate::protocol::source::Connecting;
use crate::verdict::blame::Failure;
use crate::verdict::circuit::Charge;
use crate::verdict::judge::Standing;
use crate::verdict::kind::{Reason, Verdict};
use crate::verdict::received::{Moment, Received, hash};

/// One delivery of a message whose attempts are counted.
pub(crate) struct Attempt<DB: Backend> {
    pub(crate) received: Received,
    pool: Pool<DB>,
    limit: u32,
    started: Moment,
    turn: Option<Turn>,
    /// Set if the start is recorded.
    run: Option<Run<DB>>,
    is_alone: bool,
    pub(crate) has_run_body: bool,
    pub(crate) has_failed_effect: bool,
}

impl<DB: Backend> Attempt<DB> {
    pub(crate) fn new((received, pool): (&Received, &Pool<DB>), limit: u32) -> Self {
        Self {
            received: received.clone(),
            pool: pool.clone(),
            limit,
            started: Moment::now(),
            turn: None,
            run: None,
            is_alone: false,
            has_run_body: false,
            has_failed_effect: false,
        }
    }

    /// Waits for the delivery's turn, takes its connection and, for a redelivery, records that it starts.
    pub(crate) async fn start<'c>(
        &mut self,
        connecting: Connecting<'c, DB>,
        message: &MessageRequest<'_>,
    ) -> Result<Link<'c, DB>, Error> {
        points::uses(ATTEMPTS.name, Request::Message(message));
        self.turn = Some(alone::in_company().await?);
        let mut link = connecting.await?;
        if self.received.is_redelivered() && self.received.0.letter.is_none() {
            link = Box::pin(self.record_start(link, message)).await?;
        }
        self.started = Moment::now();
        Ok(link)
    }

    async fn record_start<'c>(
        &mut self,
        mut link: Link<'c, DB>,
        message: &MessageRequest<'_>,
    ) -> Result<Link<'c, DB>, Error> {
        let (counts, number) = (Counts::new(DB::KIND, message.identity()), random_number());
        self.started = Moment::now();
        let Some(count) = Count::of(&aside::run(&mut link, &counts.start(number)).await?)? else {
            return Ok(link);
        };
        match count.run.filter(|earlier| *earlier != number) {
            None => {}
            Some(earlier) if run::is_ours(earlier) => return Ok(link),
            Some(_) if count.crashes >= self.limit => {
                let error = "the process crashed or panicked each time this message ran alone";
                let given_up = self.give_up(&mut link, message, Why::Crashed, error, count).await?;
                return given_up.map_or(Ok(link), Err);
            }
            Some(_) => link = self.wait_until_alone(link, count.crashes).await?,
        }
        self.run = Some(Run::new(number, &self.pool, counts.clear(number)));
        if self.is_alone {
            aside::run(&mut link, &counts.start_alone(number)).await?;
            trace::runs_alone(message, count.crashes);
        }
        Ok(link)
    }

    /// The deliveries that this one waits for may need its connection, unless that is a worker's.
    async fn wait_until_alone<'c>(&mut self, link: Link<'c, DB>, crashes: u32) -> Result<Link<'c, DB>, Error> {
        let (persistent, route) = (link.persistent, link.route.clone());
        let kept = (!link.returns_to_pool()).then_some(link);
        self.turn = None;
        self.turn = Some(alone::alone(crashes).await?);
        self.is_alone = true;
        let mut link = match kept {
            Some(link) => link,
            None => Link::of_pool(&self.pool).await?,
        };
        (link.persistent, link.received, link.route) = (persistent, Some(self.received.clone()), route);
        Ok(link)
    }

    /// Ends a delivery whose message has a claim. If its count cannot be deleted here, the pruner does that.
    pub(crate) async fn settled(&mut self, link: Option<Link<'_, DB>>, message: &MessageRequest<'_>) {
        if let Some(run) = self.run.take() {
            run.recorded();
            if let Some(mut link) = link.filter(Link::is_usable) {
                let delete = Counts::new(DB::KIND, message.identity()).delete();
                aside::run(&mut link, &delete).await.ok();
            }
        }
    }

    /// Ends a delivery that failed. Returns the verdict, and the error to return instead of the delivery's own if the
    /// message was given up, or should have been.
    pub(crate) async fn failed(
        &mut self,
        link: Option<Link<'_, DB>>,
        message: &MessageRequest<'_>,
        mut failure: Failure,
    ) -> (Verdict, Option<Error>) {
        // The testing kit's own faults must neither give the message up nor open the circuit breaker.
        if points::is_harmed() {
            failure.reason = Reason::InFlight;
        }
        let error = match self.record_failure(link, message, &mut failure).await {
            Ok(verdict) => return (verdict, None),
            Err(error) => error,
        };
        if let Error::GivenUp { .. } = error {
            return (
                Verdict::Acknowledge {
                    reason: Reason::GivenUp,
                },
                Some(error),
            );
        }
        trace::not_recorded(message, &error);
        let mut unrecorded = Failure::of(&error, &self.received.0.policy);
        unrecorded.reason = match error {
            Error::Letter(LetterError::TooLarge { .. }) => Reason::Permanent,
            Error::Letter(LetterError::TooLate(_)) => Reason::Failed,
            _ if unrecorded.reason == Reason::InFlight => Reason::InFlight,
            _ => Reason::Outage,
        };
        let charge = self.charge(message, &mut unrecorded);
        let verdict = self.judge(&unrecorded, charge, Count::default());
        let says_more = matches!(error, Error::Letter(_)) || failure.reason == Reason::Permanent;
        (verdict, says_more.then_some(error))
    }

    async fn record_failure(
        &mut self,
        link: Option<Link<'_, DB>>,
        message: &MessageRequest<'_>,
        failure: &mut Failure,
    ) -> Result<Verdict, Error> {
        let (link, counts) = (link.filter(Link::is_usable), Counts::new(DB::KIND, message.identity()));
        if !self.has_run_body && !self.has_failed_effect {
            if let Some(mut link) = link {
                self.give_back(&mut link, message, failure).await?;
            }
            let charge = self.charge(message, failure);
            return Ok(self.judge(failure, charge, Count::default()));
        }
        let mut link = match link {
            Some(link) => link,
            None => self.second_connection().await?,
        };
        let charge = self.charge(message, failure);
        let count = Count::of(&aside::run(&mut link, &counts.end(charge.attempts)).await?)?;
        if let Some(run) = self.run.take() {
            run.recorded();
        }
        // The message has a claim by now, which its next delivery will find.
        let overtaken = Verdict::Redeliver {
            after: Duration::ZERO,
            reason: Reason::InFlight,
        };
        let Some(count) = count else {
            return Ok(overtaken);
        };
        trace::charged(message, charge.attempts, count.failures, self.limit);
        match self.judge(failure, charge, count) {
            Verdict::DeadLetter { reason } => {
                let given_up = self
                    .give_up(&mut link, message, Why::Failed(reason), &failure.text, count)
                    .await?;
                given_up.map_or(Ok(overtaken), Err)
            }
            verdict => Ok(verdict),
        }
    }

    /// Undoes the start of a delivery whose body did not run. A version behind a dead letter then joins that letter.
    async fn give_back(
        &mut self,
        link: &mut Link<'_, DB>,
        message: &MessageRequest<'_>,
        failure: &Failure,
    ) -> Result<(), Error> {
        if let Some(run) = self.run.take() {
            let counts = Counts::new(DB::KIND, message.identity());
            let undo = if self.is_alone {
                counts.give_back_crash()
            } else {
                counts.give_back(run.number)
            };
            aside::run(link, &undo).await?;
            run.recorded();
        }
        if !failure.is_behind_letter {
            return Ok(());
        }
        let error = "waits for the dead letter of an earlier version";
        let given_up = self.give_up(link, message, Why::Waits, error, Count::default()).await?;
        given_up.map_or(Ok(()), Err)
    }

    /// Replaces a broken connection. If the database accepts another at the first try, the body broke its own. The pool
    /// cannot tell, because it keeps trying until an outage is over.
    async fn second_connection<'c>(&self) -> Result<Link<'c, DB>, Error> {
        const AT_ONCE: Duration = Duration::from_secs(3);
        let options = self.pool.connect_options();
        let probe = sqlx_core::rt::timeout(AT_ONCE, async {
            let mut conn = DB::Connection::connect_with(&options).await?;
            // A pooler accepts logins while its database is away.
            DB::run(&mut conn, "SELECT 1").await?;
            conn.close().await
        });
        let probed = probe.await.unwrap_or(Err(sqlx::Error::PoolTimedOut));
        probed.map_err(Error::database(Step::Acquire))?;
        Link::of_pool(&self.pool).await
    }

    /// Returns [`Error::GivenUp`], or `None` if the claim has decided otherwise.
    async fn give_up(
        &self,
        link: &mut Link<'_, DB>,
        message: &MessageRequest<'_>,
        why: Why,
        error: &str,
        count: Count,
    ) -> Result<Option<Error>, Error> {
        let (received, started) = (&self.received, self.started);
        let (_, tombstone) = GiveUp {
            message,
            received,
            started,
            has_held_claim: self.has_run_body,
            why,
            error,
            count,
        }
        .run(link)
        .await?;
        Ok(tombstone.map(Error::given_up))
    }

    fn charge(&self, message: &MessageRequest<'_>, failure: &mut Failure) -> Charge {
        self.received
            .0
            .policy
            .charge(message.consumer, hash(message.identity()), failure, Instant::now())
    }

    fn judge(&self, failure: &Failure, charge: Charge, count: Count) -> Verdict {
        let age = if count.failures > 0 {
            count.age.max(self.received.0.age)
        } else {
            Duration::ZERO
        };
        let standing = Standing {
            failures: count.failures,
            limit: self.limit,
            age,
        };
        self.received.0.policy.judge(failure, charge, standing)
    }
}
