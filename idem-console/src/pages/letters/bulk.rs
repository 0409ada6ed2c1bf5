//! Asks for confirmation before dead letters are replayed or dropped, and then starts the job that does it.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::SystemTime;

use idem::Backend;
use idem::failures::{Filter, Letter, State};
use idem::operator::{LetterAction, LetterPlan};
use maud::{Html, html};

use crate::app::App;
use crate::pages::letters::filter::{self, FIELDS};
use crate::pages::letters::job;
use crate::pages::rows;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::text::{self, count};
use crate::view::parts::{consequences, heading, hidden_fields};
use crate::visit::Visit;

/// How many dead letters and effects the confirmation page lists.
const FEW: u32 = 5;

/// How many dead letters the confirmation page examines one by one. The rest are only counted until the visitor
/// confirms.
const MOST_PLANNED: usize = 1000;

/// Builds the filter for the dead letters that a form selects. A drop leaves out letters that are marked for replay,
/// unless the form asks for that state.
fn selection(params: &Params, as_of: SystemTime, is_drop: bool) -> Result<Filter, Problem> {
    let mut filter = filter::read(params, as_of)?;
    if let Some(ids) = params.ticked("id")? {
        filter = filter.ids(ids);
    } else {
        params.require_selection(&FIELDS)?;
    }
    Ok(if is_drop && params.get("state").is_none() {
        filter.unmarked()
    } else {
        filter
    })
}

/// Shows the page that asks for confirmation before dead letters are replayed, or dropped if `is_drop` is set. Its form
/// carries the time and the count, so that dead letters which fail later are left out.
pub(crate) async fn ask<DB: Backend>(app: &App<DB>, visit: &Visit, is_drop: bool) -> Answer {
    visit.require_changes()?;

    // Select what has failed until now, by the database's clock, and count it.
    let as_of = text::from_rfc3339(&app.claims.now().await?);
    let filter = selection(&visit.params, as_of, is_drop)?.before(as_of);
    let (total, filter) = count_from_first(app, visit, filter).await?;
    let action = if is_drop {
        LetterAction::Drop
    } else {
        LetterAction::Replay(None)
    };

    // Plan the action for the first dead letters only, to find its consequences and warnings. This changes nothing.
    let plan = app.actions(visit).plan_letters(action, &filter, MOST_PLANNED).await?;
    if total == 0 {
        let remedy =
            "They may be gone by now. To drop dead letters that are marked for replay, filter by that state first.";
        return Err(Problem::not_found("No dead letter matches", remedy));
    }

    let marked = left_out(app, visit, as_of, is_drop).await?;

    // List a few as a sample. The form repeats the filter, and `seen` adds a snapshot of the planned dead letters.
    let letters = app.letters.list(&filter, FEW).await?;
    let fields = visit.params.only(&[&FIELDS[..], &["id", "all"]].concat());
    let fields = fields.with("count", total).with("as_of", text::milliseconds(as_of));
    let label = format!(
        "{} {}",
        if is_drop { "Drop" } else { "Replay" },
        count(total, "dead letter")
    );
    let back = visit.url_with("/letters", &visit.params.only(&FIELDS));

    let body = html! {
        div.focus {
            (heading(Some((back.clone(), "Dead letters")), &html! { (label) "?" }, &html! {}))
            form.card method="post" action=(visit.url(&visit.path)) {
                (hidden_fields(&fields.with("seen", plan.seen())))
                (marked)
                (about(visit, &plan, total))
                div.foot { a.button href=(back) { "Cancel" } button.primary.danger[is_drop] { (label) } }
            }
            section.card {
                h2 { @if total > FEW.into() { "The first " (FEW) } @else { "Selected" } }
                ul.rows { @for letter in &letters { li { (rows::letter(visit, letter)) } } }
            }
        }
    };
    Ok(Reply::page(label, body))
}

/// Names the selected dead letters that a drop leaves out, because they are marked for replay.
async fn left_out<DB: Backend>(
    app: &App<DB>,
    visit: &Visit,
    as_of: SystemTime,
    is_drop: bool,
) -> Result<Html, Problem> {
    if !is_drop || visit.params.get("state").is_some() {
        return Ok(html! {});
    }
    let marked = selection(&visit.params, as_of, false)?
        .before(as_of)
        .state(State::Replay);
    let total = app.letters.count(&marked).await?;
    let first = app.letters.list(&marked, 20).await?;
    Ok(html! {
        @if total > 0 {
            p.banner.warn {
                "This leaves out " (count(total, "dead letter")) " marked for replay:"
                @for letter in &first { " " a href=(visit.url(format!("/letters/{}", letter.id))) { "#" (letter.id) } }
                @if total > first.len() as u64 { " and more" }
                ". To drop such letters too, filter by that state first."
            }
        }
    })
}

/// Counts the matching dead letters. Also returns the filter, narrowed where possible so that a query for the list can
/// start at the first match.
async fn count_from_first<DB: Backend>(
    app: &App<DB>,
    visit: &Visit,
    filter: Filter,
) -> Result<(u64, Filter), idem::Error> {
    if visit.params.get("group").is_none() {
        return Ok((app.letters.count(&filter).await?, filter));
    }
    // Find the lowest id in the group of dead letters, which an index makes cheap, and start the filter there.
    // Otherwise the query for the list would scan all older dead letters first.
    let groups = app.letters.groups(&filter).await?;
    let before = groups.iter().map(|group| group.first_id - 1).min().unwrap_or(i64::MAX);
    Ok((groups.iter().map(|group| group.letters).sum(), filter.after(before)))
}

/// Returns the keys under which the effects of a dead letter's message may be recorded.
pub(super) fn keys(letter: &Letter) -> impl Iterator<Item = String> {
    let business_key = letter.business_key.as_ref().map(|key| format!("|{key}"));
    [letter.key.clone(), letter.message_id.clone(), business_key]
        .into_iter()
        .flatten()
}

/// Renders the part of the confirmation page that explains a replay or a drop: its consequences, a field for the rate
/// of a replay, and a few calls to external APIs (effects) that these messages have made. `plan` may cover only the
/// first of the `total` dead letters.
fn about(visit: &Visit, plan: &LetterPlan, total: u64) -> Html {
    html! {
        div.pad.text {
            (consequences(&plan.consequences(), &plan.warnings()))
            p { "Dead letters that arrive or change after this page was loaded are skipped." }
            @if total > plan.selected() {
                p.banner.warn {
                    "These warnings only cover the effects of the first " (count(plan.selected(), "dead letter")) ". "
                    a href=(visit.url("/effects")) { "See all open effects" } "."
                }
            }
            @if plan.action != LetterAction::Drop {
                label.field { "Dead letters per second, for each handler"
                    input type="number" name="rate" min="1" max="1000000" placeholder="No limit" inputmode="numeric";
                }
            }
        }
        @if !plan.effects.is_empty() {
            ul.rows { @for entry in plan.effects.iter().take(FEW as usize) { li { (rows::effect(visit, entry)) } } }
        }
    }
}

pub(crate) async fn start<DB: Backend>(app: &Arc<App<DB>>, visit: &Visit, is_drop: bool) -> Answer {
    let as_of = text::from_milliseconds(visit.params.required("as_of")?);
    let filter = selection(&visit.params, as_of, is_drop)?.before(as_of);
    let rate = visit.params.parsed("rate")?.map(NonZeroU32::get);
    let action = if is_drop {
        LetterAction::Drop
    } else {
        LetterAction::Replay(rate)
    };
    let confirmed = visit.params.required("count")?;
    job::detached(visit, apply(Arc::clone(app), visit.clone(), action, filter, confirmed)).await
}

/// Plans the action again, because another process may have served the confirmation page, and applies what the visitor
/// confirmed. Progress is tracked as a job in the database, unless the tables for jobs are missing.
async fn apply<DB: Backend>(
    app: Arc<App<DB>>,
    visit: Visit,
    action: LetterAction,
    filter: Filter,
    confirmed: u64,
) -> Answer {
    // Log the start as well as the result, because the process may exit halfway.
    let letters = count(confirmed, "dead letter");
    let fields = visit.params.only(&FIELDS).query();
    let asked = format!("asked to {} {letters} {fields}", action.name());
    app.changed(&visit, asked.trim_end().to_owned());

    // `tally` counts the changed dead letters, for the log.
    let actions = app.actions(&visit);
    let mut tally = job::Tally::default();
    let applied = async {
        let mut plan = actions.plan_letters(action, &filter, usize::MAX).await?;

        // Compare the new plan with the count and the snapshot that the visitor has confirmed.
        plan.confirm(confirmed, visit.params.get("seen").unwrap_or_default())?;

        // Store the plan as a job, which changes nothing yet. If there are no tables for jobs, apply it right here.
        match actions.start_job(&plan).await? {
            started if started.job.is_some() => Ok(started),
            _ => actions.apply_letters(&plan, |items| tally.add(items)).await,
        }
    };

    let applied = applied.await.map_err(Problem::from);

    // Run the job in the background, where it logs its own result. Without a job, log the result or the error now.
    match applied.as_ref().ok().and_then(|applied| applied.job) {
        Some(id) => drop(tokio::spawn(job::run(Arc::clone(&app), visit.clone(), id, action))),
        None => app.changed(&visit, tally.sentence(action, applied.as_ref().err())),
    }

    Ok(job::redirect(&visit, action, &applied?))
}
