//! Decodes a JSON payload, which may be gzipped. The errors are the texts for `LetterError::Decode`.

use std::sync::OnceLock;

use serde::Deserialize;
use serde_json::Deserializer;

use crate::util::decode::bytes::{is_gzip, without_byte_order_mark};
use crate::util::decode::cause;
use crate::util::decode::headers::Headers;
use crate::util::decode::undecoded::Undecoded;

/// Caches the decompressed bytes of a gzipped payload, so that decoded values can borrow from them.
#[derive(Default)]
pub(crate) struct InflateCache(OnceLock<Box<Result<Vec<u8>, String>>>);

/// A clone starts with an empty cache. A consumer's loop gives each attempt a clone, so a message that waits for its
/// next attempt keeps only its compressed bytes in memory.
impl Clone for InflateCache {
    fn clone(&self) -> Self {
        Self::default()
    }
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(
    payload: &'a [u8],
    headers: &Headers,
    inflated: &'a InflateCache,
) -> Result<T, Undecoded> {
    let text = text(payload, inflated).map_err(Undecoded::plain)?;
    serde_json::from_slice(text).map_err(|error| {
        // Decode again with path tracking, to name the field at fault. Tracking is slow, so it is only used after a
        // failure.
        let tracked = serde_path_to_error::deserialize::<_, T>(&mut Deserializer::from_slice(text));
        let path = tracked.err().map(|error| error.path().to_string());
        cause::explain(text, headers, &error, &path.unwrap_or_default())
    })
}

/// Returns a payload's JSON text: decompressed if it is gzip, and without a byte order mark.
pub(super) fn text<'a>(payload: &'a [u8], inflated: &'a InflateCache) -> Result<&'a [u8], String> {
    let text = if is_gzip(payload) {
        inflated.0.get_or_init(|| Box::new(inflate(payload))).as_deref()?
    } else {
        payload
    };
    Ok(without_byte_order_mark(text))
}

#[cfg(feature = "gzip")]
fn inflate(payload: &[u8]) -> Result<Vec<u8>, String> {
    const MAX_MEBIBYTES: usize = 16;

    match crate::util::decode::bytes::inflate(payload, MAX_MEBIBYTES << 20) {
        Err(error) => Err(format!(
            "it is gzip, but damaged or cut short ({error}); publish it again"
        )),
        Ok(inflated) if inflated.len() > MAX_MEBIBYTES << 20 => Err(format!(
            "it is gzip, and inflates to more than {MAX_MEBIBYTES} MiB; send smaller messages, or inflate `payload()` yourself"
        )),
        Ok(inflated) => Ok(inflated),
    }
}

#[cfg(not(feature = "gzip"))]
fn inflate(_: &[u8]) -> Result<Vec<u8>, String> {
    Err("it is compressed with gzip; enable the feature `gzip` of idem-sqlx".to_owned())
}
