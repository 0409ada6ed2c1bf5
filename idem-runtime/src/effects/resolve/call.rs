//! The call itself, and what is recorded about its answer.

use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::backoff::Retries;
use crate::effects::effect::{Answer, Failed, Invoke, Json, Kind, Sent};
use crate::effects::key::EffectKey;
use crate::effects::queries::run::{Change, Seen};
use crate::effects::record::{Record, State};
use crate::effects::resolve::deadline::{Deadline, TimedCall};
use crate::effects::resolve::{Resolved, Resolver};
use crate::effects::{queries, telemetry};
use crate::error::Error;
use crate::protocol::autonomous;
use crate::protocol::decide::tombstones;
use crate::protocol::failpoints::{self, Stage};
use crate::sqlx_internals::timeout;
use crate::verdict::group::describe;
use crate::verdict::received::Moment;

impl<DB: Backend> Resolver<'_, '_, DB> {
    /// Calls the provider under the lease that was requested at `requested`. `repeats_until` is set if an earlier
    /// request with the same key may still act.
    pub(super) async fn call(
        &mut self,
        call: Invoke<'_, Json>,
        record: Record,
        requested: Moment,
        repeats_until: Option<Deadline>,
    ) -> Result<Resolved, Error> {
        let (key, request, token) = (record.key, record.request, record.token);
        // What a request that does nothing leaves behind: an earlier one may still act.
        let unchanged = repeats_until.map_or(State::Rejected, |_| State::Started);
        if let Some((rival, error)) = self.rival() {
            let release = self.statements.release(unchanged, &error.to_string());
            self.change(&format!("{release}; {}", queries::reopen(rival))).await?;
            return Err(error);
        }
        failpoints::stage(Stage::Started).await;
        let window = repeats_until.or(self.provider.usable().map(|usable| Deadline(requested, usable)));
        let timeout = Deadline(Moment::now(), self.provider.timeout);
        let sooner = window.filter(|window| window.left() < timeout.left());
        let limit = sooner.unwrap_or(timeout);
        let (started, lease) = (Instant::now(), Deadline(requested, self.provider.lease));
        let call = TimedCall::new(call(Sent { key, request }), limit, lease);
        let answer = self.renewing(call, requested, token).await;
        telemetry::called(self.message.consumer, self.name, key, &answer, started);
        let failed = match answer {
            Ok(result) => {
                failpoints::stage(Stage::Answered).await;
                let resolved = self.finish(key, &result).await?;
                failpoints::stage(Stage::Stored).await;
                return Ok(resolved);
            }
            Err(failed) => failed,
        };
        let state = match failed.kind {
            Kind::Rejected => unchanged,
            Kind::Unknown => State::Started,
            Kind::Declined => State::Declined,
            Kind::Indeterminate => State::Spoiled,
        };
        let release = self.statements.release(state, &describe(&*failed.source));
        let is_stuck = state == State::Spoiled || state == State::Started && !self.provider.is_keyed();
        match self.change(&release).await? {
            Some(record) if record.state == State::Done => self.done(record).await,
            _ if is_stuck && !self.can_find => Err(self.uncertain(key)),
            // This request did nothing, but an earlier one may have.
            _ if state == State::Started => Err(Failed::unknown(failed.source).into_error(self.name)),
            _ => Err(failed.into_error(self.name)),
        }
    }

    async fn renewing(&mut self, mut call: TimedCall<'_, Json>, requested: Moment, mut token: i64) -> Answer<Json> {
        let (lease, renew) = (self.provider.lease, self.statements.renew());
        // Getting the lease may have used up much of it.
        let mut wait = Deadline(requested, lease / 3).left();
        loop {
            self.slot.release();
            if let Ok(answer) = timeout(wait, call.answer()).await {
                return answer;
            }
            wait = lease / 3;
            let sent = Moment::now();
            match call.beside(self.change(&renew)).await {
                Ok(Some(record)) if !self.statements.holds(&record) => call.set_lease(Deadline(sent, Duration::ZERO)),
                Ok(Some(record)) if record.token > token => {
                    token = record.token;
                    call.set_lease(Deadline(sent, lease));
                }
                // The lease runs out unless a later renewal succeeds.
                _ => {}
            }
        }
    }

    pub(super) async fn finish(&mut self, key: EffectKey, result: &Json) -> Result<Resolved, Error> {
        let (finish, mut backoff) = (self.statements.finish(key, result), Retries::new(5));
        loop {
            let Seen { record, claims, .. } = self.run(Change::Later(&finish)).await?;
            // Another delivery has given the message up meanwhile, perhaps as uncertain.
            if let Some(record) = &record
                && record.state == State::Done
                && claims.iter().any(|claim| !tombstones(claim).is_empty())
            {
                autonomous::run(self.slot.guard().await?, &queries::wake_letter(DB::SYNTAX, record.key)).await?;
            }
            match record {
                Some(record) if record.state == State::Done => return self.done(record).await,
                // A cluster has taken the transaction away.
                Some(record) if record.key == key && !record.is_undone() && backoff.is_left() => backoff.wait().await,
                _ => {
                    let failed = Failed::unknown("it was done, but the ledger did not take its result");
                    return Err(failed.into_error(self.name));
                }
            }
        }
    }

    /// Calls without a record. The provider recognises a repetition, since its keys outlast all redeliveries.
    pub(super) async fn without_ledger(&mut self, call: Invoke<'_, Json>) -> Result<Resolved, Error> {
        if self.slot.is_replay() {
            return Err(Error::Combination(
                "a dead letter cannot be replayed to an effect with `no_ledger`, because the provider may have forgotten its key",
            ));
        }
        let (started, limit) = (Instant::now(), Deadline(Moment::now(), self.provider.timeout));
        let Seen { claims, has_ledger, .. } = self.run(Change::None).await?;
        if !claims.is_empty() {
            return Ok(Resolved::Claimed(claims));
        }
        // An earlier program may have called with the ledger, under another key than the first.
        if has_ledger && (self.run(Change::Look).await?.record.is_some() || self.rival().is_some()) {
            return self.with_ledger(call, None).await;
        }
        self.require_time()?;
        self.slot.release();
        let first @ Sent { key, .. } = self.first_call(0);
        let answer = TimedCall::within(call(first), limit).await;
        telemetry::called(self.message.consumer, self.name, key, &answer, started);
        let result = answer.map_err(|failed| failed.into_error(self.name))?;
        failpoints::stage(Stage::Answered).await;
        Ok(Resolved::Done(key, result, None))
    }
}
