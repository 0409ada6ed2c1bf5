//! Takes a payload out of its byte order mark and its compression.

/// Returns the text after its byte order mark, if it has one.
#[must_use]
pub fn without_byte_order_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

/// Whether the payload begins as [gzip](https://www.rfc-editor.org/rfc/rfc1952#section-2.3.1) does.
#[must_use]
pub fn is_gzip(payload: &[u8]) -> bool {
    payload.starts_with(b"\x1F\x8B")
}

/// Inflates gzip. It stops one byte after `limit`, because a few kilobytes can expand to gigabytes.
///
/// # Errors
///
/// Fails if the payload is damaged, or is not gzip.
#[cfg(feature = "inflate")]
pub fn inflate(payload: &[u8], limit: usize) -> std::io::Result<Vec<u8>> {
    use std::io::Read as _;

    let mut inflated = Vec::new();
    let reader = flate2::bufread::MultiGzDecoder::new(payload);
    reader.take(limit as u64 + 1).read_to_end(&mut inflated)?;
    Ok(inflated)
}
