//! Reports what `idem prune --dry-run` would remove.

use idem::retention::{Due, Retain};
use serde::Serialize;

use super::skipped;
use crate::failure::Failure;
use crate::report::Report;
use crate::text::{self, Align};

#[derive(Serialize)]
struct Preview<'d> {
    dry_run: bool,
    claims: u64,
    business_keys: u64,
    /// How many dead letters have expired. For a `gapless` handler, a real run may keep some of them, or replay them
    /// once the previous version's dead letter is gone.
    letters: u64,
    consumers: Vec<DueDocument<'d>>,
    without_window: &'d [String],
}

#[derive(Serialize)]
struct DueDocument<'d> {
    consumer: &'d str,
    claims: u64,
    business_keys: u64,
    oldest: Option<&'d str>,
}

/// Builds the output of `idem prune --dry-run`. `due` has each consumer's expired claims, and `letters` is the number
/// of expired dead letters. `retain` is the value of `--retain`.
pub(super) fn report(
    due: &[Due],
    letters: u64,
    without_window: &[String],
    retain: Option<Retain>,
) -> Result<Report, Failure> {
    let note = skipped::note(without_window, retain);
    let document = Preview {
        dry_run: true,
        claims: due.iter().map(|due| due.claims).sum(),
        business_keys: due.iter().map(|due| due.business_keys).sum(),
        letters,
        consumers: due
            .iter()
            .map(|due| DueDocument {
                consumer: &due.consumer,
                claims: due.claims,
                business_keys: due.business_keys,
                oldest: due.oldest.as_deref(),
            })
            .collect(),
        without_window,
    };

    if document.claims == 0 && letters == 0 {
        return Report::new(
            format!("nothing is past its window; nothing would be removed{note}"),
            &document,
        );
    }

    let mut table = text::Table::new(&[
        ("consumer", Align::Left),
        ("claims past their window", Align::Right),
        ("business keys", Align::Right),
        ("oldest", Align::Left),
    ]);
    for due in due {
        table.row([
            text::shown(&due.consumer),
            text::number(due.claims),
            text::number(due.business_keys),
            due.oldest.as_deref().map_or_else(String::new, text::time),
        ]);
    }

    let claims = text::count(document.claims, "claim", "claims");
    let letters = text::count(letters, "dead letter", "dead letters");
    let what = match (document.claims, document.letters) {
        (_, 0) => format!("{table}{claims}"),
        (0, _) => letters,
        _ => format!("{table}{claims} and {letters}"),
    };

    let text = format!("{what} would be removed; nothing was changed (--dry-run){note}");
    Report::new(text, &document)
}
