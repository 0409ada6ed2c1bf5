//! Letters and groups as JSON.

use idem::failures::{Group, Letter};
use serde::Serialize;

use crate::text;

#[derive(Serialize)]
pub(super) struct OfLetter<'l> {
    id: i64,
    consumer: &'l str,
    key: Option<&'l str>,
    /// For a letter without a key.
    message_id: Option<&'l str>,
    business_key: Option<&'l str>,
    version: Option<i64>,
    state: String,
    attempts: u32,
    first_at: String,
    last_at: String,
    group: &'l str,
    error: &'l str,
}

impl<'l> From<&'l Letter> for OfLetter<'l> {
    fn from(letter: &'l Letter) -> Self {
        Self {
            id: letter.id,
            consumer: &letter.consumer,
            key: letter.key.as_deref(),
            message_id: letter.message_id.as_deref(),
            business_key: letter.business_key.as_deref(),
            version: letter.version,
            state: letter.state.to_string(),
            attempts: letter.attempts,
            first_at: text::rfc3339(letter.first_at),
            last_at: text::rfc3339(letter.last_at),
            group: &letter.group,
            error: &letter.error,
        }
    }
}

#[derive(Serialize)]
pub(super) struct OfGroup<'g> {
    group: &'g str,
    consumer: &'g str,
    letters: u64,
    first_at: String,
    last_at: String,
    error: &'g str,
}

impl<'g> From<&'g Group> for OfGroup<'g> {
    fn from(group: &'g Group) -> Self {
        Self {
            group: &group.id,
            consumer: &group.consumer,
            letters: group.letters,
            first_at: text::rfc3339(group.first_at),
            last_at: text::rfc3339(group.last_at),
            error: &group.error,
        }
    }
}
