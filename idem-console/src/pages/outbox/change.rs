//! Retries events at once, and drops or resends them after a question.

use idem::Backend;
use idem::outbox::{Filter, State};
use maud::html;

use crate::app::App;
use crate::pages::outbox::filter::{self, FIELDS};
use crate::pages::rows;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::text::{count, number, some_of};
use crate::view::parts::{Tone, banner, heading, hidden_fields};
use crate::visit::Visit;

/// The most events of one question. Its form lists each, so that no other event is ever changed.
const MOST: u32 = 10_000;

/// Events that wait go first. Otherwise a relay would start to send them once the event before them is gone.
const DROPPED_IN_ORDER: [State; 4] = [State::Waiting, State::Later, State::Refused, State::Dead];

pub(crate) async fn retry<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let result = app.outbox.retry(&filter::read(&visit.params)?).await;
    let which = visit.params.only(&["state", "topic", "position"]).query();
    let what = match &result {
        Ok(retried) => format!("retried {} {which}", count(*retried, "event")),
        Err(_) => format!("failed, perhaps half-way, to retry events {which}"),
    };
    app.changed(visit, what);
    let notice = Params::of("notice", "retried").with("changed", result?);
    Ok(Reply::Redirect(visit.url_with("/outbox", &notice)))
}

pub(crate) async fn ask<DB: Backend>(app: &App<DB>, visit: &Visit, is_drop: bool) -> Answer {
    visit.require_changes()?;
    let params = if is_drop {
        visit.params.clone()
    } else {
        visit.params.with("state", State::Sent)
    };
    if is_drop && params.get("state") == Some(State::Sent.name()) {
        return Err(Problem::bad_request("A sent event cannot be dropped."));
    }
    let mut events = app.outbox.positions(&filter::read(&params)?, MOST + 1).await?;
    let has_more = events.len() > MOST as usize;
    events.truncate(MOST as usize);
    if events.is_empty() {
        return Err(Problem::not_found(
            "No event matches",
            "They may have been sent or dropped by now.",
        ));
    }
    let first: Vec<i64> = events.iter().take(5).map(|(position, _)| *position).collect();
    let first = filter::read(&params.only(&["state"]))?.positions(first);
    let first = app.outbox.list(&first, 5).await?;
    let label = format!(
        "{} {}",
        if is_drop { "Drop" } else { "Resend" },
        count(events.len() as u64, "event")
    );
    let back = visit.url_with("/outbox", &params.only(&FIELDS));
    let body = html! {
        div.focus {
            (heading(Some((back.clone(), "Outbox")), &html! { (label) "?" }, &html! {}))
            form.card method="post" action=(visit.url(&visit.path)) {
                (hidden_fields(&by_state(&events)))
                div.pad.text {
                    @if is_drop {
                        p { strong { "A dropped event is deleted for good, and its receivers never get it." } }
                        p { "The later events of its key go on. An event that a relay has already read may still be sent, unless it is dead. Events whose state changes after this question are spared." }
                    } @else {
                        p { "The events go back into the outbox under the same ids, behind the newer events of their keys." }
                        (banner(Tone::Warn, "A receiver that still has an event's claim ignores it. A receiver that has pruned the claim applies the event again."))
                    }
                    @if has_more { (banner(Tone::Info, &format!("More events match. This takes the first {}.", number(MOST.into())))) }
                }
                div.foot { a.button href=(back) { "Cancel" } button.primary.danger[is_drop] { (label) } }
            }
            section.card {
                h2 { @if events.len() > first.len() { "The first " (first.len()) } @else { "Selected" } }
                ul.rows { @for entry in &first { li { (rows::event(visit, entry)) } } }
            }
        }
    };
    Ok(Reply::page(label, body))
}

/// A field for each state, with the positions of the events that are in it.
fn by_state(events: &[(i64, State)]) -> Params {
    State::ALL.into_iter().fold(Params::default(), |fields, wanted| {
        let events = events.iter().filter(|(_, state)| *state == wanted);
        let positions: Vec<String> = events.map(|(position, _)| position.to_string()).collect();
        fields.with(wanted.name(), positions.join(" "))
    })
}

pub(crate) async fn submit<DB: Backend>(app: &App<DB>, visit: &Visit, is_drop: bool) -> Answer {
    let (states, done): (&[State], _) = if is_drop {
        (&DROPPED_IN_ORDER, "dropped")
    } else {
        (&[State::Sent], "resent")
    };
    let (mut filters, mut all) = (Vec::new(), Vec::new());
    for state in states {
        let positions = visit.params.get(state.name()).unwrap_or_default().split_whitespace();
        let positions: Result<Vec<i64>, _> = positions.map(str::parse).collect();
        let positions = positions.map_err(|_| Problem::bad_request("A position is not a number."))?;
        // MariaDB scans the table for a list of a thousand.
        filters.extend(
            positions
                .chunks(400)
                .map(|chunk| Filter::all().state(*state).positions(chunk.to_vec())),
        );
        all.extend(positions);
    }
    if all.is_empty() || all.len() > MOST as usize {
        return Err(Problem::bad_request(format!(
            "Name from 1 to {} events.",
            number(MOST.into())
        )));
    }
    let (mut changed, mut failure) = (0, None);
    for filter in &filters {
        let result = if is_drop {
            app.outbox.discard(filter).await
        } else {
            app.outbox.resend(filter).await
        };
        match result {
            Ok(events) => changed += events,
            Err(error) => {
                failure = Some(Problem::from(error));
                break;
            }
        }
    }
    let ending = failure
        .as_ref()
        .map(|problem| format!(", and stopped: {}", problem.title));
    let (events, ending) = (count(changed, "event"), ending.unwrap_or_default());
    app.changed(
        visit,
        format!("{done} {events} (tried positions: {}){ending}", some_of(&all)),
    );
    if let Some(mut problem) = failure {
        problem.remedy = format!("At least {events} had been {done} by then. {}", problem.remedy);
        return Err(problem);
    }
    let spared = (all.len() as u64).saturating_sub(changed);
    let notice = Params::of("notice", done)
        .with("changed", changed)
        .with("spared", spared);
    Ok(Reply::Redirect(visit.url_with("/outbox", &notice)))
}
