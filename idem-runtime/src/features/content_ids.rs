//! Tells apart messages that have one id, by adding a hash of their content to it.

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::error::step::Step;
use crate::message::fingerprint::{Comparison, Digest};
use crate::message::key::EncodedKey;
use crate::protocol::autonomous;
use crate::registry::Handler;
use crate::util::content_hash::ContentHash;

/// Returns `ID#HASH`, with a hash of these labels and this content. It goes into keys, and so must never change. Whitespace and the
/// order of keys in JSON make no difference.
#[must_use]
pub fn id_with_content(id: &str, labels: &[&[u8]], content: &[u8]) -> String {
    format!("{id}#{}", hash(labels, content))
}

/// Returns the id under which an earlier release has claimed the message with this content, if one has.
///
/// 0.1.9 let the first message claim the plain id, with a hash of its content as the fingerprint, and gave the others that hash in
/// their ids. A claim of an earlier release has no fingerprint, and stands for all messages with its id. `id_in_0_2_0` is the
/// id that 0.2.0 has given the message, if that differs from today's.
///
/// # Errors
///
/// If the database fails.
pub async fn earlier_id<DB: Backend>(
    pool: &Pool<DB>,
    handler: &Handler,
    id: &str,
    content: &[u8],
    id_in_0_2_0: Option<String>,
) -> Result<Option<String>, Error> {
    let hash = hash(&[], content);
    let with_hash = format!("{id}#{hash}");
    // The delivery reports an invalid key.
    let (Ok(plain), Ok(hashed)) = (EncodedKey::new(id), EncodedKey::new(&with_hash)) else {
        return Ok(Some(id.to_owned()));
    };

    let sql = DB::SYNTAX;
    let consumer = sql.literal(handler.consumer);
    let key_in_0_2_0 = id_in_0_2_0.as_deref().and_then(|id| EncodedKey::new(id).ok());
    let keys = [&plain, &hashed].into_iter().chain(&key_in_0_2_0);
    let keys = one_of("message_id", keys.map(|key| sql.literal(key.as_str())));
    let from = |table| format!("SELECT message_id, fingerprint FROM {table} WHERE consumer = {consumer} AND {keys}");
    let mut select = from("processed_messages");
    if handler.has_argument("time") && DB::FIND_CLAIMS_BY_DAY.is_some() {
        select = format!("{select} UNION ALL {}", from("processed_messages_by_day"));
    }

    let digest = Digest::compute(&hash).ok();
    for row in autonomous::run_on_or(pool, &select, failed).await?.rows {
        let key = row.text(0).map_err(failed)?;
        if key == hashed.as_str() {
            return Ok(Some(with_hash));
        }
        if key != plain.as_str() {
            return Ok(id_in_0_2_0);
        }
        let is_its = |stored: Vec<u8>| digest.is_some_and(|digest| digest.compare(&stored) == Comparison::Same);
        if row.optional_bytes(1).map_err(failed)?.is_none_or(is_its) {
            return Ok(Some(id.to_owned()));
        }
    }
    Ok(None)
}

fn hash(labels: &[&[u8]], content: &[u8]) -> String {
    let mut hash = ContentHash::default();
    for label in labels {
        hash.add(label);
    }
    let hash = hash.clone().with_json(content).unwrap_or_else(|| {
        hash.add("bytes");
        hash.add(content);
        hash
    });
    hex::encode(&hash.finish()[..16])
}

fn failed(error: sqlx::Error) -> Error {
    Error::database(Step::Claim)(error)
}
