//! Decodes a JSON payload, which may be gzipped. The errors are the texts for `LetterError::Decode`.

use std::sync::OnceLock;

use serde::Deserialize;
use serde_json::Deserializer;

use crate::util::decode::cause;
use crate::util::decode::headers::Headers;

const BYTE_ORDER_MARK: &[u8] = b"\xEF\xBB\xBF";
/// The first two bytes of gzip data. See <https://www.rfc-editor.org/rfc/rfc1952#section-2.3.1>.
const GZIP: &[u8] = b"\x1F\x8B";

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
) -> Result<T, String> {
    let text = text(payload, inflated)?;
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
    let text = if payload.starts_with(GZIP) {
        inflated.0.get_or_init(|| Box::new(inflate(payload))).as_deref()?
    } else {
        payload
    };
    Ok(text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text))
}

#[cfg(feature = "gzip")]
fn inflate(payload: &[u8]) -> Result<Vec<u8>, String> {
    use std::io::Read as _;

    // Limit the decompressed size, because a few kilobytes of gzip can expand to many megabytes.
    const MAX_MEBIBYTES: u64 = 16;

    let mut reader = flate2::bufread::MultiGzDecoder::new(payload).take((MAX_MEBIBYTES << 20) + 1);
    let mut inflated = Vec::new();
    match reader.read_to_end(&mut inflated) {
        Err(error) => Err(format!(
            "it is gzip, but damaged or cut short ({error}); publish it again"
        )),
        Ok(_) if reader.limit() == 0 => Err(format!(
            "it is gzip, and inflates to more than {MAX_MEBIBYTES} MiB; send smaller messages, or inflate `payload()` yourself"
        )),
        Ok(_) => Ok(inflated),
    }
}

#[cfg(not(feature = "gzip"))]
fn inflate(_: &[u8]) -> Result<Vec<u8>, String> {
    Err("it is compressed with gzip; enable the feature `gzip` of idem-sqlx".to_owned())
}
