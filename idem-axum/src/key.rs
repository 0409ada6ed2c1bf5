//! Reads the `Idempotency-Key` header.

use axum::extract::FromRequestParts;
use axum::http::{HeaderMap, request::Parts};
use axum::response::Response;
use idem::Key;

use crate::problem::Problem;

const MAX_KEY_LENGTH: usize = 255;

/// The extractor for the header `Idempotency-Key`, for the handler of an [`endpoint`](crate::endpoint()). A request whose
/// key is missing or malformed gets a 400. A key has up to 255 ASCII characters, with or without quotes.
///
/// ```
/// use axum::{Extension, http::StatusCode};
/// use idem::prelude::*;
///
/// #[derive(Clone)]
/// struct Client(String);
///
/// #[idempotent(key = "idempotency.of(&client.0)", fingerprint = "cents", consumer = "debits", replay)]
/// async fn debit(
///     tx: &mut Tx<Sqlite>,
///     idempotency: IdempotencyKey,
///     Extension(client): Extension<Client>,
///     axum::Json(cents): axum::Json<i64>,
/// ) -> anyhow::Result<Reply<i64>> {
///     sqlx::query("INSERT INTO debits VALUES (?, ?)").bind(&client.0).bind(cents).execute(tx).await?;
///     Ok(Reply(StatusCode::CREATED, cents))
/// }
/// ```
#[derive(Debug, Clone)]
pub struct IdempotencyKey(String);

impl IdempotencyKey {
    /// Combines the key with a scope, such as the id of the authenticated client: `key = "request.of(client.id)"`.
    ///
    /// Clients choose their own keys, so without a scope one client could read another's response. If you only have one
    /// client, pass any constant.
    pub fn of<S: Key>(&self, scope: S) -> (S, &str) {
        (scope, &self.0)
    }
}

impl<S: Sync> FromRequestParts<S> for IdempotencyKey {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Response> {
        let key = from_headers(&parts.headers).and_then(|key| key.ok_or(Problem::MissingKey));
        key.map(Self).map_err(|problem| problem.respond(None))
    }
}

/// Returns the request's key, or `None` if it has no such header. Fails if the header is malformed or repeated.
pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let mut values = headers.get_all("idempotency-key").iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return Err(Problem::MalformedKey);
    }
    let key = value.to_str().ok().and_then(parse);
    let key = key.filter(|key| (1..=MAX_KEY_LENGTH).contains(&key.len()) && !key.contains('\t'));
    key.map(Some).ok_or(Problem::MalformedKey)
}

/// Parses the header's value. Accepts a quoted string (RFC 8941), as the IETF draft on `Idempotency-Key` asks, and a
/// key without quotes, as most clients send it.
fn parse(text: &str) -> Option<String> {
    let Some(quoted) = text.strip_prefix('"') else {
        // Reject a comma, because a proxy may have joined two headers with one.
        if text.contains(['"', ',']) {
            return None;
        }
        return Some(text.to_owned());
    };

    let mut key = String::new();
    let mut rest = quoted.chars();
    loop {
        match rest.next()? {
            '"' => break,
            '\\' => key.push(rest.next().filter(|escaped| matches!(escaped, '"' | '\\'))?),
            other => key.push(other),
        }
    }

    // Ignore any `;name=value` parameters after the closing quote, because the IETF draft on this header defines none.
    // Anything else after the quote makes the header invalid.
    let rest = rest.as_str();
    let is_only_value = rest.is_empty() || rest.starts_with(';') && !rest.contains(',');
    if is_only_value { Some(key) } else { None }
}
