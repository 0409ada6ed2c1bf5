//! Asks for confirmation of a plan for many rows, and applies it.

use idem::Backend;
use idem::operator::{Change, Disposition};
use maud::{Html, html};

use crate::app::App;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::Reply;
use crate::text::count;
use crate::view::parts::{consequences, heading, hidden_fields};
use crate::visit::Visit;

/// What a page adds to a plan's own description.
pub(super) struct Question {
    /// The URL and the name of the page that the visitor has come from.
    pub(super) back: (String, &'static str),
    /// The form's fields, from which the plan can be restored.
    pub(super) fields: Params,
    pub(super) notes: Html,
    /// The first of the selected rows.
    pub(super) sample: Vec<Html>,
}

pub(super) fn ask(visit: &Visit, plan: &impl Change, question: Question) -> Reply {
    let preview = plan.preview();
    let label = format!("{} {}", preview.verb, count(preview.selected, preview.noun));
    let Question {
        back,
        fields,
        notes,
        sample,
    } = question;
    let body = html! {
        div.focus {
            (heading(Some(back.clone()), &html! { (label) "?" }, &html! {}))
            form.card method="post" action=(visit.url(&visit.path)) {
                (hidden_fields(&fields))
                div.pad.text { (consequences(&preview.consequences, &preview.warnings)) (notes) }
                div.foot { a.button href=(back.0) { "Cancel" } button.primary.danger[preview.deletes] { (label) } }
            }
            section.card {
                h2 { @if preview.selected > sample.len() as u64 { "The first " (sample.len()) } @else { "Selected" } }
                ul.rows { @for row in &sample { li { (row) } } }
            }
        }
    };
    Reply::page(label, body)
}

/// Applies the plan, and logs that as `done`, the number of changed rows, and `details`. Returns the query that makes the next
/// page show this notice with the counts.
pub(super) async fn apply<DB: Backend>(
    app: &App<DB>,
    visit: &Visit,
    plan: &(impl Change + Sync),
    [done, details]: [&str; 2],
    notice: &str,
) -> Result<Params, Problem> {
    // Count the changes as they are committed, so that the number is known even if a later transaction fails.
    let mut changed = 0;
    let mut progress = |items: &[(i64, Disposition)]| {
        changed += items.iter().filter(|item| item.1 == Disposition::Done).count() as u64;
    };
    let applied = plan.apply(&app.actions(visit), &mut progress).await;
    let applied = applied.map_err(Problem::from);

    let rows = count(changed, plan.preview().noun);
    let ending = match &applied {
        Ok(_) => String::new(),
        Err(problem) => format!(", and stopped: {}", problem.title),
    };
    app.changed(visit, format!("{done} {rows} {details}{ending}"));
    let applied = applied.map_err(|problem| Problem {
        remedy: format!("At least {rows} had been changed by then. {}", problem.remedy),
        ..problem
    })?;
    Ok(Params::after(notice, &applied)
        .with("changed", changed)
        .with("already", applied.count(Disposition::Already))
        .with("spared", applied.count(Disposition::Changed)))
}
