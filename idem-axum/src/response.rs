//! The stored form of a response.

use axum::body::Body;
use axum::http::{HeaderValue, response::Parts};
use axum::response::Response;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use idem::internal::CompareStored;
use idem::message::{InvalidValue, Replay};
use serde::{Deserialize, Serialize};

use crate::fingerprint::Meaning;

/// The largest body of a response that can be stored. Return an id, and let the client fetch anything larger.
///
/// A body grows by a third in the table. The largest needs a `max_allowed_packet` of 6 MiB on MySQL and MariaDB.
pub const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;

/// The most bytes in the names and values of a response's stored headers.
pub(crate) const MAX_HEADER_BYTES: usize = 64 * 1024;

/// Headers that are not stored: a cookie is a credential, and the others only apply to a single transmission.
const UNSTORED_HEADERS: [&str; 7] = [
    "set-cookie",
    "connection",
    "content-length",
    "date",
    "keep-alive",
    "trailer",
    "transfer-encoding",
];

/// A response as it is stored with the claim, in JSON. Earlier and later releases have to be able to read this form.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredResponse {
    status: u16,
    /// Each byte of a value is one character, because values need not be UTF-8.
    headers: Vec<(String, String)>,
    /// In Base64.
    body: String,
    /// The digests of the request, to compare with a later request that has the same key. Empty if an earlier release
    /// of idem stored the response.
    #[serde(default, skip_serializing_if = "Meaning::is_empty")]
    request: Meaning,
}

impl StoredResponse {
    /// Converts a response for storage. Returns `None` if its headers are too large.
    pub(crate) fn new(head: &Parts, body: &[u8], request: Meaning) -> Option<Self> {
        let headers = head.headers.iter();
        let headers = headers.filter(|(name, _)| !UNSTORED_HEADERS.contains(&name.as_str()));
        let text = |value: &HeaderValue| value.as_bytes().iter().copied().map(char::from).collect();
        let headers: Vec<(String, String)> = headers.map(|(name, value)| (name.to_string(), text(value))).collect();
        let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        if bytes > MAX_HEADER_BYTES {
            return None;
        }

        Some(Self {
            status: head.status.as_u16(),
            headers,
            body: BASE64_STANDARD.encode(body),
            request,
        })
    }

    /// Rebuilds the response for a repeated request. Returns `None` if the stored value is not a valid response.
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

impl CompareStored for Meaning {
    fn is_same(&self, value: &[u8]) -> Option<bool> {
        self.matches(&serde_json::from_slice::<StoredResponse>(value).ok()?.request)
    }
}

/// Serializes a response without the size limit for a handler's value, because responses have higher limits.
pub(crate) struct Json(pub(crate) Option<StoredResponse>);

impl Replay for Json {
    fn encode(&self) -> Result<String, InvalidValue> {
        serde_json::to_string(&self.0).map_err(|error| InvalidValue::Encode {
            reason: error.to_string(),
        })
    }

    fn decode(json: &str) -> Result<Self, InvalidValue> {
        Replay::decode(json).map(Self)
    }
}
