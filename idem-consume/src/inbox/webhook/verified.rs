//! What the verification of a webhook returns.

use std::fmt::Display;

use axum::response::{IntoResponse, Response};

/// One message of a verified request. Its id, type and key have 1 to 255 bytes each.
#[derive(Debug, Clone)]
#[must_use]
pub struct Verified {
    pub(super) id: String,
    pub(super) kind: String,
    /// The type that earlier releases of idem gave this message, if it was different. For an unnamed sender, it is kept
    /// as the topic, so that existing routes still match.
    pub(super) released_kind: Option<&'static str>,
    pub(super) key: Option<String>,
    pub(super) tenant: Option<String>,
    pub(super) headers: Vec<(String, String)>,
    /// `None` stands for the request's body.
    pub(super) payload: Option<Payload>,
}

#[derive(Debug, Clone)]
pub(super) struct Payload {
    pub(super) content_type: String,
    pub(super) bytes: Vec<u8>,
}

impl Verified {
    /// A message with the sender's id, which is the same in each retry, and the type that routes are matched against.
    pub fn new(id: impl Into<String>, kind: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            kind: kind.into(),
            released_kind: None,
            key: None,
            tenant: None,
            headers: Vec::new(),
            payload: None,
        }
    }

    /// Messages with the same key run one after the other, in the order of their arrival.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Says whose secret has verified the message. A handler gets this as a `TenantId`. It also becomes part of the
    /// message's id, so that one tenant cannot suppress another's messages.
    pub fn tenant(mut self, tenant: impl Into<String>) -> Self {
        self.tenant = Some(tenant.into());
        self
    }

    /// Stores a header for the handlers. By default they get only the content type, so that no credential is stored.
    /// The rules of [`Event::header`](idem::Event::header) apply.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Sets what the handlers get, such as one event of a batch. Default: the request's whole body.
    pub fn payload(mut self, content_type: impl Into<String>, bytes: impl Into<Vec<u8>>) -> Self {
        self.payload = Some(Payload {
            content_type: content_type.into(),
            bytes: bytes.into(),
        });
        self
    }
}

/// What to do with an authentic request: the messages to store, and the response to send once they are committed.
#[derive(Debug)]
#[must_use]
pub struct Acceptance {
    pub(super) messages: Vec<Verified>,
    pub(super) response: Option<Response>,
}

impl Acceptance {
    /// Stores these messages, in this order. There may be none, as for a sender's challenge. If one of them is invalid,
    /// none is stored, and the response is a 400.
    pub fn new(messages: impl IntoIterator<Item = Verified>) -> Self {
        Self {
            messages: messages.into_iter().collect(),
            response: None,
        }
    }

    /// Sets the response for when the messages are committed. Default: 204.
    pub fn response(mut self, response: impl IntoResponse) -> Self {
        self.response = Some(response.into_response());
        self
    }
}

/// Why a request is not stored.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rejection {
    /// The signature is missing, wrong or too old. The response is a 401 with this text.
    Unauthorized(&'static str),
    /// The request is authentic, but cannot be read. The response is a 400 with this text.
    Malformed(String),
    /// The request cannot be verified now, as when its secret cannot be loaded. The response is a 503, and this text only
    /// goes to the log.
    Unavailable(String),
}

impl Rejection {
    /// Makes a [`Malformed`](Self::Malformed) of an error, as in `map_err(Rejection::malformed)`.
    pub fn malformed(error: impl Display) -> Self {
        Self::Malformed(error.to_string())
    }

    /// Makes an [`Unavailable`](Self::Unavailable) of an error.
    pub fn unavailable(error: impl Display) -> Self {
        Self::Unavailable(error.to_string())
    }
}
