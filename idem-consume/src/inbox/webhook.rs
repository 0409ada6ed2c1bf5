//! The axum route that verifies a webhook, and stores it in an inbox.

mod senders;
mod verified;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodRouter, post};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use idem::inbox::NewRow;
use idem::{Backend, Event};

use crate::error::Error;
use crate::inbox::Inbox;
use crate::inbox::webhook::senders::Sender;
pub use crate::inbox::webhook::verified::{Rejection, Verified};
use crate::log::announce;
use crate::message::id::{Id, check_pointer};

/// The most that a message holds, less room for its id, type and key.
const MOST_BYTES: usize = 990_000;
/// How long a sender may take to send the body.
const UPLOAD: Duration = Duration::from_secs(30);

type Verify = Box<dyn Fn(&HeaderMap, &[u8]) -> Result<Verified, Rejection> + Send + Sync>;

/// How one sender's webhooks are verified, and what identifies them. Pass it to [`Inbox::webhook`].
#[must_use]
pub struct Webhook {
    check: Check,
    tolerance: Duration,
    max_bytes: usize,
    key: Option<&'static str>,
}

enum Check {
    /// A known sender, and the keys of its secrets.
    Signed(Sender, Vec<Vec<u8>>),
    Custom(Verify),
}

#[allow(clippy::missing_errors_doc, reason = "each says when it fails")]
impl Webhook {
    /// A sender that follows [Standard Webhooks](https://www.standardwebhooks.com), or uses Svix's headers. The id is the
    /// header `webhook-id`, and the type is the payload's `type`, or `webhook` if it has none. Fails unless the secret is
    /// Base64, with or without `whsec_` before it.
    pub fn standard(secret: &str) -> Result<Self, Error> {
        Self::new(Check::Signed(Sender::Standard, Vec::new())).or_secret(secret)
    }

    /// Verifies Stripe's webhooks, and uses the event's `id` and `type`. Fails if the secret is empty.
    pub fn stripe(secret: &str) -> Result<Self, Error> {
        Self::new(Check::Signed(Sender::Stripe, Vec::new())).or_secret(secret)
    }

    /// Verifies GitHub's webhooks, which must have the content type `application/json`. The id is the header
    /// `X-GitHub-Delivery`. The type is the event and its action, as in `issues.opened` or `push`. Fails if the secret is
    /// empty.
    ///
    /// GitHub signs neither these headers nor a time, so anyone who has seen a request can replay it under a new id.
    pub fn github(secret: &str) -> Result<Self, Error> {
        Self::new(Check::Signed(Sender::GitHub, Vec::new())).or_secret(secret)
    }

    /// Verifies the webhooks of any other sender. The closure gets the headers and the raw body. It has to check the
    /// signature, in constant time, and the request's age.
    pub fn custom(verify: impl Fn(&HeaderMap, &[u8]) -> Result<Verified, Rejection> + Send + Sync + 'static) -> Self {
        Self::new(Check::Custom(Box::new(verify)))
    }

    fn new(check: Check) -> Self {
        Self {
            check,
            tolerance: Duration::from_mins(5),
            max_bytes: MOST_BYTES,
            key: None,
        }
    }

    /// Also accepts this secret, during a rotation. Fails if it is invalid, or if the webhook is [`custom`](Self::custom).
    pub fn or_secret(mut self, secret: &str) -> Result<Self, Error> {
        let Check::Signed(sender, keys) = &mut self.check else {
            return Err(Error::Settings(
                "a custom webhook has no secrets; try each in its closure".to_owned(),
            ));
        };
        keys.push(sender.key(secret).map_err(|fault| Error::Settings(fault.to_owned()))?);
        Ok(self)
    }

    /// Orders messages by the string or integer at this JSON pointer, such as `/data/object/customer`. A message without
    /// one has no order. Fails unless this is a pointer.
    pub fn key(mut self, pointer: &'static str) -> Result<Self, Error> {
        check_pointer(pointer)?;
        self.key = Some(pointer);
        Ok(self)
    }

    /// How far a signed time may be from this machine's clock. Default: 5 minutes.
    pub fn tolerance(mut self, time: Duration) -> Self {
        self.tolerance = time;
        self
    }

    /// The maximum size of the body. The default is also the upper limit: 990,000 bytes.
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.max_bytes = bytes.min(MOST_BYTES);
        self
    }

    /// Of the request's headers, only the content type is kept, so that no credential is stored.
    fn message(&self, inbox: &str, headers: &HeaderMap, body: &[u8]) -> Result<NewRow, Rejection> {
        let verified = match &self.check {
            Check::Signed(sender, keys) => sender.verify(keys, self.tolerance, headers, body)?,
            Check::Custom(verify) => verify(headers, body)?,
        };
        let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let content_type = content_type.filter(|it| (1..256).contains(&it.len()) && !it.contains('\t'));
        let mut event = Event::bytes(verified.kind, content_type.unwrap_or("application/octet-stream"), body);
        let of_body = || Id::Field(self.key?).value(body, &[]).ok();
        if let Some(key) = verified.key.or_else(of_body) {
            event = event.key(key);
        }
        NewRow::message(inbox, &verified.id, event).map_err(|error| Rejection::Malformed(error.to_string()))
    }
}

impl fmt::Debug for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Webhook")
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}

impl<DB: Backend> Inbox<DB> {
    /// A POST route that verifies each request, and adds it to this inbox.
    ///
    /// | Answer | Means |
    /// |---|---|
    /// | 204 | The message is committed. A duplicate gets this too, and its handlers skip it. |
    /// | 400 | The request has no usable id or type, or its body was cut off. |
    /// | 401 | The signature is missing, wrong or too old. |
    /// | 413 | The body is over the limit. |
    /// | 503 | The database has not confirmed the message, so the sender has to try again. |
    pub fn webhook<S: Clone + Send + Sync + 'static>(&self, webhook: Webhook) -> MethodRouter<S> {
        let shared = Arc::new((self.clone(), webhook));
        post(move |request: Request| async move {
            let (inbox, webhook) = &*shared;
            inbox.receive(webhook, request).await
        })
    }

    async fn receive(&self, webhook: &Webhook, request: Request) -> Response {
        let (request, body) = request.into_parts();
        let limit = webhook.max_bytes;
        let too_large = || (StatusCode::PAYLOAD_TOO_LARGE, format!("the body is over {limit} bytes")).into_response();
        let length = request.headers.get(CONTENT_LENGTH);
        if length.and_then(|it| it.to_str().ok()?.parse::<u64>().ok()) > Some(limit as u64) {
            return too_large();
        }
        let body = match tokio::time::timeout(UPLOAD, Limited::new(body, limit).collect()).await {
            Ok(Ok(body)) => body.to_bytes(),
            Ok(Err(error)) if error.is::<LengthLimitError>() => return too_large(),
            _ => return (StatusCode::BAD_REQUEST, "the body is incomplete").into_response(),
        };
        let inbox = self.name();
        let stored = match webhook.message(inbox, &request.headers, &body) {
            Ok(message) => self.inserts.submit(message).await,
            Err(Rejection::Unauthorized(why)) => return (StatusCode::UNAUTHORIZED, why).into_response(),
            Err(Rejection::Malformed(why)) => {
                announce!(WARN, "an authentic webhook cannot be stored", inbox, why);
                return (StatusCode::BAD_REQUEST, why).into_response();
            }
        };
        let Err(error) = stored else {
            return StatusCode::NO_CONTENT.into_response();
        };
        announce!(
            WARN,
            "a webhook was not stored, and its sender has to repeat it",
            inbox,
            error
        );
        (
            StatusCode::SERVICE_UNAVAILABLE,
            [(RETRY_AFTER, "10")],
            "try again later",
        )
            .into_response()
    }
}
