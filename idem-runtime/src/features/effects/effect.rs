//! An effect as its user declares it, and what its `call` and `find` can answer.

use std::error::Error as StdError;
use std::fmt;

use futures_util::future::BoxFuture;

use crate::error::Error;
use crate::error::mark::Marked;
use crate::error::transient::is_transient_in_effect;
use crate::features::effects::key::EffectKey;
use crate::features::effects::provider::Provider;
use crate::message::replay::{Codec, Replay};
use crate::message::value::{InvalidValue, MAX_VALUE_BYTES};

/// A call to another system that must act once for each message: `#[effect]` without the attribute. Run it with
/// [`Delivery::effect`](crate::Delivery::effect).
///
/// # What is stored
///
/// The request and the result are each stored as JSON of at most 64 KiB, and operators can read them. So keep
/// secrets out of them, and give those to the call as parameters. A field under `#[serde(skip)]` is not stored. Under
/// the attribute, `call` gets its present value, unless the rest of the request has changed since the first call: the
/// stored copy has that field's default.
///
/// A fresh effect costs two writes, each with its commit, and a duplicate costs one in all. A write sends its data ahead,
/// to keep it out of logs, and so takes two round trips on MySQL, and three on PostgreSQL (four without prepared
/// statements). A pool adds two pings, because it takes the connection back for the call. A handler with `time`, and the
/// replay of a dead letter, first try their claim and roll it back. On MySQL, "started" is written under READ COMMITTED, so
/// it takes no gap locks and does not wait for a running body.
///
/// # Reading first
///
/// Under the attribute, `read` can take the place of `request`. It is a future that returns `Result<Option<R>, E>`,
/// where `None` skips the call. The parameter is then an `Option` of the call's value. In `read`, the name of the
/// handler's transaction is a `&mut` connection in a read-only transaction, which ends before the call. An attempt to
/// write is a permanent error, and other errors count as [rejections](Failed::rejected).
///
/// | The ledger says | A delivery |
/// |---|---|
/// | nothing, or that an earlier delivery skipped and then failed | reads |
/// | that a call may have acted | does not read: it asks `find`, repeats the stored request, or is uncertain |
/// | that a call has acted | does not read: the body gets `Some` of the stored result |
/// | that no call has acted: after a rejection, a decline, `Found::Never`, the settle time, or settling as not done or undone | reads again; a different request gets a new key |
///
/// The body gets `None` only if no call has acted, and none can start before it commits. If another delivery of the
/// message starts a call first, the one that skipped fails with `Error::InFlight`. A skip stays in the ledger, with the
/// error "it was skipped".
///
/// **The data can still change between `read` and the call**, and a repeated call sends what was read before the first.
/// If that matters, check again in the body, and make up for it there. `call` gets the request as it is read back from
/// its JSON. `read` does not combine with `no_ledger`, and [`Delivery::effect`](crate::Delivery::effect) has none.
///
/// # If a deploy changes an effect
///
/// A call is *open* from "started" until its message is processed, unless it was rejected, declined or undone. A
/// *refused* delivery calls nothing and fails with `Error::EffectUncertain`, whose text has the remedy. With
/// `attempts`, the message becomes a dead letter, which you replay afterwards.
///
/// | A deploy changes | What happens to an open call |
/// |---|---|
/// | `keyed` to `once()`, or back | It is not repeated on the strength of its key, so it is uncertain unless `find` decides. |
/// | The window or `margin` | The shortest that any of its deliveries has declared counts. |
/// | `timeout`, `lease`, `concurrency` | A lease keeps its end. New values apply from the next call. |
/// | `settles_within` | The new value applies, because it describes the provider. |
/// | `find` is added or removed | `NotSeen` counts only if every request under the key was sent with a `find`. Otherwise the call ends too old or uncertain: settle it. |
/// | The value of `request`, such as a timestamp in it | The stored request is repeated. After a rejection, the new one is sent under a new key. |
/// | The type of `request`; adding or removing it | The stored request is repeated if the new type keeps all its values. Otherwise refused: let the type accept the earlier form, or settle the call. |
/// | `read` is added or removed | The stored request is repeated, as above. |
/// | The result's type | A stored result that cannot be read is an error, and nothing is called. Fix the type, or use `settle --done JSON --replace`. |
/// | `name`, or the parameter's name | Refused. Give the effect its old `name`. |
/// | An effect is added, or the order changes | Each effect keeps its own row and key. |
/// | An effect is removed | Its result is ignored, and `doctor` reports it. It looks like a rename, so the message's other effects are refused if they still have to call: settle the old call as not done or undone. |
/// | `no_ledger` is added | A message that has a row goes on with the ledger. |
/// | The namespace or the tenant | The stored key is used. |
/// | `business_key` is added | Refused. Finish the message without it, or settle the old call as not done or undone. |
/// | The consumer or a key, for a dead letter | The replay is refused, because the handler claims another message. |
///
/// The ledger cannot notice every change. After one of the following, a message that is under way **can be charged
/// twice**. Make such a change only while no consumer runs and no call is open. With `no_ledger`, wait until the queue
/// is drained.
///
/// - Changing the consumer or the key, and changing or removing `business_key`.
/// - Sending the call to another provider or account, or giving an effect the name of another.
/// - Changing what `find` searches for, so that it misses earlier requests.
/// - Renaming an effect that runs through `Delivery::effect`, which does not know the message's other effects.
/// - Removing `no_ledger`, or changing the name, the namespace or the tenant while it is set.
///
/// # Without the ledger
///
/// With `no_ledger`, the attribute checks that the provider remembers keys for longer than the handler's `redelivery`,
/// and relies on the key alone. One read, or two if the database has a ledger, replaces the two commits. Each
/// redelivery then calls again until the body commits. Nothing records stranded effects, stores the request, or gives a
/// declined call a new key, and the namespace must never change. `no_ledger` does not combine with `attempts`,
/// `business_key` or `find`.
#[must_use = "an effect does nothing until a delivery runs it"]
pub struct Effect<'a, T> {
    pub(crate) calls: Calls<'a>,
    encode: fn(&T) -> Result<String, InvalidValue>,
    pub(crate) decode: fn(&str) -> Result<T, InvalidValue>,
}

/// An [`Effect`] with its types erased: requests and results are JSON.
pub(crate) struct Calls<'a> {
    pub(crate) name: &'a str,
    pub(crate) provider: Provider,
    pub(crate) has_ledger: bool,
    /// The names of all the handler's effects. Known only if the handler uses `#[idempotent]`.
    pub(crate) declared: Option<&'a [&'a str]>,
    pub(crate) request: Json,
    pub(crate) reread: Reread<'a>,
    pub(crate) call: Invoke<'a, Json>,
    pub(crate) find: Option<Find<'a>>,
}

/// A value as JSON, or why it cannot be stored.
pub(crate) type Json = Result<String, String>;

/// The request of an effect that declares none, or whose `read` has returned none.
pub(crate) const NO_REQUEST: &str = "null";

/// Deserializes a stored request as the request's current type, and serializes it again.
pub(crate) type Reread<'a> = Box<dyn Fn(&str) -> Json + Send + Sync + 'a>;

/// The user's `call` or `find`. None of the user's code runs until the future is polled.
pub(crate) type Invoke<'a, T> = Box<dyn FnOnce(KeyedRequest) -> BoxFuture<'a, Answer<T>> + Send + 'a>;

/// The user's `find`, which returns its result as JSON.
pub(crate) type Find<'a> = Invoke<'a, Found<Json>>;

/// What a `call` or a `find` has answered.
pub(crate) type Answer<T> = Result<T, Failed>;

/// An idempotency key, and the request to send under it as JSON.
pub(crate) struct KeyedRequest {
    pub(crate) key: EffectKey,
    pub(crate) request: String,
}

/// What to send to the provider.
#[derive(Debug)]
#[non_exhaustive]
pub struct Call<R> {
    /// The idempotency key.
    pub key: EffectKey,
    /// The request, read back from its JSON, so every call with this key gets the same. A field under `#[serde(skip)]`
    /// has its default: see [`request_or`](Self::request_or).
    pub request: R,
    /// Whether the stored request has the same JSON as the request that this delivery built.
    is_present: bool,
}

impl<R> Call<R> {
    fn new(key: EffectKey, request: R, is_present: bool) -> Self {
        Self {
            key,
            request,
            is_present,
        }
    }

    /// Returns `present`, the value that this delivery gave to [`Effect::new`], if its JSON equals the stored request.
    /// Otherwise returns the stored [`request`](Self::request). So fields under `#[serde(skip)]` keep their values,
    /// unless a repetition has to send an earlier request.
    pub fn request_or<'a>(&'a self, present: &'a R) -> &'a R {
        if self.is_present { present } else { &self.request }
    }
}

impl<'a, T: 'a> Effect<'a, T> {
    /// An effect with this name, which is as permanent as a consumer's and follows the same rules. The request and the
    /// result are stored as JSON, like a [`Replay`] value.
    pub fn new<R, F, Fut, E>(name: &'a str, provider: Provider, request: &R, call: F) -> Self
    where
        T: Replay,
        R: Replay + Send + 'a,
        F: FnOnce(Call<R>) -> Fut + Send + 'a,
        Fut: Future<Output = Result<T, E>> + Send + 'a,
        E: Into<Failed>,
    {
        Self::with_codecs(name, provider, Codec::new(), (Codec::new(), Some(request)), call)
    }

    /// Like [`new`](Self::new), for the attribute, which reports unsuitable types by itself. With `read`, there is no
    /// request yet.
    #[doc(hidden)]
    pub fn with_codecs<R, F, Fut, E>(
        name: &'a str,
        provider: Provider,
        Codec { encode, decode }: Codec<T>,
        (codec, request): (Codec<R>, Option<&R>),
        call: F,
    ) -> Self
    where
        R: Send + 'a,
        F: FnOnce(Call<R>) -> Fut + Send + 'a,
        Fut: Future<Output = Result<T, E>> + Send + 'a,
        E: Into<Failed>,
    {
        // Encode the request as JSON, the form in which it is stored. `unfit` describes why a value cannot be
        // converted.
        let request = match request {
            Some(request) => (codec.encode)(request).map_err(unfit),
            None => Ok(NO_REQUEST.to_owned()),
        };

        // Decodes a stored request and encodes it again, which shows whether its type has changed and loses values.
        let reread: Reread<'a> = Box::new(move |stored| {
            let decoded = (codec.decode)(stored).map_err(unfit)?;
            (codec.encode)(&decoded).map_err(unfit)
        });

        // Wrap the user's `call` so that it takes and returns JSON. It gets the stored request, which an earlier
        // delivery may have written, and is told whether that equals the present one.
        let present = request.clone();
        let call: Invoke<'a, Json> = Box::new(move |KeyedRequest { key, request }| {
            Box::pin(async move {
                let is_present = present.is_ok_and(|present| present == request);
                let request = (codec.decode)(&request).map_err(unfit);
                let request = request.map_err(|why| Failed::rejected(format!("its stored request {why}")))?;
                let value = call(Call::new(key, request, is_present)).await.map_err(Into::into)?;
                // The call has succeeded even if its value cannot be encoded, so that error goes inside the `Ok`.
                Ok(encode(&value).map_err(unfit))
            })
        });
        Self {
            calls: Calls {
                name,
                provider,
                has_ledger: true,
                declared: None,
                request,
                reread,
                call,
                find: None,
            },
            encode,
            decode,
        }
    }

    /// Asks the provider about a call whose outcome is unknown, before anything is sent again. It must not cause the
    /// effect. Any error means that the provider could not say, and only a repetition under the same key is then sent.
    pub fn find<F, Fut, E>(mut self, find: F) -> Self
    where
        F: FnOnce(Call<()>) -> Fut + Send + 'a,
        Fut: Future<Output = Result<Found<T>, E>> + Send + 'a,
        E: Into<Failed>,
    {
        let encode = self.encode;
        self.calls.find = Some(Box::new(move |KeyedRequest { key, .. }| {
            Box::pin(async move {
                Ok(match find(Call::new(key, (), true)).await.map_err(Into::into)? {
                    Found::Done(value) => Found::Done(encode(&value).map_err(unfit)),
                    Found::Never => Found::Never,
                    Found::NotSeen => Found::NotSeen,
                })
            })
        }));
        self
    }

    /// Names all effects of the handler, which only the attribute knows.
    #[doc(hidden)]
    pub fn among(mut self, names: &'a [&'a str]) -> Self {
        self.calls.declared = Some(names);
        self
    }

    /// Sets `no_ledger`, which only the attribute can prove safe.
    #[doc(hidden)]
    pub fn without_ledger(mut self) -> Self {
        self.calls.has_ledger = false;
        self
    }
}

impl<T> fmt::Debug for Effect<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Calls { name, provider, .. } = &self.calls;
        f.debug_struct("Effect")
            .field("name", name)
            .field("provider", provider)
            .finish_non_exhaustive()
    }
}

/// Says why a value cannot be stored or read, in words that follow a subject such as "its request".
pub(crate) fn unfit(invalid: InvalidValue) -> String {
    match invalid {
        InvalidValue::Encode { reason } => format!("cannot be serialized ({reason})"),
        InvalidValue::TooLong { bytes } => format!("has {bytes} bytes as JSON, over the limit of {MAX_VALUE_BYTES}"),
        InvalidValue::Altered { type_name } => format!("would come back from JSON as a different `{type_name}`"),
        InvalidValue::Unreadable { type_name, reason } | InvalidValue::Decode { type_name, reason } => {
            format!("cannot be read as `{type_name}` ({reason})")
        }
    }
}

type Source = Box<dyn StdError + Send + Sync>;

/// A call that returned no value. Any error converts into it with `?`, and then means that the outcome is **unknown**,
/// which is always safe. Say more only if you are certain.
///
/// An unknown outcome is transient. A rejection is permanent unless its error is
/// [transient](crate::is_transient()), as in `Failed::rejected(Marked::outage("429"))`.
#[derive(Debug)]
pub struct Failed {
    pub(crate) kind: Kind,
    pub(crate) source: Source,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Unknown,
    Rejected,
    Declined,
    Indeterminate,
}

impl Failed {
    fn new(kind: Kind, error: impl Into<Source>) -> Self {
        let source = error.into();
        Self { kind, source }
    }

    /// The provider may have acted, or may still: a timeout, a broken connection, most 5xx.
    pub fn unknown(error: impl Into<Source>) -> Self {
        Self::new(Kind::Unknown, error)
    }

    /// This call certainly did nothing: a failed validation, 401, 429, or no connection at all. The next call has the
    /// same key, unless its request has changed and no earlier call can act any more.
    ///
    /// If your client retries by itself, an earlier try may have acted, so the outcome is unknown.
    pub fn rejected(error: impl Into<Source>) -> Self {
        Self::new(Kind::Rejected, error)
    }

    /// The provider refused, and **has stored the refusal under the key**, so no request with that key can act any
    /// more: a declined card. The next call has a new key. A decline always counts as an attempt.
    pub fn declined(error: impl Into<Source>) -> Self {
        Self::new(Kind::Declined, error)
    }

    /// The provider has stored an error under the key without saying whether it acted, as Stripe does with a 500. Calling
    /// again is useless; only `find`, a webhook or an operator can tell.
    pub fn indeterminate(error: impl Into<Source>) -> Self {
        Self::new(Kind::Indeterminate, error)
    }

    /// Converts the failure into the delivery's error. An unknown outcome always becomes transient.
    pub(crate) fn into_error(self, effect: &str) -> Error {
        let is_unknown = matches!(self.kind, Kind::Unknown | Kind::Indeterminate);
        let source = if is_unknown && !is_transient_in_effect(&*self.source) {
            Marked::transient(self.source).into()
        } else {
            self.source
        };
        Error::EffectFailed {
            effect: effect.to_owned(),
            is_unknown,
            is_declined: self.kind == Kind::Declined,
            source,
        }
    }
}

impl<E: Into<Source>> From<E> for Failed {
    fn from(error: E) -> Self {
        Self::unknown(error)
    }
}

/// What a provider knows about the calls with one key.
///
/// After `NotSeen`, a keyed provider is called again with the same key while its window lasts. Past the window, it is
/// called with a new key once nothing has been sent for `settles_within`, or else for three hours. A `once()` provider
/// is only called again if it declares `settles_within`, and that much time has passed. `NotSeen` only counts if every
/// earlier request was sent with a `find`, since an older request may lack what you search for. `Never` is believed
/// about any request.
///
/// While that time runs, the message is redelivered to ask `find` again: after five seconds, and then at doubling
/// intervals, about 13 times in three hours. These deliveries call nothing and are no attempts, even if `find` fails. A
/// broker counts them all the same, so set its own limit on deliveries higher than that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found<T> {
    /// The provider has acted, with this result.
    Done(T),
    /// The provider has not acted, and guarantees that it never will, for example because it has cancelled the key. The
    /// effect is called again with a new key.
    Never,
    /// The provider knows nothing. A request may still be on its way, or missing from its search. This says nothing
    /// about a request that was sent before the effect had a `find`.
    NotSeen,
}

/// Converts the result of a lookup at the provider. `None` becomes [`NotSeen`](Found::NotSeen).
impl<T> From<Option<T>> for Found<T> {
    fn from(found: Option<T>) -> Self {
        found.map_or(Self::NotSeen, Self::Done)
    }
}
