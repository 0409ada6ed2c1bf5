//! Runs a delivery's effects, its calls to other systems, before its transaction begins.

pub use core::assert;
use std::marker::PhantomData;
use std::time::Duration;

pub use crate::features::effects::effect::Effect;
pub use crate::features::effects::provider::Provider;
pub use crate::protocol::source::EffectSource;

use crate::backend::Backend;
use crate::backend::compiled::entry;
use crate::backend::tables::EFFECTS;
use crate::delivery::builder::Delivery;
use crate::delivery::outcome::Outcome;
use crate::error::Error;
use crate::expansion::ended::{Ended, Failed};
use crate::expansion::run::Runs;
use crate::features::attempts::attempt::Attempt;
use crate::features::effects::effect::{Calls, Json, unfit};
use crate::features::effects::key::EffectKey;
use crate::features::effects::names;
use crate::features::effects::read::{Fence, Reads};
use crate::features::effects::resolve::request::HttpRequest;
use crate::features::effects::resolve::{Resolution, resolve, try_claim};
use crate::message::consumer;
use crate::message::replay::{Codec, Replay};
use crate::protocol::decide::{Decision, Earlier, earlier_value};
use crate::protocol::driver::{Begin, SourceAnswer};
use crate::protocol::failpoints;
use crate::protocol::placeholders;
use crate::protocol::request::{MessageRequest, Request};
use crate::protocol::slot::ConnectionSlot;
use crate::protocol::source::Source;
use crate::registry::handlers;
use futures_util::future::BoxFuture;

impl Delivery<'_> {
    /// Gets the result of an effect, calling its provider unless the ledger has one. Run a message's effects first, and
    /// then its transaction. Returns `None`, and calls nothing, if the message is already done.
    ///
    /// ```no_run
    /// # extern crate idem_runtime as idem;
    /// # async fn send_mail(to: &str) -> std::io::Result<u64> { Ok(1) }
    /// # #[cfg(feature = "sqlite")]
    /// # async fn example(pool: &sqlx::SqlitePool, id: &str, address: String) -> sqlx::Result<()> {
    /// use idem::effects::{Effect, Provider};
    ///
    /// let delivery = idem::Delivery::of("welcome", id);
    /// let mail = Effect::new("mail", Provider::once(), &address, |call| async move { send_mail(&call.request).await });
    /// if let Some(mail_id) = delivery.effect(pool, mail).await? {
    ///     let _ = delivery.once(pool, async |tx: &mut sqlx::SqliteConnection| {
    ///         sqlx::query("INSERT INTO mails VALUES (?)").bind(mail_id.to_string()).execute(tx).await
    ///     }).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Create the tables with [`DeadLetters::migrate`](crate::DeadLetters::migrate). A failure here is not counted as
    /// an attempt; [`put`](crate::DeadLetters::put) a message whose verdict is a dead letter.
    ///
    /// # Errors
    ///
    /// Those of [`claim`](Self::claim), and [`Error::EffectFailed`], [`Error::EffectUncertain`],
    /// [`Error::EffectTooOld`], [`Error::EffectResult`]. [`Error::Combination`] with a version, on a connection in a
    /// transaction, and for an invalid name or provider.
    pub async fn effect<'c, S, DB, T>(&self, source: S, effect: Effect<'_, T>) -> Result<Option<T>, Error>
    where
        S: EffectSource<'c, Database = DB>,
        DB: Backend,
    {
        // Remember that this effect runs without `#[idempotent]`. A handler with the attribute may process the message
        // next and find the effect's row. It would otherwise take that row for one of its own effects under an old
        // name, and fail.
        if let Ok(message) = self.request()
            && handlers().any(|handler| handler.consumer == message.consumer)
        {
            names::note(message.consumer, effect.calls.name);
        }
        let mut runs = Runs::of::<DB::Connection>();
        match runs
            .effect::<_, _, (), _>(Some(source), self, Error::from, None, effect)
            .await
        {
            Ok(value) => Ok(Some(value)),
            Err(ended) => ended.outcome().map(|_| None),
        }
    }
}

impl<'c, DB: Backend> Runs<'c, DB> {
    /// Gets an effect's value. The first effect takes the source.
    /// `Err` is the result of a delivery that ends here.
    pub async fn effect<S: Source<'c, Database = DB>, V, T, E>(
        &mut self,
        source: Option<S>,
        delivery: &Delivery<'_>,
        failed: Failed<E>,
        codec: Option<Codec<T>>,
        effect: Effect<'_, V>,
    ) -> Result<V, Ended<T, E>> {
        let value = self.read_effect(source, delivery, failed, codec, effect, None).await?;
        value.ok_or_else(|| Ended::new(failed).with(Err(Error::Combination("only `read` can skip an effect"))))
    }

    /// Gets an effect's result, and calls its provider if necessary. Returns `None` if `read`, the user's function that
    /// builds the request, has skipped the call.
    ///
    /// `Err` is the final result of a delivery whose body must not run: it failed, or the message is a duplicate.
    /// `failed` converts an error to the handler's type, and `codec` decodes a duplicate's stored value.
    pub async fn read_effect<S: Source<'c, Database = DB>, V, T, E>(
        &mut self,
        source: Option<S>,
        delivery: &Delivery<'_>,
        failed: Failed<E>,
        codec: Option<Codec<T>>,
        Effect { calls, decode, .. }: Effect<'_, V>,
        read: Option<Box<dyn Reads<DB> + '_>>,
    ) -> Result<Option<V>, Ended<T, E>> {
        let message = delivery
            .request()
            .map_err(|error| Ended::new(failed).with(Err(error)))?;
        let request = Request::Message(message);
        let name = calls.name;

        // Only the delivery's first effect gets the source. Keep its pool, to connect again after a call.
        let is_first = source.is_some();
        if let Some(source) = &source {
            self.driver.slot.pool = source.shared_pool().cloned();
        }

        // The source's cache may already know the message.
        let taken = self.take(source, request, Begin::Pipelined);
        let read = read.as_deref();
        let result = connect_and_resolve(self, taken, message, calls, read, is_first, PhantomData).await;

        let result = match result {
            Ok(EffectOutcome::Decided(decision)) => {
                let checked = placeholders::check(request, Ok(decision));
                self.check_sharing().and(checked).map(EffectOutcome::Decided)
            }
            other => other,
        };

        // A fence is a check that the handler's transaction runs later, to confirm that a skip or a result still holds.
        let error = match result {
            Ok(EffectOutcome::Skipped(fence)) => {
                self.fences.push(fence);
                return Ok(None);
            }
            Ok(EffectOutcome::Done(key, json, fence)) => match json.and_then(|json| decode(&json).map_err(unfit)) {
                Ok(value) => {
                    self.fences.extend(fence);
                    if let Some(received) = &self.driver.slot.received {
                        received.trail().has_done_effect = true;
                    }
                    return Ok(Some(value));
                }
                Err(reason) => Error::EffectResult {
                    effect: name.to_owned(),
                    key: key.to_string(),
                    reason,
                },
            },
            // The message is a duplicate or stale, so the delivery ends here.
            Ok(EffectOutcome::Decided(decision)) => {
                if let Some(received) = &self.driver.slot.received {
                    received.note_duplicate(&decision);
                }
                return Err(Ended::new(failed).with(Outcome::from_decision(&decision, codec, self.trace(request))));
            }
            Err(error) => error,
        };

        // The effect's own failure can cost an attempt, although the body has not run.
        if let Some(attempt) = &mut self.attempt {
            attempt.has_failed_effect = error.is_of_effect();
        }
        self.trace(request).failed(&error);
        Err(Ended::new(failed).with(Err(error)))
    }
}

enum EffectOutcome {
    Done(EffectKey, Json, Option<Fence>),
    Skipped(Fence),
    /// The message is a duplicate or stale, so it needs no result of the effect.
    Decided(Decision),
}

entry! {
    /// Connects, and resolves one effect. With `attempts`, connecting records that the delivery starts.
    fn connect_and_resolve<'a, 'c, 'e, DB: Backend>(
        runs: &'a mut Runs<'c, DB>,
        taken: SourceAnswer<'c, 'c, DB>,
        message: &'a MessageRequest<'a>,
        calls: Calls<'e>,
        read: Option<&'a (dyn Reads<DB> + 'a)>,
        is_first: bool,
        _outlives: PhantomData<&'a &'e ()>,
    ) -> BoxFuture<'a, Result<EffectOutcome, Error>> {
        Box::pin(async move {
            let taken = Attempt::counted(runs.attempt.as_deref_mut(), taken, Request::Message(message));
            match runs.driver.connect(taken).await? {
                Some(decision) => Ok(EffectOutcome::Decided(decision)),
                None => result(&mut runs.driver.slot, message, calls, read, is_first).await,
            }
        })
    }
}

/// Resolves one effect: returns its result, the fact that it was skipped, or the decision that the handler must not
/// run. `is_first` says whether this is the delivery's first effect.
async fn result<DB: Backend>(
    slot: &mut ConnectionSlot<'_, DB>,
    message: &MessageRequest<'_>,
    calls: Calls<'_>,
    read: Option<&(dyn Reads<DB> + '_)>,
    is_first: bool,
) -> Result<EffectOutcome, Error> {
    // Reject settings that cannot work together, and tell the testing kit which table is used.
    check(message, &calls).map_err(Error::Combination)?;
    failpoints::uses(EFFECTS.name, Request::Message(message));
    let http = if calls.has_ledger {
        HttpRequest::find(slot, message)
    } else {
        None
    };
    let is_request = http.is_some();
    let name = calls.name;

    // Before the first external call, insert the message's claim and roll it back, to check that the handler would
    // run. Only a real claim reveals that the partition for the message's day has expired, or that another worker
    // took over the dead letter being replayed.
    if is_first && (message.day.is_some() || slot.is_replay()) {
        let decision = failpoints::spared(try_claim(slot.outside_transaction().await?, message)).await?;
        if !decision.is_fresh() {
            return Ok(EffectOutcome::Decided(decision));
        }
    }

    // Get the result. Only `Claimed` needs more work: the message already has claims, so nothing was called.
    let claims = match resolve(slot, message, calls, read, http).await? {
        Resolution::Done(key, json, fence) => return Ok(EffectOutcome::Done(key, json, fence)),
        Resolution::Skipped(fence) => return Ok(EffectOutcome::Skipped(fence)),
        Resolution::Decided(decision) => return Ok(EffectOutcome::Decided(decision)),
        Resolution::Claimed(claims) => claims,
    };

    // If the message's own key is among them, it is an ordinary duplicate, and gets the stored value.
    let has_own = message
        .key
        .as_ref()
        .is_none_or(|own| claims.iter().any(|claim| claim.key == own.as_str()));
    if has_own && !slot.is_replay() {
        let value = earlier_value(message, claims)?;
        return Ok(EffectOutcome::Decided(Decision::Duplicate(Earlier {
            value,
            ..Earlier::default()
        })));
    }

    // The message is a duplicate, but run the claim anyway, because there is something to commit: this message's
    // own key, if another message with the same business key did the work, or the progress of a dead letter's
    // replay.
    match try_claim(slot.guard().await?, message).await? {
        // The claim that was just seen is gone again: an earlier HTTP request was refused, and freed the business
        // key. Make the client retry.
        Decision::Fresh if is_request => Err(Error::effect_in_flight(name, Duration::ZERO)),
        Decision::Fresh => Err(Error::transaction_lost()),
        decision => Ok(EffectOutcome::Decided(decision)),
    }
}

fn check(message: &MessageRequest<'_>, calls: &Calls<'_>) -> Result<(), &'static str> {
    if message.version.is_some() {
        Err("a version may turn out to be stale after its effect was called; make the version part of the key instead")
    } else if consumer::check(calls.name).is_err() {
        Err("an effect's name has 1 to 255 bytes, without whitespace or control characters")
    } else if !calls.provider.leaves_time() {
        Err(
            "the provider leaves no time for a call; its timeout, its lease, and its window less the margin must not be zero",
        )
    } else {
        Ok(())
    }
}

/// An effect's request or result.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be stored for the message's next delivery",
    label = "an effect's request and result must be `Serialize` and `DeserializeOwned`",
    note = "derive both: `#[derive(serde::Serialize, serde::Deserialize)]`; for a `&str` or a slice, add `.to_owned()`"
)]
pub trait Storable: Sized {
    fn codec() -> Codec<Self>;
}

#[diagnostic::do_not_recommend]
impl<T: Replay> Storable for T {
    fn codec() -> Codec<Self> {
        Codec::new()
    }
}

/// Requires that an effect's request can be stored.
pub fn request<R: Storable>(request: &R) -> (Codec<R>, &R) {
    (R::codec(), request)
}

/// Lets a request be a value or a reference to one. For a reference, the inherent `value` wins over [`Plain`]'s.
pub struct Lent<'a, R>(pub &'a R);

impl<'a, R> Lent<'a, &R> {
    pub fn value(self) -> &'a R {
        self.0
    }
}

pub trait Plain<'a, R> {
    fn value(self) -> &'a R;
}

impl<'a, R> Plain<'a, R> for Lent<'a, R> {
    fn value(self) -> &'a R {
        self.0
    }
}
