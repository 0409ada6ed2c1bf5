//! The error responses that this crate sends itself, as problem details (RFC 9457).

use std::sync::Arc;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use idem::message::InvalidKey;

use crate::reply::Refusal;
use crate::response::{MAX_HEADER_BYTES, MAX_RESPONSE_BYTES};

/// A reason to answer a request with an error. [`Problem::detail`] has the text for each.
#[derive(Debug)]
pub(crate) enum Problem {
    MissingKey,
    MalformedKey,
    PlaceholderKey,
    NoScope,
    UnreadableRequest,
    LargeRequest {
        limit: Option<usize>,
    },
    InFlight,
    Mismatch,
    Panic,
    UnreadableResponse,
    LargeResponse,
    NoStoredResponse,
    NoTransaction,
    TransactionInUse,
    TwoLayers,
    OnlyConnection,
    Delivery(idem::Error),
    /// The handler of an endpoint has failed, perhaps after an effect.
    Handler {
        is_transient: bool,
    },
    Refused(Refusal),
    /// Another client's request has already used the same `business_key`.
    OtherClient,
    /// The handler did not run, because its `business_key` was still in use by an earlier request that was being
    /// refused.
    NotRun,
    /// An effect (a call to an external API) may have happened, and a retry cannot find out whether it did.
    NeedsOperator,
}

impl From<idem::Error> for Problem {
    fn from(error: idem::Error) -> Self {
        match error {
            idem::Error::InFlight(_) => Self::InFlight,
            idem::Error::Mismatch => Self::Mismatch,
            idem::Error::InvalidKey(InvalidKey::Placeholder { .. }) => Self::PlaceholderKey,
            idem::Error::ClaimCommitted { .. } => Self::NeedsOperator,
            other => Self::Delivery(other),
        }
    }
}

impl Problem {
    fn status(&self) -> StatusCode {
        match self {
            Self::MissingKey | Self::MalformedKey | Self::PlaceholderKey | Self::UnreadableRequest => {
                StatusCode::BAD_REQUEST
            }
            Self::NoScope => StatusCode::FORBIDDEN,
            Self::InFlight | Self::OtherClient | Self::NotRun => StatusCode::CONFLICT,
            Self::LargeRequest { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Mismatch => StatusCode::UNPROCESSABLE_ENTITY,
            Self::Delivery(error) if error.is_transient() => StatusCode::SERVICE_UNAVAILABLE,
            Self::Handler { is_transient: true } => StatusCode::SERVICE_UNAVAILABLE,
            Self::Refused(refusal) => refusal.status,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// Returns the text that tells the client what went wrong, and whether to repeat the request.
    fn detail(&self) -> String {
        let text = match self {
            Self::MissingKey => "The header Idempotency-Key is missing. Send a unique key, such as a random UUID.",
            Self::MalformedKey => {
                "The header Idempotency-Key is malformed. Send it once, with 1 to 255 printable ASCII characters in double quotes."
            }
            Self::PlaceholderKey => {
                "The request's key stands for a missing value, such as undefined or null, and an earlier request had it too. Give each request its own."
            }
            Self::NoScope => "The request does not come from an authenticated client.",
            Self::UnreadableRequest => "The request's body could not be read. Send the request again.",
            Self::LargeRequest { limit: None } => "The request's body is too large.",
            Self::LargeRequest { limit: Some(limit) } => &format!("The request's body is larger than {limit} bytes."),
            Self::InFlight => "A request with this Idempotency-Key is still being processed. Repeat it later.",
            Self::Mismatch => {
                "This Idempotency-Key was used with another method, path or body. Use a new key for a new request."
            }
            Self::Panic | Self::UnreadableResponse => "The endpoint failed, and nothing was applied.",
            Self::LargeResponse => &format!(
                "The endpoint's response is too large to store, so nothing was applied. The limits are {MAX_RESPONSE_BYTES} bytes of body and {MAX_HEADER_BYTES} bytes of headers."
            ),
            Self::NoStoredResponse => {
                "A request with this Idempotency-Key was processed, but its response is not available. Do not repeat it with a new key."
            }
            Self::NoTransaction => {
                "The endpoint asks for a transaction, but no IdempotencyLayer of its database has begun one. GET, HEAD, OPTIONS and TRACE get none."
            }
            Self::TransactionInUse => {
                "The endpoint has taken its transaction twice, or holds it after its response, so nothing was applied."
            }
            Self::TwoLayers => {
                "The route is behind two IdempotencyLayers with different settings, so nothing was applied. Remove one, or give both the same constructor, consumer, scope and fingerprint."
            }
            Self::OnlyConnection => {
                "The endpoint failed, and nothing was applied. It probably waited for the pool's only connection, which its own transaction holds. Run its queries on the Transaction, or give the pool more connections."
            }
            // Send a generic text, because the error's own text is not meant for clients. Do not say "nothing was
            // applied": if the connection broke during COMMIT, the writes may have been committed.
            Self::Delivery(_) | Self::Handler { is_transient: true } => {
                "The request could not be completed. Repeat it later with the same Idempotency-Key."
            }
            Self::Handler { is_transient: false } => {
                "The request has failed, and will probably fail until the cause is fixed. It is safe to repeat it with the same Idempotency-Key."
            }
            Self::NeedsOperator => {
                "The request may have taken effect, and cannot go on until an operator has looked into it. Contact the service's support, and do not send it with a new Idempotency-Key."
            }
            Self::OtherClient => {
                "This action has been taken or begun by another request, whose response is not available to you. This request has had no effect."
            }
            Self::NotRun => {
                "This request has not run, because an earlier one for the same action was still being refused. Repeat it."
            }
            Self::Refused(refusal) => &refusal.to_string(),
        };
        text.to_owned()
    }

    /// Builds the response. Its `type` is the URL of the API's documentation, if there is one.
    pub(crate) fn respond(self, documentation: Option<&str>) -> Response {
        let status = self.status();
        // Log a 5xx that carries no error of its own, such as a misused transaction. It is a bug in the application,
        // whose developers do not see the response.
        let has_cause = matches!(
            self,
            Self::Delivery(_) | Self::Handler { .. } | Self::NeedsOperator | Self::Refused(_)
        );
        if status.is_server_error() && !has_cause {
            tracing::error!("{}", self.detail());
        }

        let body = serde_json::json!({
            "type": documentation.unwrap_or("about:blank"),
            "title": status.canonical_reason(),
            "status": status.as_u16(),
            "detail": self.detail(),
        });

        let content_type = [(header::CONTENT_TYPE, "application/problem+json")];
        let mut response = (status, content_type, body.to_string()).into_response();
        if matches!(self, Self::InFlight | Self::NotRun) || status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(1));
        }

        // The body does not reveal the error, so attach it for middleware that wants to log it.
        if let Self::Delivery(error) = self {
            response.extensions_mut().insert(Arc::new(error));
        }
        response
    }
}
