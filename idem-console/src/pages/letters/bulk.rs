//! Asks before letters are replayed or dropped, and then starts the job.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::SystemTime;

use idem::Backend;
use idem::effects::{self, Entry, Status};
use idem::failures::{Filter, Letter};
use maud::{Markup, html};

use crate::app::App;
use crate::jobs::{Action, Job};
use crate::pages::letters::filter::{self, FIELDS};
use crate::pages::letters::progress;
use crate::pages::rows;
use crate::params::{MOST_ROWS, Params};
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::text::{self, count};
use crate::view::parts::{Tone, banner, heading, hidden_fields};
use crate::visit::Visit;

/// How many letters and effects the question shows.
const FEW: usize = 5;

/// The letters that a form means. Those that someone has marked for replay are only dropped if the filter names that
/// state.
fn selection(params: &Params, as_of: SystemTime, is_drop: bool) -> Result<Filter, Problem> {
    let mut filter = filter::read(params, as_of)?;
    if let Some(ids) = params.ticked("id")? {
        filter = filter.ids(ids);
    }
    Ok(if is_drop && params.get("state").is_none() {
        filter.unmarked()
    } else {
        filter
    })
}

pub(crate) async fn ask<DB: Backend>(app: &App<DB>, visit: &Visit, is_drop: bool) -> Answer {
    visit.require_changes()?;
    let as_of = text::of_rfc3339(&app.claims.now().await?);
    let filter = selection(&visit.params, as_of, is_drop)?.before(as_of);
    let (total, letters) = count_and_list(app, visit, filter).await?;
    if total == 0 {
        let remedy = "They may be gone by now. To drop letters that are marked for replay, filter by that state first.";
        return Err(Problem::not_found("No letter matches", remedy));
    }
    let mut effects = Vec::new();
    if is_drop {
        // A letter may stand for the handlers of other consumers, so their effects count too.
        let messages = effects::Filter::all().messages(letters.iter().flat_map(keys));
        effects = app.ledger.list(&messages, 1000).await?;
        effects.retain(|entry| entry.status != Status::NotDone);
    }
    let fields = visit.params.only(&[&FIELDS[..], &["id"]].concat());
    let fields = fields.with("count", total).with("as_of", text::milliseconds(as_of));
    let label = format!("{} {}", if is_drop { "Drop" } else { "Replay" }, count(total, "letter"));
    let back = visit.url_with("/letters", &visit.params.only(&FIELDS));
    let body = html! {
        div.focus {
            (heading(Some((back.clone(), "Dead letters")), &html! { (label) "?" }, &html! {}))
            form.card method="post" action=(visit.url(&visit.path)) {
                (hidden_fields(&fields))
                @if is_drop { (about_dropping(visit, &letters, &effects, total)) } @else { (about_replaying()) }
                div.foot { a.button href=(back) { "Cancel" } button.primary.danger[is_drop] { (label) } }
            }
            section.card {
                h2 { @if total > FEW as u64 { "The first " (FEW) } @else { "Selected" } }
                ul.rows { @for letter in letters.iter().take(FEW) { li { (rows::letter(visit, letter)) } } }
            }
        }
    };
    Ok(Reply::page(label, body))
}

/// How many letters match, and the first of them.
async fn count_and_list<DB: Backend>(
    app: &App<DB>,
    visit: &Visit,
    filter: Filter,
) -> Result<(u64, Vec<Letter>), idem::Error> {
    if visit.params.get("group").is_none() {
        return tokio::try_join!(app.letters.count(&filter), app.letters.list(&filter, MOST_ROWS));
    }
    // An index finds the group's first id. Without that id, the list would read all older letters on its way there.
    let groups = app.letters.groups(&filter).await?;
    let before = groups.iter().map(|group| group.first_id - 1).min().unwrap_or(i64::MAX);
    let letters = app.letters.list(&filter.after(before), MOST_ROWS).await?;
    Ok((groups.iter().map(|group| group.letters).sum(), letters))
}

/// The keys under which the ledger may know a letter's message.
pub(super) fn keys(letter: &Letter) -> impl Iterator<Item = String> {
    let business_key = letter.business_key.as_ref().map(|key| format!("|{key}"));
    [letter.key.clone(), letter.message_id.clone(), business_key]
        .into_iter()
        .flatten()
}

fn about_replaying() -> Markup {
    html! {
        div.pad.text {
            p { "The letters are marked, and a replayer in your service runs their handlers again. A letter that fails again comes back with its new error." }
            label.field { "Letters per second, for each consumer"
                input type="number" name="rate" min="1" max="1000000" placeholder="No limit" inputmode="numeric";
            }
        }
    }
}

fn about_dropping(visit: &Visit, letters: &[Letter], effects: &[Entry], total: u64) -> Markup {
    html! {
        div.pad.text {
            p { strong { "A dropped letter is deleted for good, and its message never takes effect." } }
            p { "Letters that arrive, fail again or are marked for replay after this question are spared." }
            @if letters.iter().any(|letter| letter.version.is_some()) {
                p { "Under " code { "gapless" } ", only the next version can be skipped. The letters that waited for it are then replayed." }
            }
            @if !effects.is_empty() {
                @let effects = count(effects.len() as u64, "effect");
                (banner(Tone::Bad, &format!("Dropping does not undo {effects} that happened, or may have. Settle first, or undo at the provider.")))
            }
            @if total > letters.len() as u64 {
                p.banner.warn {
                    "Only the first " (letters.len()) " letters were checked for effects, which dropping does not undo. "
                    a href=(visit.url("/effects")) { "See all open effects" } "."
                }
            }
        }
        @if !effects.is_empty() { ul.rows { @for entry in effects.iter().take(FEW) { li { (rows::effect(visit, entry)) } } } }
    }
}

pub(crate) fn start<DB: Backend>(app: &Arc<App<DB>>, visit: &Visit, is_drop: bool) -> Answer {
    let as_of = text::of_milliseconds(visit.params.required("as_of")?);
    let filter = selection(&visit.params, as_of, is_drop)?;
    let rate = visit.params.parsed("rate")?.map(NonZeroU32::get);
    let action = if is_drop { Action::Drop } else { Action::Replay(rate) };
    let job = app.jobs.add(action, visit.params.required("count")?)?;
    let reply = progress::redirect(visit, &job);
    tokio::spawn(run(Arc::clone(app), visit.clone(), job, (filter, as_of)));
    Ok(reply)
}

async fn run<DB: Backend>(app: Arc<App<DB>>, visit: Visit, job: Job, selection: (Filter, SystemTime)) {
    let (asked, mut ids) = (job.progress(), Vec::new());
    let (verb, done) = match asked.action {
        Action::Drop => ("drop", "dropped"),
        Action::Replay(_) => ("replay", "marked for replay"),
    };
    // The start is logged too, because the process may end half-way.
    let (letters, filter) = (
        count(asked.confirmed, "dead letter"),
        visit.params.only(&FIELDS).query(),
    );
    app.changed(
        &visit,
        format!("asked to {verb} {letters} {filter}").trim_end().to_owned(),
    );
    let mut result = job.change(&app.letters, selection, &mut ids).await;
    let changed = count(job.progress().changed, "dead letter");
    let ending = result
        .as_ref()
        .err()
        .map(|problem| format!(", and stopped: {}", problem.title));
    let (tried, ending) = (text::some_of(&ids), ending.unwrap_or_default());
    app.changed(&visit, format!("{done} {changed} (tried ids: {tried}){ending}"));
    if result.is_ok() && asked.action != Action::Drop {
        result = job.watch(&app.letters, &ids).await;
    }
    app.concerns.expire();
    job.end(result);
}
