//! The call itself, and what is recorded about its answer.

use std::time::{Duration, Instant};

use crate::database::dialect::Backend;
use crate::effects::answer::{Failed, Kind};
use crate::effects::effect::{Ask, Json, Sent};
use crate::effects::guard::{Deadline, Guarded};
use crate::effects::key::EffectKey;
use crate::effects::record::{Record, State};
use crate::effects::resolve::{Resolved, Resolver};
use crate::effects::statements::run::{Change, Seen};
use crate::effects::{ledger, statements, trace};
use crate::error::Error;
use crate::protocol::aside;
use crate::protocol::backoff::Backoff;
use crate::protocol::decide::tombstones;
use crate::protocol::points::{self, Stage};
use crate::verdict::group::describe;
use crate::verdict::received::Moment;

impl<DB: Backend> Resolver<'_, '_, DB> {
    /// Calls under the lease that was asked for at this moment. `repeats_until` is set if an earlier request with the
    /// same key may still act.
    pub(super) async fn call(
        &mut self,
        call: Ask<'_, Json>,
        record: Record,
        asked: Moment,
        repeats_until: Option<Deadline>,
    ) -> Result<Resolved, Error> {
        let Record {
            key, request, token, ..
        } = record;
        // What a request that does nothing leaves behind: an earlier one may still act.
        let unchanged = if repeats_until.is_some() {
            State::Started
        } else {
            State::Rejected
        };
        if let Some((rival, error)) = self.rival() {
            let release = self.statements.release(unchanged, &error.to_string());
            self.change(&format!("{release}; {}", statements::reopen(rival)))
                .await?;
            return Err(error);
        }
        points::stage(Stage::Started).await;
        let window = repeats_until.or(self.provider.usable().map(|usable| Deadline(asked, usable)));
        let timeout = Deadline(Moment::now(), self.provider.timeout);
        let limit = window
            .filter(|window| window.left() < timeout.left())
            .unwrap_or(timeout);
        let (started, lease) = (Instant::now(), Deadline(asked, self.provider.lease));
        let answer = self
            .renewing(Guarded::new(call(Sent { key, request }), limit, lease), asked, token)
            .await;
        trace::called(self.message.consumer, self.name, key, &answer, started);
        let failed = match answer {
            Ok(result) => {
                points::stage(Stage::Answered).await;
                let resolved = self.finish(key, &result).await?;
                points::stage(Stage::Stored).await;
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

    async fn renewing(&mut self, mut call: Guarded<'_, Json>, asked: Moment, mut token: i64) -> Result<Json, Failed> {
        let (lease, renew) = (self.provider.lease, self.statements.renew());
        // Getting the lease may have used up much of it.
        let mut wait = Deadline(asked, lease / 3).left();
        loop {
            self.line.release();
            if let Ok(answer) = sqlx_core::rt::timeout(wait, call.answer()).await {
                return answer;
            }
            wait = lease / 3;
            let asked = Moment::now();
            match call.beside(self.change(&renew)).await {
                Ok(Some(record)) if !self.statements.holds(&record) => call.set_lease(Deadline(asked, Duration::ZERO)),
                Ok(Some(record)) if record.token > token => {
                    token = record.token;
                    call.set_lease(Deadline(asked, lease));
                }
                // The lease runs out unless a later renewal succeeds.
                _ => {}
            }
        }
    }

    pub(super) async fn finish(&mut self, key: EffectKey, result: &Json) -> Result<Resolved, Error> {
        let (finish, mut backoff) = (self.statements.finish(key, result), Backoff::new(5));
        loop {
            let Seen { record, claims, .. } = self.run(Change::Later(&finish)).await?;
            // Another delivery has given the message up meanwhile, perhaps as uncertain.
            if let Some(record) = &record
                && record.state == State::Done
                && claims.iter().any(|claim| !tombstones(claim).is_empty())
            {
                aside::run(self.line.link().await?, &ledger::wake_letter(record.key)).await?;
            }
            match record {
                Some(record) if record.state == State::Done => return self.done(record).await,
                // A cluster has taken the transaction away.
                Some(record) if record.key == key && !record.is_undone() && backoff.is_left() => backoff.wait().await,
                _ => {
                    return Err(
                        Failed::unknown("it was done, but the ledger did not take its result").into_error(self.name)
                    );
                }
            }
        }
    }

    /// The provider alone recognises a repetition, since it remembers keys for longer than the broker redelivers.
    pub(super) async fn without_ledger(&mut self, call: Ask<'_, Json>) -> Result<Resolved, Error> {
        if self.line.is_replay() {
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
        self.line.release();
        let first @ Sent { key, .. } = self.first_call(0);
        let answer = Guarded::within(call(first), limit).await;
        trace::called(self.message.consumer, self.name, key, &answer, started);
        let result = answer.map_err(|failed| failed.into_error(self.name))?;
        points::stage(Stage::Answered).await;
        Ok(Resolved::Done(key, result))
    }
}
