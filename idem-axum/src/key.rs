//! Reads the `Idempotency-Key` header.

use axum::http::HeaderMap;

use crate::problem::Problem;

const MAX_KEY_LENGTH: usize = 255;

/// The request's key, or `None` if it has no such header.
pub(crate) fn of(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let mut values = headers.get_all("idempotency-key").iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    let text = value.to_str().ok().filter(|_| values.next().is_none());
    let key = text.and_then(parse);
    let key = key.filter(|key| (1..=MAX_KEY_LENGTH).contains(&key.len()) && !key.contains('\t'));
    key.map(Some).ok_or(Problem::MalformedKey)
}

/// Accepts a string of RFC 8941, as the draft asks, and a key without quotes, as most clients send it.
fn parse(text: &str) -> Option<String> {
    let Some(quoted) = text.strip_prefix('"') else {
        // A proxy may join two headers with a comma.
        return (!text.contains(['"', ','])).then(|| text.to_owned());
    };
    let (mut key, mut rest) = (String::new(), quoted.chars());
    loop {
        match rest.next()? {
            '"' => break,
            '\\' => key.push(rest.next().filter(|escaped| matches!(escaped, '"' | '\\'))?),
            other => key.push(other),
        }
    }
    // The draft defines no parameters, so any that follow the string are ignored.
    let rest = rest.as_str();
    (rest.is_empty() || rest.starts_with(';') && !rest.contains(',')).then_some(key)
}
