//! Gets an effect's result: from its row in `idem_effects`, from the user's `find`, which asks whether an earlier call
//! took effect, or by calling the external system.

mod call;
mod changes;
mod deadline;
mod next;
pub(crate) mod request;
mod skip;

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;

use crate::backend::Backend;
use crate::backend::claims::StoredClaim;
use crate::backend::statement::Statement;
use crate::error::Error;
use crate::error::mark::Marked;
use crate::features::dead_letters::queries::read_all;
use crate::features::effects::effect::{Calls, Failed, Find, Found, Invoke, Json, KeyedRequest, Reread};
use crate::features::effects::key::{EffectKey, namespace};
use crate::features::effects::provider::Provider;
use crate::features::effects::queries::Statements;
use crate::features::effects::queries::run::{Change, Snapshot};
use crate::features::effects::read::{Fence, Reads};
use crate::features::effects::record::{LedgerState, OtherRow, Record, digest};
use crate::features::effects::resolve::deadline::{Deadline, TimedCall};
use crate::features::effects::resolve::next::{Next, next, pause};
use crate::features::effects::resolve::request::HttpRequest;
use crate::features::effects::{names, telemetry};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::decide::Decision;
use crate::protocol::driver::begin;
use crate::protocol::failpoints::{self, Stage};
use crate::protocol::request::{MessageRequest, Request};
use crate::protocol::slot::ConnectionSlot;
use crate::protocol::steps::Steps;
use crate::util::backoff::Retries;
use crate::util::erased::erased;
use crate::util::sqlx_internals::timeout;
use crate::verdict::moment::Moment;

/// What a delivery has after it resolved an effect.
pub(crate) enum Resolution {
    /// The call with this key has this result. If there is a [`Fence`], the handler's transaction must run it, to check
    /// that the result is still stored.
    Done(EffectKey, Json, Option<Fence>),
    /// The message has these claims, so nothing was called.
    Claimed(Vec<StoredClaim>),
    /// A trial claim showed that the handler must not run, so nothing was called.
    Decided(Decision),
    /// The effect's `read` skipped the call. The handler's transaction must run the [`Fence`], to check that no other
    /// delivery has started the call since.
    Skipped(Fence),
}

/// Gets the effect's result for this message, and calls the provider only if that cannot act twice.
///
/// `calls` has the effect's settings and the user's functions, and `slot` holds the delivery's connection. `http` is
/// set in an HTTP endpoint. Instead of a result, the [`Resolution`] may say why no call is needed.
pub(crate) fn resolve<'a, 'e: 'a, DB: Backend>(
    slot: &'a mut ConnectionSlot<'_, DB>,
    message: &'a MessageRequest<'a>,
    calls: Calls<'e>,
    read: Option<&'a dyn Reads<DB>>,
    http: Option<HttpRequest>,
) -> BoxFuture<'a, Result<Resolution, Error>> {
    const NO_NAMESPACE: &str =
        "its key needs a namespace; call `idem::effects::set_namespace(\"shop-production\")` at start-up";
    Box::pin(async move {
        // Prepare the SQL. The effect's row also stores what the call was made for: a payload that an operator
        // corrected, or an HTTP client and its request.
        let mut statements = Statements::new(DB::SYNTAX, message, &calls, slot.letter());
        statements.content.correction = correction(slot).await?;
        statements.content.origin = http.as_ref().map_or_default(HttpRequest::origin);
        let name = calls.name;
        let ready = match (namespace(), calls.request) {
            (Some(namespace), Ok(request)) => Ok((namespace, request)),
            (None, _) => Err(Failed::rejected(Marked::outage(NO_NAMESPACE))),
            (_, Err(why)) => Err(Failed::rejected(format!("its request {why}"))),
        };

        let (namespace, request) = match ready {
            Ok(ready) => ready,
            Err(failed) => {
                // The call cannot be prepared. Report that only if the message has no claim yet: a message that was
                // already processed needs no call, and should end as a duplicate.
                let claims = statements.run(slot, Change::None).await?.claims;
                if claims.is_empty() {
                    return Err(failed.into_error(name));
                }
                return Ok(Resolution::Claimed(claims));
            }
        };

        // Note which schema or database is used, to warn if another one would produce the same idempotency keys.
        slot.note_store().await;

        // Wait for a concurrency permit before "started" is recorded. Otherwise a delivery that is cancelled while it
        // waits would leave its effect uncertain.
        let permits = calls.provider.concurrency.map(|most| names::permits(name, most));
        let _permit = match (permits.as_ref().and_then(|permits| permits.try_acquire(1)), &permits) {
            (None, Some(permits)) => {
                // No permit is free. Give the connection back while waiting for one.
                slot.release();
                Some(permits.acquire(1).await)
            }
            (permit, _) => permit,
        };

        let mut resolver = Resolver {
            slot,
            message,
            name,
            namespace,
            provider: calls.provider,
            declared: calls.declared,
            request,
            read,
            reread: calls.reread,
            statements,
            others: Vec::new(),
            can_find: calls.find.is_some(),
            http,
        };

        if calls.has_ledger {
            resolver.with_ledger(calls.call, calls.find).await
        } else {
            resolver.without_ledger(calls.call).await
        }
    })
}

/// Returns the digest of the corrected payload, if this delivery replays a dead letter whose payload was corrected.
async fn correction<DB: Backend>(slot: &mut ConnectionSlot<'_, DB>) -> Result<Option<String>, Error> {
    let Some((id, _)) = slot.letter() else {
        return Ok(None);
    };
    let select = format!(
        "SELECT corrected FROM idem_dead_letters WHERE id = {id} AND (payload IS NULL OR corrected <> payload)"
    );
    let result = failpoints::spared(autonomous::run(slot.outside_transaction().await?, &select)).await?;
    let corrected = read_all(&result, |row| row.optional_bytes(0))?.pop().flatten();
    Ok(corrected.as_deref().map(digest))
}

/// Finds out whether the handler would run, by inserting the message's claim. A fresh claim is rolled back again.
pub(crate) async fn try_claim<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    message: &MessageRequest<'_>,
) -> Result<Decision, Error> {
    let request = Request::Message(message);
    let level = begin(guard, request).await?;
    let mut steps = Steps::on(guard, level);
    let decision = erased(steps.claim(request)).await?;
    if decision.is_fresh() {
        erased(steps.roll_back()).await;
    }
    Ok(decision)
}

/// The state of one delivery while it resolves one effect.
struct Resolver<'a, 'c, DB: Backend> {
    slot: &'a mut ConnectionSlot<'c, DB>,
    message: &'a MessageRequest<'a>,
    name: &'a str,
    namespace: &'a str,
    provider: Provider,
    /// The names of all the handler's effects, if it has the attribute.
    declared: Option<&'a [&'a str]>,
    request: String,
    /// The user's `read`. It runs whenever no earlier call can have acted, and its value replaces `request`.
    read: Option<&'a dyn Reads<DB>>,
    reread: Reread<'a>,
    statements: Statements,
    /// The message's other rows in `idem_effects`, as the last statement read them.
    others: Vec<OtherRow>,
    can_find: bool,
    http: Option<HttpRequest>,
}

impl<DB: Backend> Resolver<'_, '_, DB> {
    /// Records the call as started and makes it. If an earlier delivery started it, decides whether to call again.
    ///
    /// Returns the call's result, or why no call is needed. Fails if another call could act twice.
    async fn with_ledger(&mut self, call: Invoke<'_, Json>, find: Option<Find<'_>>) -> Result<Resolution, Error> {
        let (requested, record) = match self.start().await? {
            Ok(started) => started,
            Err(resolved) => return Ok(resolved),
        };

        // This delivery holds the row's lease, so it has just created the row, and this is the first call.
        if self.statements.holds(&record) {
            return self.call(call, record, requested, None).await;
        }

        // An earlier delivery left the effect's row without a result. If its call may have taken effect, keep the
        // user's `find`, to ask the provider about it. Otherwise there is nothing to look up.
        let find = if record.state.may_have_acted() {
            find
        } else {
            drop(find);
            None
        };

        let found = match find {
            Some(find) => self.find(find, &record).await?,
            None => None,
        };

        if let Some(Found::Done(result)) = &found {
            // The earlier call did take effect, so store its result.
            return self.finish(record.key, result).await;
        } else if found.is_some() {
            failpoints::stage(Stage::NotFound).await;
        }

        // If an earlier delivery skipped the call, it may have processed the message although the effect's row has no
        // result. The statements on `idem_effects` do not see claims in the table that is partitioned by day, so look
        // for such a claim separately.
        if record.is_skipped() && self.message.day.is_some() {
            let decision = failpoints::spared(try_claim(self.slot.guard().await?, self.message)).await?;
            if !decision.is_fresh() {
                return Ok(Resolution::Decided(decision));
            }
        }

        // Decide what is safe. If no earlier request can act any more, the user's `read` builds a new request, or skips
        // the call.
        let next = next(&self.provider, &record, found.as_ref());
        if matches!(next, Next::Afresh | Next::NewKey)
            && let Some(skipped) = self.read_or_skip(Some(&record)).await?
        {
            return Ok(skipped);
        }

        // `afresh` gets the key and request for a call that starts over. The key's `generation` counts its
        // replacements.
        let mut afresh = None;
        let mut repeats_until = None;
        match next {
            // The provider remembers the key for the time `left`. Repeat the stored request, provided that neither a
            // corrected payload nor a changed type has made it wrong.
            Next::Repeat(left) => {
                self.check_payload(&record).await?;
                self.check_request(&record)?;
                repeats_until = Some(Deadline(requested, left));
            }
            Next::Afresh if self.can_keep_key(&record) => {
                let key = record.key;
                let request = record.request.clone();
                afresh = Some((record.generation, KeyedRequest { key, request }));
            }
            Next::Afresh | Next::NewKey => {
                afresh = Some((record.generation + 1, self.new_request(record.generation + 1)));
            }
            Next::Wait(time) => return Err(Error::effect_in_flight(self.name, pause(&record, time))),
            Next::Uncertain => {
                failpoints::stage(Stage::Uncertain).await;
                return Err(self.uncertain(record.key, &record.result.err().unwrap_or_default()));
            }
            Next::TooOld => {
                let effect = self.name.to_owned();
                let key = record.key.to_string();
                return Err(Error::EffectTooOld { effect, key });
            }
        }

        // Do not begin a call that a shutdown could cut off.
        self.require_time()?;

        // Take the lease, and call only if no other worker changed the row first.
        let take = self.statements.take(&record, afresh.as_ref());
        let requested = Moment::now();
        match self.change(&take).await? {
            Some(record) if self.statements.holds(&record) => self.call(call, record, requested, repeats_until).await,
            other => self.overtaken(other).await,
        }
    }

    /// Handles a lost race for the row: returns the other worker's result if it is stored, and otherwise fails with
    /// `InFlight`.
    async fn overtaken(&mut self, record: Option<Record>) -> Result<Resolution, Error> {
        match record {
            Some(record) if record.state == LedgerState::Done => self.done(record).await,
            other => {
                let lease = other.and_then(|record| record.leased_for());
                Err(Error::effect_in_flight(self.name, lease.unwrap_or_default()))
            }
        }
    }

    /// Records the call as started. If another worker holds the row's lease, waits for as long as `in_flight` allows.
    /// The inner `Ok` has a time from just before the statement was sent, and the effect's row. The inner `Err` means
    /// that no call is needed.
    async fn start(&mut self) -> Result<Result<(Moment, Record), Resolution>, Error> {
        // Wait for ten seconds if `in_flight` sets no limit.
        let wait = Request::Message(self.message).in_flight().milliseconds();
        let wait = Duration::from_millis(wait.unwrap_or(10_000).unsigned_abs().into());
        let deadline = Deadline(Moment::now(), wait);

        // An effect with a `read` has no request until that has run.
        let mut has_request = self.read.is_none();
        let mut backoff = Retries::new(u32::MAX);

        // `require_time` fails if a shutdown could cut the call off. In an HTTP endpoint, `reserve` binds the request's
        // idempotency key to its content.
        self.require_time()?;
        self.reserve().await?;

        loop {
            self.require_time()?;

            // Insert the row. Without a request, only update the age of a row that exists.
            let start = if has_request {
                self.statements.start(&self.new_request(0))
            } else {
                self.statements.touch()
            };

            let requested = Moment::now();
            let Snapshot { record, claims, .. } = self.run(Change::First(&start)).await?;
            if !claims.is_empty() {
                // The message was already processed or dead-lettered.
                return Ok(Err(Resolution::Claimed(claims)));
            }

            // Fail if the row was written for another HTTP client, or if its call may have acted for a message with
            // another fingerprint.
            if let Some(record) = &record {
                self.check_client(record)?;
                self.statements.compare(record)?;
            }

            // Return unless another worker is busy with the call. `lease` is how long it may still be.
            let lease = match record {
                Some(record) if record.state == LedgerState::Done => return self.done(record).await.map(Err),
                Some(record) => match self.wait_for_other(&record) {
                    Some(lease) => lease,
                    None => return Ok(Ok((requested, record))),
                },
                // No call was ever made, so run `read`. It either skips the call or supplies the request.
                None if !has_request => {
                    if let Some(skipped) = self.read_or_skip(None).await? {
                        return Ok(Err(skipped));
                    }
                    has_request = true;
                    continue;
                }
                // The row is missing because another node of a cluster inserted it first, and it is not visible on this
                // node yet. No lease is known, so just try again.
                None => Duration::ZERO,
            };

            if deadline.left().is_zero() {
                return Err(Error::effect_in_flight(self.name, lease));
            }

            // Give the connection back while waiting.
            self.slot.release();
            timeout(deadline.left(), backoff.wait()).await.ok();
            self.reserve().await?;
        }
    }

    /// Returns how long another worker may still be busy with this effect's call, or `None` if this delivery need not
    /// wait.
    fn wait_for_other(&self, record: &Record) -> Option<Duration> {
        if self.statements.holds(record) {
            return None;
        }
        let lease = record.leased_for();
        lease.or_else(|| self.http.as_ref()?.wait_for_answer(record))
    }

    /// In an HTTP endpoint, binds the request's idempotency key to its content. Does nothing elsewhere.
    async fn reserve(&mut self) -> Result<(), Error> {
        match &self.http {
            Some(http) => http.reserve(self.slot, self.name).await,
            None => Ok(()),
        }
    }

    /// In an HTTP endpoint, fails if the stored call may have acted for another client.
    fn check_client(&self, record: &Record) -> Result<(), Error> {
        match &self.http {
            Some(http) => http.check_client(self.slot, record),
            None => Ok(()),
        }
    }

    /// Asks the provider, through the user's `find`, whether the call with the row's idempotency key took effect.
    /// Returns `None` if `find` fails but the call can safely be repeated anyway.
    async fn find(&mut self, find: Find<'_>, record: &Record) -> Result<Option<Found<Json>>, Error> {
        // Give the connection back while the provider is asked. `find` only needs the key, so the request is empty.
        self.slot.release();
        let started = Instant::now();
        let limit = Deadline(Moment::now(), self.provider.timeout);
        let key = record.key;
        let request = String::new();
        let found = TimedCall::within(find(KeyedRequest { key, request }), limit).await;
        telemetry::found(self.message.consumer, self.name, key, &found, started);

        // Take a connection again: if the delivery ends here, `attempts` needs one to record the outcome.
        self.slot.guard().await.ok();
        match found {
            Ok(found) => Ok(Some(found)),
            // Ignore the failure of `find`: repeating the request under the same key is safe whatever the answer.
            Err(_) if matches!(next::<()>(&self.provider, record, None), Next::Repeat(_)) => Ok(None),
            Err(failed) => Err(match next(&self.provider, record, Some(&Found::<()>::NotSeen)) {
                // `find` failed, but even the answer "not seen" would not allow another call yet. So report a wait
                // instead of the failure, which costs the message no attempt.
                Next::Wait(time) => Error::effect_in_flight(self.name, pause(record, time)),
                _ => Failed::unknown(failed.source).into_error(self.name),
            }),
        }
    }

    /// Fails if the consumer is shutting down and has less time left than a call may take. This check precedes each
    /// statement that records a call as started, because a call that is cut off has an unknown outcome.
    fn require_time(&self) -> Result<(), Error> {
        match self.slot.time_left() {
            Some(left) if left < self.provider.timeout => Err(Error::effect_put_off(self.name)),
            _ => Ok(()),
        }
    }

    /// Commits a statement, and returns the effect's row as it is afterwards.
    async fn change(&mut self, change: impl Into<Statement>) -> Result<Option<Record>, Error> {
        Ok(self.run(Change::Later(&change.into())).await?.record)
    }

    async fn run(&mut self, change: Change<'_>) -> Result<Snapshot, Error> {
        let mut seen = self.statements.run(self.slot, change).await?;
        self.others = std::mem::take(&mut seen.others);
        Ok(seen)
    }

    /// Returns the current request with its idempotency key. `generation` counts how often the effect has needed a new
    /// key.
    fn new_request(&self, generation: i64) -> KeyedRequest {
        let tenant = self.slot.route.tenant.as_ref();
        let identity = self.message.identity();
        let key = EffectKey::derive(self.namespace, tenant, identity, self.name, generation);
        let request = self.request.clone();
        KeyedRequest { key, request }
    }
}
