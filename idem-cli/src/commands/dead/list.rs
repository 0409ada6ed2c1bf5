use idem::failures::Letter;
use serde::Serialize;

use super::document::OfLetter;
use super::letters::{Letters, count};
use crate::args::FilterArgs;
use crate::failure::Failure;
use crate::report::Report;
use crate::store::Store;
use crate::text::{self, Align};

#[derive(Serialize)]
struct Document<'l> {
    /// On all pages.
    total: u64,
    /// What --after takes for the next page, if there is one.
    next_after: Option<i64>,
    letters: Vec<OfLetter<'l>>,
}

pub(super) async fn run<DB: Store>(
    letters: &Letters<'_, DB>,
    args: &FilterArgs,
    after: Option<i64>,
    limit: u32,
) -> Result<Report, Failure> {
    let filter = letters.filter(args);
    let rest = filter.clone().after(after.unwrap_or(0));
    let page = letters.table.list(&rest, limit.saturating_add(1)).await;
    let mut page = page.map_err(letters.explain())?;
    let has_more = page.len() > limit as usize;
    page.truncate(limit as usize);
    let total = letters.table.count(&filter).await.map_err(letters.explain())?;
    let document = Document {
        total,
        next_after: page.last().filter(|_| has_more).map(|letter| letter.id),
        letters: page.iter().map(OfLetter::from).collect(),
    };
    if total == 0 {
        return Report::new(letters.none(args).await?, &document);
    }
    let mut table = text::Table::new(&[
        ("id", Align::Right),
        ("consumer", Align::Left),
        ("key", Align::Left),
        ("state", Align::Left),
        ("attempts", Align::Right),
        ("age", Align::Right),
        ("error", Align::Left),
    ]);
    for letter in &page {
        table.row([
            letter.id.to_string(),
            text::shown(&letter.consumer),
            key(letter),
            letter.state.to_string(),
            text::number(letter.attempts),
            letters.clock.age(letter.last_at),
            text::shown(&letter.error),
        ]);
    }
    table.clip_last_column();
    let foot = text::page(page.len(), count(total), after, document.next_after);
    Report::new(format!("{table}{foot}"), &document)
}

fn key(letter: &Letter) -> String {
    let key = text::key(match (&letter.key, &letter.business_key) {
        (Some(key), _) => text::shown(key),
        (None, Some(key)) => format!("(business) {}", text::shown(key)),
        (None, None) => match &letter.message_id {
            Some(id) => format!("(id) {}", text::shown(id)),
            None => "(none)".to_owned(),
        },
    });
    match letter.version {
        Some(version) => format!("{key} v{version}"),
        None => key,
    }
}
