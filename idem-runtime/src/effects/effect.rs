use std::fmt;

use crate::database::dialect::BoxFuture;
use crate::effects::answer::{Failed, Found};
use crate::effects::key::EffectKey;
use crate::effects::provider::Provider;
use crate::message::replay::{Codec, Replay};
use crate::message::value::{InvalidValue, MAX_VALUE_BYTES};

/// A call to another system that must act once for each message: `#[effect]` without the attribute. Run it with
/// [`Delivery::effect`](crate::Delivery::effect).
#[must_use = "an effect does nothing until a delivery runs it"]
pub struct Effect<'a, T> {
    pub(crate) calls: Calls<'a>,
    encode: fn(&T) -> Result<String, InvalidValue>,
    pub(crate) decode: fn(&str) -> Result<T, InvalidValue>,
}

/// An effect with JSON in place of its types.
pub(crate) struct Calls<'a> {
    pub(crate) name: &'a str,
    pub(crate) provider: Provider,
    pub(crate) has_ledger: bool,
    /// The names of all effects of the handler, if it has the attribute.
    pub(crate) declared: Option<&'a [&'a str]>,
    pub(crate) request: Json,
    pub(crate) reread: Reread<'a>,
    pub(crate) call: Ask<'a, Json>,
    pub(crate) find: Option<Ask<'a, Found<Json>>>,
}

/// A value as JSON, or why it cannot be stored.
pub(crate) type Json = Result<String, String>;

/// Reads a stored request as the present type, and writes it again.
pub(crate) type Reread<'a> = Box<dyn Fn(&str) -> Json + Send + Sync + 'a>;

/// Nothing of the user's runs until the future is polled.
pub(crate) type Ask<'a, T> = Box<dyn FnOnce(Sent) -> BoxFuture<'a, Result<T, Failed>> + Send + 'a>;

/// A key, and the request for it as JSON.
pub(crate) struct Sent {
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
    /// Whether the JSON is that of the request that this delivery has given.
    is_present: bool,
}

impl<R> Call<R> {
    /// The value that this delivery gave to [`Effect::new`], which you pass again here, if its JSON is the stored one.
    /// Otherwise the stored [`request`](Self::request). So fields under `#[serde(skip)]` keep their values, unless a
    /// repetition has to send an earlier request.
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
        Self::with_codecs(name, provider, Codec::new(), (Codec::new(), request), call)
    }

    /// For the attribute, which reports unsuitable types by itself.
    #[doc(hidden)]
    pub fn with_codecs<R, F, Fut, E>(
        name: &'a str,
        provider: Provider,
        Codec { encode, decode }: Codec<T>,
        (codec, request): (Codec<R>, &R),
        call: F,
    ) -> Self
    where
        R: Send + 'a,
        F: FnOnce(Call<R>) -> Fut + Send + 'a,
        Fut: Future<Output = Result<T, E>> + Send + 'a,
        E: Into<Failed>,
    {
        let request = (codec.encode)(request).map_err(unfit);
        let reread: Reread<'a> =
            Box::new(move |stored| (codec.decode)(stored).and_then(|it| (codec.encode)(&it)).map_err(unfit));
        let present = request.clone();
        let call: Ask<'a, Json> = Box::new(move |Sent { key, request }| {
            Box::pin(async move {
                let is_present = present.is_ok_and(|present| present == request);
                let request = (codec.decode)(&request).map_err(unfit);
                let request = request.map_err(|why| Failed::rejected(format!("its stored request {why}")))?;
                let value = call(Call {
                    key,
                    request,
                    is_present,
                })
                .await
                .map_err(Into::into)?;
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
        self.calls.find = Some(Box::new(move |Sent { key, .. }| {
            Box::pin(async move {
                Ok(
                    match find(Call {
                        key,
                        request: (),
                        is_present: true,
                    })
                    .await
                    .map_err(Into::into)?
                    {
                        Found::Done(value) => Found::Done(encode(&value).map_err(unfit)),
                        Found::Never => Found::Never,
                        Found::NotSeen => Found::NotSeen,
                    },
                )
            })
        }));
        self
    }

    /// For the attribute, which knows all effects of its handler.
    #[doc(hidden)]
    pub fn among(mut self, names: &'a [&'a str]) -> Self {
        self.calls.declared = Some(names);
        self
    }

    /// For `no_ledger`, which only the attribute can prove safe.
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

/// Why a value cannot be stored or read, as the end of a sentence about it.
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
