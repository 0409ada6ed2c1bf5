//! Retries, drops and resends events. A drop or a resend asks for confirmation first.

use idem::Backend;
use idem::operator::{EventAction, EventPlan};
use idem::outbox::State;
use maud::html;

use crate::app::App;
use crate::pages::confirmation::{self, Question};
use crate::pages::outbox::filter::{self, FIELDS};
use crate::pages::rows;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::text::{number, some_of};
use crate::view::parts::{Tone, banner};
use crate::visit::Visit;

/// The most events that one confirmation covers. Its form lists each of them, so no other event is ever changed.
const MOST: usize = 10_000;

fn require_selection(visit: &Visit) -> Result<(), Problem> {
    match visit.params.ticked("position")? {
        Some(_) => Ok(()),
        None => visit.params.require_selection(&FIELDS),
    }
}

pub(crate) async fn retry<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    require_selection(visit)?;
    let filter = filter::read(&visit.params)?;
    let plan = app
        .actions(visit)
        .plan_events(EventAction::Retry, &filter, usize::MAX)
        .await?;
    apply(app, visit, &plan).await
}

/// Shows the page that asks for confirmation before events are dropped or resent. Its form lists each event, so that no
/// other is ever changed.
pub(crate) async fn ask<DB: Backend>(app: &App<DB>, visit: &Visit, action: EventAction) -> Answer {
    visit.require_changes()?;
    require_selection(visit)?;
    let is_drop = action == EventAction::Drop;

    // Only the kept copies of sent events can be resent.
    let params = if is_drop {
        visit.params.clone()
    } else {
        visit.params.with("state", State::Sent)
    };

    let plan = app
        .actions(visit)
        .plan_events(action, &filter::read(&params)?, MOST)
        .await?;
    if plan.events.is_empty() {
        return Err(Problem::not_found(
            "No event matches",
            "They may have been sent or dropped by now.",
        ));
    }

    // Load the first five events as a sample. The state selects their table, because sent events have their own.
    let first = plan.events.iter().take(5).map(|(position, _)| *position);
    let first = filter::read(&params.only(&["state"]))?.positions(first);
    let first = app.outbox.list(&first, 5).await?;
    let question = Question {
        back: (visit.url_with("/outbox", &params.only(&FIELDS)), "Outbox"),
        // `newest` keeps an event that is sent again meanwhile from being resent.
        fields: by_state(&plan.events).with("newest", plan.newest_sent),
        notes: html! {
            p { "Events that change after this page was loaded are skipped." }
            @if plan.has_more { (banner(Tone::Info, &format!("More events match. This only applies to the first {}.", number(MOST as u64)))) }
        },
        sample: first.iter().map(|entry| rows::event(visit, entry)).collect(),
    };
    Ok(confirmation::ask(visit, &plan, question))
}

/// Encodes the planned events as form fields: one field for each state, with the positions of its events.
fn by_state(events: &[(i64, State)]) -> Params {
    State::ALL.into_iter().fold(Params::default(), |fields, wanted| {
        let events = events.iter().filter(|(_, state)| *state == wanted);
        let positions: Vec<String> = events.map(|(position, _)| position.to_string()).collect();
        fields.with(wanted.name(), positions.join(" "))
    })
}

/// Drops or resends the events that the visitor has confirmed, and redirects to the outbox's page.
pub(crate) async fn submit<DB: Backend>(app: &App<DB>, visit: &Visit, action: EventAction) -> Answer {
    // The confirmation form has one field for each state, with the positions of the events that were in it.
    let mut events = Vec::new();
    for state in State::ALL {
        for position in visit.params.get(state.name()).unwrap_or_default().split_whitespace() {
            let position = position
                .parse()
                .map_err(|_| Problem::bad_request("A position is not a number."))?;
            events.push((position, state));
        }
    }

    // `newest` is the position of the last sent event when the form was shown. An event sent after that is not resent.
    let plan = EventPlan::restore(action, events, visit.params.parsed("newest")?.unwrap_or(i64::MAX));
    if !(1..=MOST).contains(&plan.events.len()) {
        return Err(Problem::bad_request(format!(
            "Select between 1 and {} events.",
            number(MOST as u64)
        )));
    }

    apply(app, visit, &plan).await
}

/// Retries, drops or resends the planned events, logs the result, and redirects to the outbox's page.
async fn apply<DB: Backend>(app: &App<DB>, visit: &Visit, plan: &EventPlan) -> Answer {
    let done = match plan.action {
        EventAction::Retry => "retried",
        EventAction::Drop => "dropped",
        EventAction::Resend => "resent",
    };
    let tried: Vec<i64> = plan.events.iter().map(|(position, _)| *position).collect();
    let details = format!("(tried positions: {})", some_of(&tried));
    let notice = confirmation::apply(app, visit, plan, [done, &details], done).await?;
    Ok(Reply::Redirect(visit.url_with("/outbox", &notice)))
}
