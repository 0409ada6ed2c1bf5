//! `idem dead list` and `idem dead groups` list dead letters, singly or in groups. Also has the JSON form of both.

use idem::Backend;
use idem::failures::{Group, Letter};
use serde::Serialize;

use super::letters::{Letters, count};
use crate::args::FilterArgs;
use crate::commands::shared::Page;
use crate::failure::Failure;
use crate::report::Report;
use crate::text::{self, Align};

#[derive(Serialize)]
struct Document<'l> {
    #[serde(flatten)]
    page: Page,
    letters: Vec<LetterJson<'l>>,
}

/// Runs `idem dead list`: shows up to `limit` matching dead letters, starting after the id `after`.
pub(super) async fn run<DB: Backend>(
    letters: &Letters<'_, DB>,
    args: &FilterArgs,
    after: Option<i64>,
    limit: u32,
) -> Result<Report, Failure> {
    let filter = letters.filter(args);
    let rest = filter.clone().after(after.unwrap_or(0));

    // Read one extra row, from which `Page::cut` can tell whether another page follows.
    let entries = letters.table.list(&rest, limit.saturating_add(1)).await;
    let mut entries = entries.map_err(letters.explain())?;
    let total = letters.table.count(&filter).await.map_err(letters.explain())?;
    let document = Document {
        page: Page::cut(&mut entries, limit, total, |letter| letter.id),
        letters: entries.iter().map(LetterJson::from).collect(),
    };

    if total == 0 {
        // Say that nothing matches, with hints at what the user may have meant.
        return Report::new(letters.none(args).await?, &document);
    }

    let rows = entries.iter().map(|letter| {
        [
            letter.id.to_string(),
            text::shown(&letter.consumer),
            key(letter),
            letter.state.to_string(),
            text::number(letter.attempts),
            letters.age(letter.last_at),
            text::shown(&letter.error),
        ]
    });

    let text = document
        .page
        .text(["id", "consumer"], rows.collect(), &count(total), after);
    Report::new(text, &document)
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

#[derive(Serialize)]
struct Groups<'g> {
    total: u64,
    groups: Vec<GroupJson<'g>>,
}

/// Runs `idem dead groups`: shows one row for each group of matching dead letters with the same consumer and error.
pub(super) async fn groups<DB: Backend>(letters: &Letters<'_, DB>, args: &FilterArgs) -> Result<Report, Failure> {
    let groups = letters.table.groups(&letters.filter(args)).await;
    let groups = groups.map_err(letters.explain())?;
    let document = Groups {
        total: total(&groups),
        groups: groups.iter().map(GroupJson::from).collect(),
    };

    if groups.is_empty() {
        return Report::new(letters.none(args).await?, &document);
    }

    let mut table = text::Table::new(&[
        ("group", Align::Left),
        ("consumer", Align::Left),
        ("letters", Align::Right),
        ("newest", Align::Right),
        ("oldest", Align::Right),
        ("error", Align::Left),
    ]);
    for group in &groups {
        table.row([
            text::shown(&group.id),
            text::shown(&group.consumer),
            text::number(group.letters),
            letters.age(group.last_at),
            letters.age(group.first_at),
            text::shown(&group.error),
        ]);
    }

    table.wrap_last_column();
    let text = format!(
        "{table}{} in {}; `idem dead list --group GROUP` lists them",
        count(document.total),
        text::count(groups.len() as u64, "group", "groups")
    );
    Report::new(text, &document)
}

pub(super) fn total(groups: &[Group]) -> u64 {
    groups.iter().map(|group| group.letters).sum()
}

/// Summarizes the dead letters that a change will affect, in few enough lines to stay on the screen.
pub(super) fn summary(groups: &[Group]) -> String {
    const FEW: usize = 10;
    let (first, rest) = groups.split_at(groups.len().min(FEW));
    let line = |group: &Group| {
        let consumer = text::shown(&group.consumer);
        let error = text::shown(&group.error);
        format!("{} of `{consumer}`: {error}", count(group.letters))
    };

    let mut lines: Vec<String> = first.iter().map(line).collect();
    if !rest.is_empty() {
        let others = text::count(rest.len() as u64, "other group", "other groups");
        lines.push(format!("{} in {others}", count(total(rest))));
    }

    lines.join("\n")
}

#[derive(Serialize)]
pub(super) struct LetterJson<'l> {
    id: i64,
    consumer: &'l str,
    key: Option<&'l str>,
    /// The message's id, which identifies a dead letter that has no key.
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

impl<'l> From<&'l Letter> for LetterJson<'l> {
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
pub(super) struct GroupJson<'g> {
    group: &'g str,
    consumer: &'g str,
    letters: u64,
    first_at: String,
    last_at: String,
    error: &'g str,
}

impl<'g> From<&'g Group> for GroupJson<'g> {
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
