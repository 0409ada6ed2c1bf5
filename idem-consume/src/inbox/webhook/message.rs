//! Builds the inbox row for a verified message, and prefixes its id and type with the sender's name.

use axum::body::Bytes;
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use idem::Event;
use idem::internal::{NewRow, decode};
use idem::message::InvalidEvent;
use sha2::{Digest as _, Sha256};

use crate::inbox::webhook::verified::{Payload, Verified};
use crate::inbox::webhook::{TENANT_HEADER, Webhook};
use crate::message::id::Id;

const LONGEST_ID: usize = 255;

/// The request's body, which becomes the payload of each message that has no `Verified::payload`.
#[derive(Clone)]
pub(super) struct RequestBody<'a> {
    content_type: &'a str,
    bytes: Bytes,
}

impl<'a> RequestBody<'a> {
    pub(super) fn new(headers: &'a HeaderMap, bytes: Bytes) -> Self {
        let given = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let usable = given.filter(|text| (1..256).contains(&text.len()) && !text.contains('\t'));
        Self {
            content_type: usable.unwrap_or("application/octet-stream"),
            bytes,
        }
    }
}

/// Converts one verified message of a webhook request to a row for `inbox`. Its payload is the request's body, unless
/// the verifier has set another. The sender's name, if any, precedes its type and its id. The error says why the
/// message cannot be stored.
pub(super) fn row(webhook: &Webhook, inbox: &str, message: Verified, body: RequestBody<'_>) -> Result<NewRow, String> {
    if message.id.is_empty() || message.kind.is_empty() {
        return Err("the id or the type of a message is empty".to_owned());
    }
    let payload = message.payload.unwrap_or_else(|| Payload {
        content_type: body.content_type.to_owned(),
        // This copies the bytes only if another message needs them too.
        bytes: body.bytes.into(),
    });
    let sender = webhook.sender_name();
    let kind = match sender {
        Some(sender) => format!("{sender}:{}", message.kind),
        None => message.kind,
    };
    // Create the event without a payload, and add the payload to the row at the end, because an event's payload is
    // limited to what brokers accept.
    let mut event = Event::bytes(kind, payload.content_type, []);

    // For a sender without a name, keep the topic that earlier releases gave this message, since routes may rely on it.
    if sender.is_none()
        && let Some(topic) = message.released_kind
    {
        event = event.topic(topic);
    }

    // Take the ordering key from the verifier, or else from the field of the payload that the webhook names.
    let key_in_payload = || Id::Field(webhook.key?).value(&payload.bytes, &[]).ok();
    if let Some(key) = message.key.or_else(key_in_payload) {
        event = event.key(key);
    }
    for (name, value) in message.headers {
        // Refuse a header with the tenant's name. Only `Verified::tenant` may set it, so that forwarding a request's
        // headers cannot forge the tenant.
        if name.eq_ignore_ascii_case(TENANT_HEADER) {
            return Err(InvalidEvent::Reserved(name).to_string());
        }
        event = event.header(name, value);
    }
    if let Some(tenant) = &message.tenant {
        event = event.header(TENANT_HEADER, tenant);
    }
    let id = scoped_id(sender, message.tenant.as_deref(), &message.id);
    let row = NewRow::message(inbox, &id, event).map_err(|error| error.to_string())?;
    Ok(row.with_payload(payload.bytes))
}

/// Whether the row has a key, or the field for one, which may be `null`. A pointer to an object or an array stops short of the key.
pub(super) fn has_field(row: &NewRow, pointer: &str) -> bool {
    if row.lane().is_some() {
        return true;
    }
    let field = decode::field(row.payload(), &[], pointer);
    matches!(field, Ok(Some(field)) if !field.is_object() && !field.is_array())
}

/// Returns the id as `SENDER:ID` or `SENDER/TENANT:ID`, or a hash of that if it is too long. Claims are stored under
/// these ids, so the form must never change.
fn scoped_id(sender: Option<&str>, tenant: Option<&str>, id: &str) -> String {
    let name = sender.unwrap_or_default();
    let scoped = match (sender, tenant) {
        (None, None) => return id.to_owned(),
        (Some(_), None) => format!("{name}:{id}"),
        // Escape the tenant's colons. The tenant then ends at the first colon, so two different messages never get the
        // same id.
        (_, Some(tenant)) => format!("{name}/{}:{id}", tenant.replace('%', "%25").replace(':', "%3A")),
    };
    if scoped.len() <= LONGEST_ID {
        return scoped;
    }
    format!("{name}#{}", hex::encode(Sha256::digest(scoped)))
}
