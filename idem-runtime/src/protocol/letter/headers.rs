//! The stored form of headers: each name and each value after its length, as in `6:tenant4:acme`.

pub(crate) type Headers = Vec<(String, Vec<u8>)>;

pub(crate) fn encode(headers: &[(String, Vec<u8>)]) -> Vec<u8> {
    let parts = headers.iter().flat_map(|(name, value)| [name.as_bytes(), value]);
    parts
        .flat_map(|part| [format!("{}:", part.len()).as_bytes(), part].concat())
        .collect()
}

/// Returns the headers, and the bytes that follow them.
pub(crate) fn decode(mut stored: &[u8]) -> (Headers, &[u8]) {
    let mut headers = Vec::new();
    while let (Some(name), Some(value)) = (part(&mut stored), part(&mut stored)) {
        headers.push((String::from_utf8_lossy(name).into_owned(), value.to_vec()));
    }
    (headers, stored)
}

fn part<'a>(stored: &mut &'a [u8]) -> Option<&'a [u8]> {
    let colon = stored.iter().position(|byte| *byte == b':')?;
    let length = str::from_utf8(&stored[..colon]).ok()?.parse().ok()?;
    let (part, rest) = stored[colon + 1..].split_at_checked(length)?;
    *stored = rest;
    Some(part)
}
