use idem::failures::Group;
use serde::Serialize;

use super::document::OfGroup;
use super::letters::{Letters, count};
use crate::args::FilterArgs;
use crate::failure::Failure;
use crate::report::Report;
use crate::store::Store;
use crate::text::{self, Align};

#[derive(Serialize)]
struct Document<'g> {
    total: u64,
    groups: Vec<OfGroup<'g>>,
}

pub(super) async fn run<DB: Store>(letters: &Letters<'_, DB>, args: &FilterArgs) -> Result<Report, Failure> {
    let groups = letters.table.groups(&letters.filter(args)).await;
    let groups = groups.map_err(letters.explain())?;
    let document = Document {
        total: total(&groups),
        groups: groups.iter().map(OfGroup::from).collect(),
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
            letters.clock.age(group.last_at),
            letters.clock.age(group.first_at),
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

/// What a change is about to hit, in few enough lines to stay on the screen.
pub(super) fn summary(groups: &[Group]) -> String {
    const FEW: usize = 10;
    let (first, rest) = groups.split_at(groups.len().min(FEW));
    let line = |group: &Group| {
        let (consumer, error) = (text::shown(&group.consumer), text::shown(&group.error));
        format!("{} of `{consumer}`: {error}", count(group.letters))
    };
    let mut lines: Vec<String> = first.iter().map(line).collect();
    if !rest.is_empty() {
        let others = text::count(rest.len() as u64, "other group", "other groups");
        lines.push(format!("{} in {others}", count(total(rest))));
    }
    lines.join("\n")
}
