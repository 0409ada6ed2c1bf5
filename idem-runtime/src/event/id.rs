//! Derives the ids of events, and the hashes of their keys.

use std::fmt;
use std::str::FromStr;

use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::message::key::{Identity, Key, KeyWriter};
use crate::message::tenant::Tenant;

/// The id of an event, which displays as a hyphenated UUID. Receivers use it as their key.
///
/// In a delivery, it is 122 bits of a SHA-256 digest of the consumer, the business key or else the message's key, the
/// version, the event's name, the number of earlier events with that name, and the [`Tenant`](crate::Tenant) if there is
/// one. So a body that runs again publishes the same ids. Different inputs are never encoded alike, so two ids collide
/// as rarely as two random UUIDs.
///
/// That includes a message whose claim was pruned or forgotten: receivers that remember its first run drop the events
/// of its second. Two services that handle the same messages and publish under the same name need different consumer
/// names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct EventId(Uuid);

impl EventId {
    /// Derives the id of an event in a delivery. `number` counts the message's earlier events with the same name.
    pub(crate) fn for_message(tenant: Option<&Tenant>, identity: Identity<'_>, name: &str, number: usize) -> Self {
        let version = identity.version.map_or_default(|version| version.to_string());
        let number = number.to_string();
        Self::derive(
            tenant,
            &["idem event", identity.consumer, identity.key, &version, name, &number],
        )
    }

    /// Derives the id that `Event::id_from` asks for.
    pub(crate) fn for_key(tenant: Option<&Tenant>, key: &str, name: &str) -> Self {
        Self::derive(tenant, &["idem event of a key", key, name])
    }

    pub(crate) fn fresh() -> Self {
        Self(Uuid::now_v7())
    }

    /// Whether this is a UUID of one of the two versions that events have.
    #[doc(hidden)]
    #[must_use]
    pub fn may_be(id: &str) -> bool {
        Uuid::try_parse(id).is_ok_and(|uuid| matches!(uuid.get_version_num(), 7 | 8))
    }

    /// Hashes the parts and the tenant into a UUID of version 8: <https://www.rfc-editor.org/rfc/rfc9562#section-5.8>
    fn derive(tenant: Option<&Tenant>, parts: &[&str]) -> Self {
        let digest = digest(parts.iter().copied().chain(tenant.map(Tenant::name)));
        Self(uuid::Builder::from_custom_bytes(digest.to_be_bytes()).into_uuid())
    }
}

/// Hashes an ordering key into the 63 bits that the table stores. If two keys collide, their events merely wait for
/// each other.
pub(crate) fn key_hash(key: &str) -> i64 {
    i64::try_from(digest([key]) >> 65).unwrap_or_default()
}

fn digest<'a>(parts: impl IntoIterator<Item = &'a str>) -> u128 {
    let mut digest = Sha256::new();
    for part in parts {
        digest.update(part.len().to_string());
        digest.update(":");
        digest.update(part);
    }
    let bytes = digest.finalize().into_iter().take(16);
    bytes.fold(0, |bits, byte| bits << 8 | u128::from(byte))
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for EventId {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<Self, uuid::Error> {
        text.parse().map(Self)
    }
}

impl From<EventId> for Uuid {
    fn from(id: EventId) -> Self {
        id.0
    }
}

#[diagnostic::do_not_recommend]
impl Key for EventId {
    fn write(&self, key: &mut KeyWriter) {
        key.part(&self.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id([consumer, key, name]: [&str; 3], version: Option<i64>, number: usize) -> EventId {
        EventId::for_message(None, Identity { consumer, key, version }, name, number)
    }

    /// If a release derived other ids, receivers would apply events again. If it derived other hashes, a key's new
    /// events could overtake those that an older program wrote.
    #[test]
    fn p14_derived_ids_and_hashes_match_their_pinned_values() {
        let id = id(["shipping", "42", "orders.shipped"], None, 0);
        assert_eq!(id.to_string(), "c0fa47d5-661a-87a4-89a1-733c649c9efa");
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(
            EventId::for_key(None, "42", "orders.placed").to_string(),
            "e36c3a8f-30d5-8c3d-a8f3-f4c3e035faf6"
        );
        let tenant = Tenant::new("acme").ok();
        let id = EventId::for_key(tenant.as_ref(), "42", "orders.placed");
        assert_eq!(id.to_string(), "2eda5498-0a46-8d39-8542-ceed5ef6dfff");
        assert_eq!(key_hash("42"), 7_248_587_962_382_808_208);
    }

    #[test]
    fn p14_ids_differ_if_any_input_or_the_boundary_between_inputs_differs() {
        let usual = ["shipping", "order:42", "sent1"];
        let ids = std::collections::BTreeSet::from([
            id(usual, None, 1),
            id(usual, None, 0),
            id(usual, Some(0), 1),
            id(usual, Some(1), 1),
            id(["shipping", "order:42", "sent"], None, 11),
            id(["shipping:order", "42", "sent1"], None, 1),
            id(["shipping", "|order:42", "sent1"], None, 1),
            id(["billing", "order:42", "sent1"], None, 1),
            EventId::for_key(None, "order:42", "sent1"),
        ]);
        assert_eq!(ids.len(), 9);
    }
}
