//! The signatures, ids and types of the senders that are built in. All three sign with HMAC-SHA256.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::http::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use crate::inbox::webhook::outcome::{Outcome, Refusal};
use crate::inbox::webhook::verified::Verified;
use crate::message::id::Id;

/// The fields that are tried for a message's type if `type` is missing. Standard Webhooks only recommends `type`, and
/// many senders use one of these instead.
const OTHER_TYPE_FIELDS: [&str; 5] = ["/event_type", "/eventType", "/event", "/event_name", "/eventName"];
/// The type of a Standard Webhook that names none.
pub(super) const UNKNOWN_TYPE: &str = "webhook";

#[derive(Clone, Copy)]
pub(super) enum Sender {
    /// <https://github.com/standard-webhooks/standard-webhooks/blob/main/spec/standard-webhooks.md>
    Standard,
    /// <https://docs.stripe.com/webhooks#verify-manually>
    Stripe,
    /// <https://docs.github.com/en/webhooks/using-webhooks/validating-webhook-deliveries>
    GitHub,
}

/// The signatures in a request's headers, and the header values that they cover. None of it is verified yet.
struct SignatureHeaders<'a> {
    /// The text that precedes the body in the signed content.
    prefix: String,
    /// Seconds since 1970.
    time: Option<&'a str>,
    signatures: Vec<Vec<u8>>,
}

impl Sender {
    /// For how long after an event the sender may send it again. A longer time needs a higher `MAX_RETRIES` in the service.
    pub(super) fn retries(self) -> Duration {
        match self {
            // The schedule that the standard recommends ends after 75 hours and 35 minutes.
            Self::Standard => Duration::from_hours(76),
            // GitHub only redelivers on request, as scripts do after an outage. Its Enterprise Server allows that for seven days,
            // but cannot be told from github.com here.
            Self::Stripe | Self::GitHub => Duration::from_hours(72),
        }
    }

    pub(super) fn require_signature(self, headers: &HeaderMap) -> Result<(), Refusal> {
        self.signed(headers).map(drop).ok_or_else(no_signature)
    }

    /// Checks that one of `keys` has signed the request and that its signed time, if any, is within `tolerance` of now.
    /// Returns the message's id and type.
    pub(super) fn verify(
        self,
        keys: &[Vec<u8>],
        tolerance: Duration,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Result<Verified, Refusal> {
        let signed = self.signed(headers).ok_or_else(no_signature)?;
        if !keys.iter().any(|key| signed.matches(key, body)) {
            return Err(Refusal::new(Outcome::WrongSignature, "the signature is wrong"));
        }
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs();
        let is_recent = |time: &str| time.parse().is_ok_and(|time| now.abs_diff(time) <= tolerance.as_secs());
        if !signed.time.is_none_or(is_recent) {
            return Err(Refusal::new(
                Outcome::TooOld,
                "the signed time is too far from the present",
            ));
        }
        let identified = self.identify(headers, body);
        identified.map_err(|why| Refusal::new(Outcome::Malformed, why))
    }

    /// Parses the sender's signature headers. Returns `None` if a required one is missing.
    fn signed(self, headers: &HeaderMap) -> Option<SignatureHeaders<'_>> {
        Some(match self {
            Self::Standard => {
                let time = standard_header(headers, "timestamp")?;
                let all = standard_header(headers, "signature")?.split(' ');
                SignatureHeaders {
                    prefix: format!("{}.{time}.", standard_header(headers, "id")?),
                    time: Some(time),
                    signatures: all.filter_map(|part| base64(part.strip_prefix("v1,")?)).collect(),
                }
            }
            Self::Stripe => {
                let parts = header(headers, "stripe-signature")?.split(',').map(str::trim);
                let time = parts.clone().find_map(|part| part.strip_prefix("t="))?;
                SignatureHeaders {
                    prefix: format!("{time}."),
                    time: Some(time),
                    signatures: parts
                        .filter_map(|part| hex::decode(part.strip_prefix("v1=")?).ok())
                        .collect(),
                }
            }
            Self::GitHub => {
                let signature = header(headers, "x-hub-signature-256")?.strip_prefix("sha256=")?;
                SignatureHeaders {
                    prefix: String::new(),
                    time: None,
                    signatures: hex::decode(signature).into_iter().collect(),
                }
            }
        })
    }

    /// Reads the message's id and type from a request whose signature is valid.
    fn identify(self, headers: &HeaderMap, body: &[u8]) -> Result<Verified, String> {
        let field = |pointer| {
            Id::Field(pointer)
                .value(body, &[])
                .map_err(|_| match serde_json::from_slice::<serde_json::Value>(body) {
                    Ok(_) => format!("the body has no `{pointer}`"),
                    Err(error) => format!("the body is not JSON: {error}"),
                })
        };
        let named = |name| header(headers, name).ok_or_else(|| format!("the header `{name}` is missing"));
        Ok(match self {
            Self::Standard => standard_message(standard_header(headers, "id").unwrap_or_default(), body),
            Self::Stripe => Verified::new(field("/id")?, field("/type")?),
            Self::GitHub if body.starts_with(b"payload=") => {
                return Err("the body is a form; set the webhook's content type to `application/json`".to_owned());
            }
            Self::GitHub => {
                let action = field("/action").map_or_default(|action| format!(".{action}"));
                Verified::new(
                    named("x-github-delivery")?,
                    format!("{}{action}", named("x-github-event")?),
                )
            }
        })
    }
}

fn standard_message(id: &str, body: &[u8]) -> Verified {
    let field = |pointer: &'static str| Id::Field(pointer).value(body, &[]).ok();
    if let Some(kind) = field("/type") {
        return Verified::new(id, kind);
    }
    // Ignore values that cannot be a type. These fields may mean something else to the sender, and the request must not
    // be refused for that.
    let can_be_type = |text: &String| text.len() <= 128 && !text.contains(char::is_control);
    match OTHER_TYPE_FIELDS.into_iter().filter_map(field).find(can_be_type) {
        Some(kind) => Verified {
            released_kind: Some(UNKNOWN_TYPE),
            ..Verified::new(id, kind)
        },
        None => Verified::new(id, UNKNOWN_TYPE),
    }
}

fn no_signature() -> Refusal {
    Refusal::new(Outcome::NoSignature, "the signature is missing")
}

impl SignatureHeaders<'_> {
    fn matches(&self, key: &[u8], body: &[u8]) -> bool {
        let Ok(mac) = Hmac::<Sha256>::new_from_slice(key) else {
            return false;
        };
        let mac = mac.chain_update(&self.prefix).chain_update(body);
        // `verify_slice` compares in constant time.
        self.signatures
            .iter()
            .any(|signature| mac.clone().verify_slice(signature).is_ok())
    }
}

fn header<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name)?.to_str().ok()
}

fn standard_header<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    header(headers, &format!("webhook-{name}")).or_else(|| header(headers, &format!("svix-{name}")))
}

fn base64(text: &str) -> Option<Vec<u8>> {
    STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stripe_event_that_cannot_be_read_gets_the_actual_reason() {
        for (body, reason) in [
            (r#"{"id": "evt_1", "#, "the body is not JSON"),
            ("{}", "the body has no `/id`"),
        ] {
            let error = Sender::Stripe.identify(&HeaderMap::new(), body.as_bytes()).err();
            assert!(error.is_some_and(|error| error.starts_with(reason)), "{body}");
        }
    }
}
