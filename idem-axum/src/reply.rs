//! What the handler of an endpoint returns: a reply that is stored, or a refusal that is not.

use std::fmt;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A status and a JSON body, which `replay` can store for the handler of an [`endpoint`](crate::endpoint()).
///
/// The handler's writes commit whatever the status is, and a repeated request gets the same reply. So use this also for a
/// refusal that you want to record, such as a declined card. If you need headers, return a type of your own that
/// implements `Serialize`, `Deserialize` and `IntoResponse`.
///
/// A status of 402 says that no money was taken. It leaves the handler's `business_key` free, so a request with a new
/// key runs, and calls the provider again. Any other error status frees the business key only if no call has succeeded.
/// Otherwise a new key gets the same reply, so that nobody is charged twice.
///
/// # Example
///
/// ```no_run
/// use axum::{extract::Path, http::StatusCode};
/// use idem::http::{IdempotencyKey, Reply};
/// use sqlx::SqliteConnection;
///
/// #[idem::idempotent(
///     key = "request.of(account)",
///     consumer = "orders",
///     fingerprint = "cents",
///     replay,
///     redelivery = "24h",
///     retain = "7d"
/// )]
/// async fn order(
///     tx: &mut SqliteConnection,
///     request: IdempotencyKey,
///     Path((account, cents)): Path<(i64, u32)>,
/// ) -> anyhow::Result<Reply<i64>> {
///     let insert = sqlx::query_scalar("INSERT INTO orders (account, cents) VALUES (?, ?) RETURNING id");
///     let id: i64 = insert.bind(account).bind(cents).fetch_one(tx).await?;
///     Ok(Reply(StatusCode::CREATED, id))
/// }
/// ```
///
/// # Failures
///
/// If the body cannot be serialized as JSON, the client gets a 500. To fail a request and roll its writes back, return
/// a [`Refusal`] as the handler's error instead.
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
/// too. In `Failed::declined(refusal)`, a 4xx other than 408 and 429 is stored: the same key gets it again, and only a new
/// key calls the provider again.
///
/// ```
/// use axum::http::StatusCode;
/// use idem::http::Refusal;
///
/// fn check(cents: u32) -> anyhow::Result<()> {
///     if cents == 0 {
///         return Err(Refusal::new(StatusCode::BAD_REQUEST, "The amount must be positive.").into());
///     }
///     Ok(())
/// }
/// # assert!(check(0).is_err());
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub(crate) status: StatusCode,
    detail: String,
}

impl Refusal {
    /// Creates a refusal with this status, and a text that the client may read.
    pub fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self { status, detail }
    }

    /// Encodes the refusal for the database, in the same form as a [`Reply`] whose body is the text.
    pub(crate) fn encode(&self) -> String {
        serde_json::json!([self.status.as_u16(), self.detail]).to_string()
    }

    pub(crate) fn decode(json: &str) -> Option<Self> {
        let Reply(status, detail) = serde_json::from_str(json).ok()?;
        Some(Self { status, detail })
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl std::error::Error for Refusal {}
