//! Derives, writes and parses the idempotency key that is sent with a call to another system.

use std::fmt;
use std::str::FromStr;
use std::sync::OnceLock;

use sha2::{Digest as _, Sha256};

use crate::backend::query::Row;
use crate::message::key::Identity;
use crate::message::tenant::Tenant;

/// The idempotency key of an effect. It displays as 26 digits and capital letters, and parses from that or from its
/// [`uuid`](Self::uuid).
///
/// It is 122 bits of a SHA-256 digest of the [namespace](set_namespace), the consumer, the business key or else the
/// message's key, the effect's name, how often the effect has needed a new key, and the [`Tenant`](crate::Tenant) if
/// there is one. Different inputs are never encoded alike, so two keys collide as rarely as two random UUIDs.
///
/// # What providers accept
///
/// | Provider | Where | Length | Remembered for |
/// |---|---|---|---|
/// | [Stripe v1](https://docs.stripe.com/idempotency) | `Idempotency-Key` | up to 255 | at least 24 hours |
/// | [Resend](https://resend.com/docs/dashboard/emails/idempotency-keys) | `Idempotency-Key` | up to 256 | 24 hours |
/// | [Adyen](https://docs.adyen.com/development-resources/api-idempotency) | `idempotency-key` | up to 64 | |
/// | [Razorpay payouts](https://razorpay.com/docs/api/x/payout-idempotency/make-request) | `X-Payout-Idempotency` | 4 to 36 letters, digits, `-`, `_` or spaces | |
/// | [Qonto](https://docs.qonto.com/get-started/general/idempotent-requests) | `X-Qonto-Idempotency-Key` | | 30 minutes |
/// | [SQS FIFO](https://docs.aws.amazon.com/AWSSimpleQueueService/latest/SQSDeveloperGuide/FIFO-key-terms.html) | `MessageDeduplicationId` | | 5 minutes |
///
/// Empty cells are figures that we could not confirm. Check your provider's current window before you declare it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct EffectKey(u128);

/// The digits of Crockford's base 32: <https://www.crockford.com/base32.html>
const DIGITS: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";

static NAMESPACE: OnceLock<String> = OnceLock::new();

/// Names this deployment, such as `shop-production`. Call it at start-up: no effect runs without it.
///
/// The name goes into every [`EffectKey`], so a copy of production that uses the same account at a provider does not
/// get production's answers. Take it from your configuration, and give all processes of a deployment the same one.
/// Several stores within a deployment each need a [`Tenant`](crate::Tenant).
///
/// Only the first call counts. Returns whether this is the name in force.
#[allow(clippy::must_use_candidate, reason = "most programs call it once")]
pub fn set_namespace(name: &str) -> bool {
    NAMESPACE.get_or_init(|| name.to_owned()) == name
}

pub(crate) fn namespace() -> Option<&'static str> {
    NAMESPACE.get().map(String::as_str)
}

impl EffectKey {
    /// Hashes the inputs into a key. `generation` counts how often the effect needed a new key.
    pub(crate) fn derive(
        namespace: &str,
        tenant: Option<&Tenant>,
        identity: Identity<'_>,
        effect: &str,
        generation: i64,
    ) -> Self {
        let Identity { consumer, key, version } = identity;
        let version = version.map_or_default(|version| version.to_string());
        let generation = generation.to_string();
        let parts = ["idem effect", namespace, consumer, key, &version, effect, &generation];
        let mut digest = Sha256::new();
        for part in parts.into_iter().chain(tenant.map(Tenant::name)) {
            // The length prefix keeps `"ab", "c"` from hashing like `"a", "bc"`.
            digest.update(format!("{}:{part}", part.len()));
        }

        let bytes = digest.finalize().into_iter().take(16);
        let bits = bytes.fold(0, |bits, byte| bits << 8 | u128::from(byte));
        // Set the version (8) and variant bits, so that the key is a valid UUID.
        Self(bits & !(0xf << 76 | 0b11 << 62) | 8 << 76 | 0b10 << 62)
    }

    pub(crate) fn read(row: &dyn Row, column: usize) -> sqlx::Result<Self> {
        let key = row.text(column)?.parse();
        key.map_err(|error| sqlx::Error::Decode(Box::new(error)))
    }

    /// Returns the text under which `idem_effects` keeps this key after a newer key replaced it. The text is in lower
    /// case, so statements about a running call, including those of earlier releases, never match the replaced row.
    pub(crate) fn replaced(self) -> String {
        self.to_string().to_lowercase()
    }

    /// Returns the SQL condition for this key's row in `idem_effects`, whether or not a newer key replaced it.
    pub(crate) fn row(self) -> String {
        format!("effect_key IN ('{self}', '{}')", self.replaced())
    }

    /// The key as a hyphenated UUID of version 8 (<https://www.rfc-editor.org/rfc/rfc9562#section-5.8>).
    #[must_use]
    pub fn uuid(&self) -> String {
        let mut text = format!("{:032x}", self.0);
        for at in [20, 16, 12, 8] {
            text.insert(at, '-');
        }
        text
    }

    /// The key in double quotes: the structured-field string that the IETF's draft for the `Idempotency-Key` header
    /// asks for ([draft 07], which expired in April 2026). Most providers take the plain key.
    ///
    /// [draft 07]: https://datatracker.ietf.org/doc/html/draft-ietf-httpapi-idempotency-key-header-07
    #[must_use]
    pub fn structured(&self) -> String {
        format!("\"{self}\"")
    }
}

impl fmt::Display for EffectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digit = |position: u32| char::from(DIGITS[(self.0 >> (5 * position) & 31) as usize]);
        f.pad(&(0..26).rev().map(digit).collect::<String>())
    }
}

impl fmt::Debug for EffectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EffectKey({self})")
    }
}

impl FromStr for EffectKey {
    type Err = InvalidEffectKey;

    fn from_str(text: &str) -> Result<Self, InvalidEffectKey> {
        let text = text.trim_matches('"');
        let next = |bits: u128, byte: u8| {
            let digit = DIGITS.iter().position(|digit| digit.eq_ignore_ascii_case(&byte))?;
            Some(bits.checked_mul(32)? | digit as u128)
        };
        let key = if text.len() == 26 {
            text.bytes().try_fold(0, next).map(Self)
        } else {
            let key = u128::from_str_radix(&text.replace('-', ""), 16).ok().map(Self);
            key.filter(|key| key.uuid().eq_ignore_ascii_case(text))
        };
        key.ok_or(InvalidEffectKey)
    }
}

/// Lets reqwest and hyper take a key as a header's value. This never fails.
#[cfg(feature = "effects")]
impl TryFrom<&EffectKey> for http::HeaderValue {
    type Error = http::header::InvalidHeaderValue;

    fn try_from(key: &EffectKey) -> Result<Self, Self::Error> {
        key.to_string().try_into()
    }
}

#[cfg(feature = "effects")]
impl TryFrom<EffectKey> for http::HeaderValue {
    type Error = http::header::InvalidHeaderValue;

    fn try_from(key: EffectKey) -> Result<Self, Self::Error> {
        Self::try_from(&key)
    }
}

#[cfg(feature = "uuid")]
impl From<EffectKey> for uuid::Uuid {
    fn from(key: EffectKey) -> Self {
        Self::from_u128(key.0)
    }
}

/// A text that is not an [`EffectKey`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an effect's idempotency key is 26 letters and digits, or a hyphenated UUID")]
#[non_exhaustive]
pub struct InvalidEffectKey;

#[cfg(test)]
mod tests {
    use super::*;

    fn key(parts: [&str; 4], version: Option<i64>, generation: i64) -> EffectKey {
        let [namespace, consumer, key, effect] = parts;
        EffectKey::derive(namespace, None, Identity { consumer, key, version }, effect, generation)
    }

    /// If a release derived another key for the same effect, the provider would charge again.
    #[test]
    fn p13_a_key_derived_for_a_tenant_matches_its_pinned_value() {
        let tenant = Tenant::new("acme").ok();
        let consumer = "billing";
        let key = "42";
        let version = None;
        let key = EffectKey::derive(
            "shop",
            tenant.as_ref(),
            Identity { consumer, key, version },
            "charge",
            0,
        );
        assert_eq!(key.uuid(), "19100a9e-2629-8386-b76c-b01800d96c75");
    }

    #[test]
    fn p13_a_derived_key_matches_its_pinned_value_in_every_text_format() {
        let key = key(["shop", "billing", "42", "charge"], None, 0);
        assert_eq!(
            (&*key.to_string(), &*key.uuid()),
            ("6K25C3A447HTKAM1RZNWDJ5T4Q", "d3115835-1087-8ea6-aa07-1faf1b22e897")
        );
        for text in [key.to_string().to_lowercase(), key.uuid(), key.structured()] {
            assert_eq!(text.parse(), Ok(key));
        }
        for text in ["", "ff", &"Z".repeat(26), &"é".repeat(13)] {
            assert_eq!(text.parse::<EffectKey>(), Err(InvalidEffectKey));
        }
    }

    #[test]
    fn p13_keys_differ_if_any_input_or_the_boundary_between_inputs_differs() {
        let usual = ["shop", "billing", "refund:42", "charge"];
        let keys = std::collections::BTreeSet::from([
            key(usual, None, 0),
            key(usual, None, 1),
            key(usual, Some(0), 0),
            key(["shop", "billing:refund", "42", "charge"], None, 0),
            key(["shop", "billingrefund", ":42", "charge"], None, 0),
            key(["test", "billing", "refund:42", "charge"], None, 0),
            key(["shop", "billing", "|refund:42", "charge"], None, 0),
            key(["shop", "billing", "refund:42", "mail"], None, 0),
        ]);
        assert_eq!(keys.len(), 8);
    }
}
