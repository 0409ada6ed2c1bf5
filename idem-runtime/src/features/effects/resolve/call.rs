//! Calls the external system behind an effect, and records the response in `idem_effects`.

use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::backend::statement::Statement;
use crate::error::Error;
use crate::features::effects::effect::{Answer, Failed, Invoke, Json, KeyedRequest, Kind};
use crate::features::effects::key::EffectKey;
use crate::features::effects::queries::run::{Change, Snapshot};
use crate::features::effects::record::{LedgerState, Record};
use crate::features::effects::resolve::deadline::{Deadline, TimedCall};
use crate::features::effects::resolve::{Resolution, Resolver};
use crate::features::effects::{queries, telemetry};
use crate::protocol::autonomous;
use crate::protocol::decide::tombstones;
use crate::protocol::failpoints::{self, Stage};
use crate::util::backoff::Retries;
use crate::util::sqlx_internals::timeout;
use crate::verdict::group::describe;
use crate::verdict::moment::Moment;

impl<DB: Backend> Resolver<'_, '_, DB> {
    /// Calls the provider, while this delivery holds the lease on the effect's row. `requested` is when it asked for
    /// that lease. `repeats_until` is set if this call repeats an earlier request that may still take effect, and says
    /// until when the provider remembers their idempotency key.
    ///
    /// Stores the outcome in the row, and returns the call's result or its failure.
    pub(super) async fn call(
        &mut self,
        call: Invoke<'_, Json>,
        record: Record,
        requested: Moment,
        repeats_until: Option<Deadline>,
    ) -> Result<Resolution, Error> {
        let key = record.key;
        let request = record.request;
        let token = record.token;

        // Choose the state to store if the provider does not act on this request. A first request is then "rejected". A
        // repeated request stays "started", because the earlier one with the same idempotency key may still take
        // effect.
        let unchanged = repeats_until.map_or(LedgerState::Rejected, |_| LedgerState::Started);

        // Do not call if another row of the message may be this same effect under another key, as after a rename.
        // Release the lease, and keep that row from being pruned.
        if let Some((rival, error)) = self.rival() {
            let release = self.statements.release(unchanged, &error.to_string(), Duration::ZERO);
            self.change(Statement::join([release, queries::reopen(rival).into()]))
                .await?;
            return Err(error);
        }
        failpoints::stage(Stage::Started).await;

        // End the call at its timeout, or sooner if the provider may forget the idempotency key before then. A request
        // that arrived after that could take effect a second time.
        let window = repeats_until.or(self.provider.usable().map(|usable| Deadline(requested, usable)));
        let timeout = Deadline(Moment::now(), self.provider.timeout);
        let sooner = window.filter(|window| window.left() < timeout.left());
        let limit = sooner.unwrap_or(timeout);

        // Make the call, and renew the lease while it runs. `failpoints::stage` lets tests inject a crash.
        let started = Instant::now();
        let lease = Deadline(requested, self.provider.lease);
        let call = TimedCall::new(call(KeyedRequest { key, request }), limit, lease);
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

        // The call failed. Choose the row's state by what the failure says about whether the provider acted.
        let state = match failed.kind {
            Kind::Rejected => unchanged,
            Kind::Unknown => LedgerState::Started,
            Kind::Declined => LedgerState::Declined,
            Kind::Indeterminate => LedgerState::Spoiled,
        };

        let cause = describe(&*failed.source);
        // A gateway's quick error does not stop the provider behind it, so an operator has to wait for the whole timeout.
        let is_unanswered = state == LedgerState::Started && self.provider.is_keyed();
        let under_way = if is_unanswered { limit.left() } else { Duration::ZERO };
        let release = self.statements.release(state, &cause, under_way);

        // A call that may have acted cannot be repeated if the provider has stored an error under its key (`Spoiled`),
        // or takes no keys.
        let cannot_repeat = state == LedgerState::Spoiled || state == LedgerState::Started && !self.provider.is_keyed();

        // Store the failure and release the lease. If another worker or a webhook has stored a result meanwhile, return
        // that result instead of the failure.
        if let Some(record) = self.change(&release).await?
            && record.state == LedgerState::Done
        {
            return self.done(record).await;
        }

        // Without a `find` to ask the provider later, only an operator can settle the outcome.
        if cannot_repeat && !self.can_find {
            return Err(self.uncertain(key, &cause));
        }

        if state == LedgerState::Started {
            // Report the outcome as unknown, whatever the provider answered. The state "started" means that this
            // request, or an earlier one with the same idempotency key, may have taken effect.
            return Err(Failed::unknown(failed.source).into_error(self.name));
        }
        Err(failed.into_error(self.name))
    }

    /// Waits for the provider's answer, and renews the lease each time a third of it has passed.
    async fn renewing(&mut self, mut call: TimedCall<'_, Json>, requested: Moment, mut token: i64) -> Answer<Json> {
        let lease = self.provider.lease;
        let renew = self.statements.renew();

        // Count the first third from when the lease was requested, because getting it may have taken long.
        let mut wait = Deadline(requested, lease / 3).left();
        loop {
            // Hold no connection while waiting.
            self.slot.release();
            if let Ok(answer) = timeout(wait, call.answer()).await {
                return answer;
            }
            wait = lease / 3;

            // Renew the lease, and keep polling the call meanwhile.
            let sent = Moment::now();
            match call.beside(self.change(&renew)).await {
                // Another worker took the lease, so end the call now.
                Ok(Some(record)) if !self.statements.holds(&record) => call.set_lease(Deadline(sent, Duration::ZERO)),
                // The row's fencing token has risen, so the renewal took effect.
                Ok(Some(record)) if record.token > token => {
                    token = record.token;
                    call.set_lease(Deadline(sent, lease));
                }
                // The renewal failed or did not take effect, so leave the call's deadline unchanged. The call is
                // dropped when the lease runs out, unless a later renewal succeeds.
                _ => {}
            }
        }
    }

    /// Stores the call's result, and returns whichever result was stored first.
    pub(super) async fn finish(&mut self, key: EffectKey, result: &Json) -> Result<Resolution, Error> {
        let finish = self.statements.finish(key, result);
        let mut backoff = Retries::new(5);

        loop {
            let Snapshot { record, claims, .. } = self.run(Change::Later(&finish)).await?;
            // Another delivery may have dead-lettered the message meanwhile, for example because the call's outcome was
            // unknown. Now that the result is stored, mark that dead letter for replay.
            if let Some(record) = &record
                && record.state == LedgerState::Done
                && claims.iter().any(|claim| !tombstones(claim).is_empty())
            {
                let wake = queries::wake_letter(DB::SYNTAX, self.message.consumer, self.message.identity().key);
                autonomous::run(self.slot.guard().await?, &wake).await?;
            }

            match record {
                Some(record) if record.state == LedgerState::Done => return self.done(record).await,
                // The result is missing although its commit was confirmed, as can happen in a cluster. Write it again.
                Some(record) if record.key == key && !record.is_undone() && backoff.is_left() => backoff.wait().await,
                _ => {
                    // The row is gone, has another key, or was undone by an operator, or the retries are used up.
                    let failed = Failed::unknown("it was done, but the ledger did not take its result");
                    return Err(failed.into_error(self.name));
                }
            }
        }
    }

    /// Calls the provider without writing to `idem_effects` (`no_ledger`). The provider recognises a repeated call,
    /// because it remembers keys for longer than the broker redelivers.
    pub(super) async fn without_ledger(&mut self, call: Invoke<'_, Json>) -> Result<Resolution, Error> {
        if self.slot.is_replay() {
            return Err(Error::Combination(
                "a dead letter cannot be replayed to an effect with `no_ledger`, because the provider may have forgotten its key",
            ));
        }

        // Make no call if the message was already processed.
        let started = Instant::now();
        let limit = Deadline(Moment::now(), self.provider.timeout);
        let Snapshot { claims, has_ledger, .. } = self.run(Change::None).await?;
        if !claims.is_empty() {
            return Ok(Resolution::Claimed(claims));
        }

        // Despite `no_ledger`, keep using `idem_effects` (the ledger) if it has rows for this message. An earlier
        // version of the program wrote them, and may have sent another idempotency key than the one derived below.
        if has_ledger && (self.run(Change::Look).await?.record.is_some() || self.rival().is_some()) {
            return self.with_ledger(call, None).await;
        }

        // Call unless a shutdown could cut the call off, and hold no connection meanwhile. The key is always the first
        // one (generation 0), so every delivery sends the same.
        self.require_time()?;
        self.slot.release();
        let first @ KeyedRequest { key, .. } = self.new_request(0);
        let answer = TimedCall::within(call(first), limit).await;
        telemetry::called(self.message.consumer, self.name, key, &answer, started);
        let result = answer.map_err(|failed| failed.into_error(self.name))?;
        failpoints::stage(Stage::Answered).await;
        Ok(Resolution::Done(key, result, None))
    }
}
