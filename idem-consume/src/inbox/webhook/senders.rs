//! The signatures, ids and types of the senders that are built in. All three sign with HMAC-SHA256.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::http::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use crate::inbox::webhook::verified::{Rejection, Verified};
use crate::message::id::Id;

#[derive(Clone, Copy)]
pub(super) enum Sender {
    /// <https://github.com/standard-webhooks/standard-webhooks/blob/main/spec/standard-webhooks.md>
    Standard,
    /// <https://docs.stripe.com/webhooks#verify-manually>
    Stripe,
    /// <https://docs.github.com/en/webhooks/using-webhooks/validating-webhook-deliveries>
    GitHub,
}

/// What a request's headers claim.
struct Signed<'a> {
    /// What is signed before the body.
    prefix: String,
    /// Seconds since 1970.
    time: Option<&'a str>,
    signatures: Vec<Vec<u8>>,
}

impl Sender {
    pub(super) fn key(self, secret: &str) -> Result<Vec<u8>, &'static str> {
        // A secret from a file often ends with a line break.
        let secret = secret.trim_end_matches(['\r', '\n']);
        let key = match self {
            Self::Standard => base64(secret.strip_prefix("whsec_").unwrap_or(secret))
                .ok_or("the webhook's secret is not Base64; copy it as the sender shows it")?,
            Self::Stripe | Self::GitHub => secret.into(),
        };
        if key.is_empty() {
            return Err("the webhook's secret is empty, so anyone could sign a request; set it");
        }
        Ok(key)
    }

    pub(super) fn verify(
        self,
        keys: &[Vec<u8>],
        tolerance: Duration,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Result<Verified, Rejection> {
        let signed = self
            .signed(headers)
            .ok_or(Rejection::Unauthorized("the signature is missing"))?;
        if !keys.iter().any(|key| signed.matches(key, body)) {
            return Err(Rejection::Unauthorized("the signature is wrong"));
        }
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs();
        let is_recent = |time: &str| time.parse().is_ok_and(|time| now.abs_diff(time) <= tolerance.as_secs());
        if !signed.time.is_none_or(is_recent) {
            return Err(Rejection::Unauthorized("the signed time is too far from the present"));
        }
        self.identify(headers, body).map_err(Rejection::Malformed)
    }

    fn signed(self, headers: &HeaderMap) -> Option<Signed<'_>> {
        Some(match self {
            Self::Standard => {
                let time = standard_header(headers, "timestamp")?;
                let all = standard_header(headers, "signature")?.split(' ');
                Signed {
                    prefix: format!("{}.{time}.", standard_header(headers, "id")?),
                    time: Some(time),
                    signatures: all.filter_map(|it| base64(it.strip_prefix("v1,")?)).collect(),
                }
            }
            Self::Stripe => {
                let parts = header(headers, "stripe-signature")?.split(',').map(str::trim);
                let time = parts.clone().find_map(|part| part.strip_prefix("t="))?;
                Signed {
                    prefix: format!("{time}."),
                    time: Some(time),
                    signatures: parts
                        .filter_map(|it| hex::decode(it.strip_prefix("v1=")?).ok())
                        .collect(),
                }
            }
            Self::GitHub => {
                let signature = header(headers, "x-hub-signature-256")?.strip_prefix("sha256=")?;
                Signed {
                    prefix: String::new(),
                    time: None,
                    signatures: hex::decode(signature).into_iter().collect(),
                }
            }
        })
    }

    fn identify(self, headers: &HeaderMap, body: &[u8]) -> Result<Verified, String> {
        let field = |pointer| {
            Id::Field(pointer)
                .value(body, &[])
                .map_err(|_| format!("the body has no `{pointer}`"))
        };
        let named = |name| header(headers, name).ok_or_else(|| format!("the header `{name}` is missing"));
        Ok(match self {
            Self::Standard => Verified::new(
                standard_header(headers, "id").unwrap_or_default(),
                field("/type").unwrap_or_else(|_| "webhook".to_owned()),
            ),
            Self::Stripe => Verified::new(field("/id")?, field("/type")?),
            Self::GitHub if body.starts_with(b"payload=") => {
                return Err("the body is a form; set the webhook's content type to `application/json`".to_owned());
            }
            Self::GitHub => {
                let action = field("/action").map(|action| format!(".{action}")).unwrap_or_default();
                Verified::new(
                    named("x-github-delivery")?,
                    format!("{}{action}", named("x-github-event")?),
                )
            }
        })
    }
}

impl Signed<'_> {
    fn matches(&self, key: &[u8], body: &[u8]) -> bool {
        let Ok(mac) = Hmac::<Sha256>::new_from_slice(key) else {
            return false;
        };
        let mac = mac.chain_update(&self.prefix).chain_update(body);
        // `verify_slice` compares in constant time.
        self.signatures.iter().any(|it| mac.clone().verify_slice(it).is_ok())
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
