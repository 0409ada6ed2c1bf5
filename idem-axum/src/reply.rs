//! What the handler of an endpoint returns: a reply that is stored, or a refusal that is not.

use std::fmt;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A status and a JSON body, which `replay` can store for the handler of an [`endpoint`](crate::endpoint()).
///
/// The handler's writes commit whatever the status is. So use this also for a refusal that is final, such as a declined
/// card. If you need headers, return a type of your own that implements `Serialize`, `Deserialize` and `IntoResponse`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply<T>(pub StatusCode, pub T);

impl<T: Serialize> IntoResponse for Reply<T> {
    fn into_response(self) -> Response {
        match serde_json::to_vec(&self.1) {
            Ok(body) => (self.0, [(header::CONTENT_TYPE, "application/json")], body).into_response(),
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        }
    }
}

/// Stored with the claim as `[status, body]`, so this form must not change.
impl<T: Serialize> Serialize for Reply<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.0.as_u16(), &self.1).serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Reply<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (status, body) = Deserialize::deserialize(deserializer)?;
        Ok(Self(StatusCode::from_u16(status).map_err(D::Error::custom)?, body))
    }
}

/// An error for the client of an [`endpoint`](crate::endpoint()), which gets it as problem details (RFC 9457).
///
/// The handler's writes are rolled back, and nothing is stored, so a retry runs again. An effect's call can return it
/// too, as in `Failed::declined(refusal)`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub(crate) status: StatusCode,
    detail: String,
}

impl Refusal {
    /// A refusal with this status, and a text that the client may read.
    pub fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self { status, detail }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl std::error::Error for Refusal {}
