//! The stored form of a response.

use axum::body::Body;
use axum::http::{HeaderValue, response::Parts};
use axum::response::Response;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};

/// The largest body of a response that can be stored. Return an id, and let the client fetch anything larger.
///
/// A claim holds 64 KiB of JSON, so this leaves about 10,000 bytes for the headers.
pub const MAX_RESPONSE_BYTES: usize = 40 * 1024;

/// A cookie is a credential, which does not belong in the database. The others describe one transmission.
const UNSTORED_HEADERS: [&str; 7] = [
    "set-cookie",
    "connection",
    "content-length",
    "date",
    "keep-alive",
    "trailer",
    "transfer-encoding",
];

/// Stored as JSON with the claim, so later releases have to go on reading this form.
#[derive(Serialize, Deserialize)]
pub(crate) struct Stored {
    status: u16,
    /// Each byte of a value is one character, because values need not be UTF-8.
    headers: Vec<(String, String)>,
    /// In Base64.
    body: String,
}

impl Stored {
    pub(crate) fn of(head: &Parts, body: &[u8]) -> Self {
        let headers = head.headers.iter();
        let headers = headers.filter(|(name, _)| !UNSTORED_HEADERS.contains(&name.as_str()));
        let text = |value: &HeaderValue| value.as_bytes().iter().copied().map(char::from).collect();
        Self {
            status: head.status.as_u16(),
            headers: headers.map(|(name, value)| (name.to_string(), text(value))).collect(),
            body: BASE64_STANDARD.encode(body),
        }
    }

    /// The response for a repeated request, or `None` if what was stored is not a response.
    pub(crate) fn replay(self) -> Option<Response> {
        let mut builder = Response::builder().status(self.status);
        for (name, value) in self.headers {
            let bytes: Result<Vec<u8>, _> = value.chars().map(u8::try_from).collect();
            builder = builder.header(name, bytes.ok()?);
        }
        let body = BASE64_STANDARD.decode(self.body).ok()?;
        let mut response = builder.body(Body::from(body)).ok()?;
        let replayed = HeaderValue::from_static("true");
        response.headers_mut().insert("idempotent-replayed", replayed);
        Some(response)
    }
}
