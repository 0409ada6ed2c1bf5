//! Lets message handlers take axum's extractors, such as `Json` and `State`, so that one module can use the same
//! imports for message handlers and HTTP endpoints.

use std::error::Error as StdError;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRef, State};

use crate::service::content::Content;
use crate::service::extract::{self, FromMessage, Payload, Scope};

type ExtractResult<T> = Result<T, Box<dyn StdError + Send + Sync>>;

/// The payload, as for [`Json`](super::Json). The message needs no content type.
impl<S, T: Payload> FromMessage<S> for Json<T> {
    fn from_message(message: &Content, state: &S) -> ExtractResult<Self> {
        let extract::Json(payload) = extract::Json::from_message(message, state)?;
        Ok(Self(payload))
    }
}

/// `None` for a Kafka tombstone. Any other payload has to decode, even an empty one.
#[diagnostic::do_not_recommend]
impl<S, T: Payload> FromMessage<S> for Option<Json<T>> {
    fn from_message(message: &Content, state: &S) -> ExtractResult<Self> {
        let payload = Option::<extract::Json<T>>::from_message(message, state)?;
        Ok(payload.map(|extract::Json(payload)| Json(payload)))
    }
}

/// The payload's bytes.
impl<S> FromMessage<S> for Bytes {
    fn from_message(message: &Content, _: &S) -> ExtractResult<Self> {
        Ok(Self::copy_from_slice(message.payload()))
    }
}

/// A clone of the service's [state](crate::Service::state), or a part of it that implements axum's [`FromRef`].
impl<S, T: StatePart<S>> FromMessage<S> for State<T> {
    const SCOPE: Scope = Scope::Service;

    fn from_message(_: &Content, state: &S) -> ExtractResult<Self> {
        Ok(Self(T::from_state(state)))
    }
}

/// axum's [`FromRef`], with advice for a type that lacks it.
#[diagnostic::on_unimplemented(
    message = "`State<{Self}>` is neither a `Clone` of the service's state nor a part of it",
    label = "this handler takes a `State<{Self}>`",
    note = "if `{Self}` is the state, pass it to `Service::state` before you add the handler, and add `#[derive(Clone)]` to it or put it into an `Arc`",
    note = "if it is a part of the state, implement `axum::extract::FromRef<YourState>` for it"
)]
pub trait StatePart<S> {
    fn from_state(state: &S) -> Self;
}

#[diagnostic::do_not_recommend]
impl<S, T: FromRef<S>> StatePart<S> for T {
    fn from_state(state: &S) -> Self {
        T::from_ref(state)
    }
}
