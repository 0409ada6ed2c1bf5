use std::borrow::Cow;

use idem::outbox::Outgoing;

/// An event's headers, and then its CloudEvents attributes under the prefix of the protocol's binding.
pub(crate) fn all<'e>(event: &'e Outgoing, prefix: &'static str) -> impl Iterator<Item = (Cow<'e, str>, &'e str)> {
    let attributes = event.cloud_events();
    let attributes = attributes.map(move |(name, value)| (format!("{prefix}{name}").into(), value));
    event
        .headers()
        .map(|(name, value)| (name.into(), value))
        .chain(attributes)
}
