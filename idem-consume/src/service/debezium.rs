//! Tells apart Debezium's CloudEvents that share an id, as the rows of a snapshot or a COPY do. Each is delivered as `ID#HASH`, with
//! a hash of its table and its data.

use std::sync::Arc;

use idem::Backend;
use idem::internal::decode::exact_header;
use idem::internal::{earlier_id, id_with_content};
use idem::retention::Handler as Declared;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::message::Message;
use crate::message::reader::{OpenEnvelope, Reader};

/// The attributes that say which table an event is from.
const TABLE: [&str; 4] = [
    "ce-iodebeziumdb",
    "ce-iodebeziumschema",
    "ce-iodebeziumtable",
    "ce-iodebeziumcollection",
];

/// An event's data under `json.schemas.enable`. Its schema changes with each migration, also in a row that is sent again.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WithSchema<'a> {
    #[serde(borrow)]
    schema: &'a RawValue,
    #[serde(borrow)]
    payload: &'a RawValue,
}

/// The schema of an event's data. Its fields are the row before and after the change.
#[derive(Deserialize)]
struct Schema {
    fields: Vec<Member>,
}

/// One of a schema's fields.
#[derive(Deserialize)]
struct Member {
    field: String,
    #[serde(rename = "type")]
    kind: String,
    name: Option<String>,
}

impl WithSchema<'_> {
    /// The name of the row's schema, such as `shop.public.orders.Value`, which a migration does not change.
    fn row_schema_name(&self) -> Option<String> {
        let schema: Schema = serde_json::from_str(self.schema.get()).ok()?;
        let mut fields = schema.fields.into_iter();
        fields
            .find(|member| member.field == "after" && member.kind == "struct")?
            .name
    }
}

/// Whether this handler's key is an id that Debezium has made from a position in the database's log. A handler with a version or a
/// fingerprint compares messages in its own way.
pub(super) fn is_keyed_by_position(handler: &Declared, id: &str, opened: &OpenEnvelope) -> bool {
    let attribute = |name| exact_header(&opened.headers, name).unwrap_or_default();
    opened.is_cloud_event
        && attribute("ce-source").starts_with(b"/debezium/")
        && attribute("ce-id").starts_with(b"name:")
        && id.as_bytes().ends_with(attribute("ce-id"))
        && handler.is_keyed_by_message_id()
        && !handler.has_version
        && !handler.has_argument("fingerprint")
}

/// Returns the id under which the handler gets this event.
pub(super) async fn id_of_row<DB: Backend>(
    handler: &Declared,
    reader: &Reader,
    message: &Message<DB>,
    opened: &OpenEnvelope,
) -> Result<Arc<str>, idem::Error> {
    // If an operator has corrected the event's dead letter, go by what it was before. A redelivery has that data too.
    let payload = message.received.original_payload().unwrap_or(message.payload());
    let original = match message.received.original_payload() {
        Some(original) => reader.open(original, message.headers()).ok().flatten(),
        None => None,
    };
    let event = original.as_deref().unwrap_or(opened);
    let data = event.payload(payload);
    let with_schema = serde_json::from_slice::<WithSchema<'_>>(data).ok();
    let row = with_schema.as_ref().map_or(data, |both| both.payload.get().as_bytes());
    let table = TABLE.map(|name| exact_header(&event.headers, name).unwrap_or_default());
    let mut id = id_with_content(message.id(), &table, row);

    // Under `extension.attributes.enable=false`, only the schema names the table. 0.2.0 has claimed such rows without it.
    let mut without_table = None;
    if table.iter().all(|attribute| attribute.is_empty())
        && let Some(name) = with_schema.as_ref().and_then(WithSchema::row_schema_name)
    {
        let with_table = id_with_content(message.id(), &[name.as_bytes()], row);
        without_table = Some(std::mem::replace(&mut id, with_table));
    }
    let earlier = earlier_id(message.pool(), handler, message.id(), data, without_table).await?;
    Ok(earlier.unwrap_or(id).into())
}
