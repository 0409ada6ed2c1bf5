//! Tells apart Debezium's CloudEvents that share an id, as the rows of a snapshot or a COPY do.
//!
//! The first to arrive claims the id, with a hash of its data as the fingerprint. An event with other data then claims `ID#HASH`. So
//! the claims of earlier releases, which have no fingerprint, still make their events duplicates.

use std::sync::Arc;

use idem::Received;
use idem::error::AsError as _;
use idem::internal::decode::exact_header;

use crate::message::reader::{OpenEnvelope, Reader};
use crate::service::content::Content;
use crate::service::handler::Delivering;

/// Whether this id is one that Debezium has made from a position in the database's log.
pub(super) fn is_position(id: &str, opened: &OpenEnvelope) -> bool {
    let attribute = |name| exact_header(&opened.headers, name).unwrap_or_default();
    opened.is_cloud_event
        && attribute("ce-source").starts_with(b"/debezium/")
        && attribute("ce-id").starts_with(b"name:")
        && id.as_bytes().ends_with(attribute("ce-id"))
}

/// Returns the data that an event had before an operator corrected its dead letter. A redelivery has that data too.
pub(super) fn original_data(received: &Received, reader: &Reader) -> Option<Vec<u8>> {
    let original = received.original_payload()?;
    let opened = reader.open(original, received.headers()).ok()??;
    Some(opened.payload(original).to_vec())
}

/// Delivers an event under its id, or under a longer one if that belongs to another event.
pub(super) fn deliver(
    received: Received,
    original_data: Option<Vec<u8>>,
    mut content: Content,
    start: impl Fn(&Content) -> Delivering + Send + 'static,
) -> Delivering {
    Box::pin(async move {
        let hash = received.compare_content(original_data.as_deref().unwrap_or(content.payload()));
        match start(&content).await {
            Err(error) if received.has_other_content(error.as_error()) => {}
            result => return result,
        }
        content.id = Arc::from(format!("{}#{hash}", content.id));
        start(&content).await
    })
}
