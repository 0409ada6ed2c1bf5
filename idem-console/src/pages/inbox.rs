//! The inbox's page: what waits, why and until when. Also asks for confirmation before messages are run early or
//! dropped.

use std::time::Duration;

use idem::Backend;
use idem::inbox::{Entry, Filter, Group, State};
use idem::operator::{InboxAction, InboxPlan};
use idem::replicas::Replicas;
use maud::{Html, html};
use tokio::time::timeout;

use crate::app::App;
use crate::pages::confirmation::{self, Question};
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::summary::waiting::{Total, first_rows};
use crate::text::{self, at_least, count, number};
use crate::view::parts::{Tone, badge, banner, data, empty, heading, message_link, name, pager, split_page, time};
use crate::visit::Visit;

const FIELDS: [&str; 6] = ["inbox", "handler", "for", "routed_to", "state", "position"];

/// The most messages that one confirmation covers. Its form lists each of them, so no other message is ever changed.
const MOST: usize = 10_000;

/// How long the page waits for the counts, before it shows the messages without them.
const PATIENCE: Duration = Duration::from_secs(5);

async fn filter<DB: Backend>(app: &App<DB>, params: &Params) -> Result<Filter, Problem> {
    let names: Vec<&str> = State::ALL.iter().map(|state| state.name()).collect();
    let state = params.choice("state", &names)?;
    let state = State::ALL.iter().copied().find(|known| Some(known.name()) == state);
    let position = params.parsed("position")?.map(|position: i64| [position]);

    // Limit how many rows a filtered search reads, because it could scan the whole table. A lookup by position and the
    // unfiltered list need no limit, since they use the primary key.
    let is_search = position.is_none() && !params.only(&FIELDS).fields().is_empty();
    let mut filter = if let Some(handler) = params.get("routed_to") {
        let inbox: String = params.required("inbox")?;
        let replicas = Replicas::read(&app.pool).await?;
        replicas.routed_to(&app.pool, &inbox, handler).await?
    } else if is_search {
        first_rows()
    } else {
        Filter::all()
    };
    if let Some(state) = state {
        filter = filter.state(state);
    }
    if let Some(position) = position {
        filter = filter.positions(position);
    }
    if let Some(inbox) = params.get("inbox") {
        filter = filter.queue(inbox);
    }
    if let Some(handler) = params.get("handler") {
        filter = filter.handler(handler);
    }
    if params.choice("for", &["all"])?.is_some() {
        filter = filter.without_handler();
    }
    Ok(filter)
}

/// Renders the inbox's page: the number of waiting messages by handler and state, and the first messages that match the
/// filter.
pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let mut filter = filter(app, &visit.params).await?;
    if let Some(position) = visit.params.parsed("after")? {
        filter = filter.after(position);
    }
    let limit = visit.params.limit()?;
    let mut entries = filter.list(&app.pool, limit as usize + 1).await?;
    let next = split_page(&mut entries, limit).map(|last| last.position.to_string());
    Entry::find_keys(&app.pool, &mut entries).await;
    let is_filtered = !visit.params.only(&FIELDS).fields().is_empty();

    // The processes' status rows only add badges such as "paused", so ignore a failure to read them.
    let replicas = Replicas::read(&app.pool).await.unwrap_or_default();

    // Count a limited number of rows, for a limited time. If that fails, still show the messages, below a warning.
    let counted = match timeout(PATIENCE, first_rows().groups(&app.pool)).await {
        Ok(groups) => groups.map_err(Problem::from),
        Err(_) => Err(Problem::timed_out()),
    };

    let groups = counted.as_deref().unwrap_or_default();
    let waiting = Total::new(groups, |group| group.state != State::Delayed);
    let delayed = Total::new(groups, |group| group.state == State::Delayed);
    let title = html! {
        "Inbox "
        @if !groups.is_empty() { span.faint { (waiting) " waiting" @if delayed.messages > 0 { " · " (delayed) " delayed" } } }
    };

    let body = html! {
        (heading(None, &title, &html! {}))
        @if let Err(problem) = &counted { (banner(Tone::Warn, &format!("The messages could not be counted. {}.", problem.title))) }
        @if waiting.may_be_more || delayed.may_be_more {
            (banner(Tone::Info, &format!("Counts and filters only cover the next {} messages of each kind. \
                `idem inbox status` and `idem inbox list` read them all.", number(Filter::OVERVIEW_ROWS.into()))))
        }
        @if counted.is_ok() && groups.is_empty() {
            section.card { (empty(Tone::Good, "No messages are waiting", "Messages appear here while they wait in an `Inbox`, or under `wait_in_inbox`.")) }
        } @else {
            @if !groups.is_empty() {
                section.card id="groups" { h2 { "By handler and state" } ul.rows { @for item in groups { (group(visit, item, &replicas)) } } }
            }
            section.card id="messages" {
                div.head {
                    h2 { @if is_filtered { "Selected messages" } @else { "Messages" } }
                    span.faint { "the oldest first" }
                    @if is_filtered { a.end href=(visit.url("/inbox")) { "Show all" } }
                }
                @if entries.is_empty() { (empty(Tone::Info, "No message matches", "Your service may have taken them by now.")) }
                @else { ul.rows { @for item in &entries { (entry(visit, item, &replicas)) } } }
                (pager(visit, next))
            }
        }
    };
    Ok(Reply::page("Inbox", body))
}

/// Renders the badges that say what a row waits for. If the row is paused or no process handles it, that replaces
/// "ready".
pub(super) fn badges(state: State, queue: &str, handler: Option<&str>, replicas: &Replicas) -> Html {
    let obstacle = if replicas.lacks_process(queue, handler) {
        let missing = if handler.is_some() { "handler" } else { "inbox" };
        badge(Tone::Bad, &format!("no process has this {missing}"))
    } else if replicas.is_paused(queue, handler) {
        badge(Tone::Warn, "paused")
    } else {
        return state_badge(state);
    };
    html! { @if state != State::Ready { (state_badge(state)) " " } (obstacle) }
}

/// Names the handler whose earlier message blocks this row's key, with a link to that handler's rows.
pub(super) fn holder(visit: &Visit, entry: &Entry) -> Html {
    html! {
        @if let Some(holder) = &entry.held_up_by {
            @let copies = Params::single("inbox", &entry.queue).with("handler", holder);
            p { "Held up by " a href=(visit.url_with("/inbox", &copies)) { (name(holder)) } ", which has an earlier message with the same ordering key." }
        }
    }
}

pub(super) fn state_badge(state: State) -> Html {
    let (tone, label) = match state {
        State::Postdated => (Tone::Bad, "written while the clock was ahead"),
        State::Failed => (Tone::Bad, "failed, will be retried"),
        State::Outage => (Tone::Bad, "waiting for an outage to end"),
        State::Behind => (Tone::Info, "behind an earlier message"),
        State::Early => (Tone::Info, "waiting for an earlier version"),
        State::Snoozed => (Tone::Info, "snoozed by its handler"),
        State::InFlight => (Tone::Info, "waiting for another delivery"),
        _ => (Tone::Info, state.name()),
    };
    badge(tone, label)
}

fn buttons(visit: &Visit, state: State, fields: &Params) -> Html {
    let all = [
        (InboxAction::Drop, "/inbox/drop", "Drop…"),
        (InboxAction::Run, "/inbox/run", "Run now…"),
    ];

    html! {
        @if visit.may_change() {
            div.actions {
                @for (action, path, label) in all.into_iter().filter(|(action, ..)| action.applies_to(state)) {
                    a.button.small.danger[action == InboxAction::Drop] href=(visit.url_with(path, fields)) { (label) }
                }
            }
        }
    }
}

/// Returns the fields that select exactly this group.
pub(super) fn fields_of(group: &Group) -> Params {
    let fields = Params::single("inbox", &group.queue).with("state", group.state.name());
    match &group.handler {
        Some(handler) => fields.with("handler", handler),
        None => fields.with("for", "all"),
    }
}

/// Renders the row for a group of waiting messages with the same inbox, handler and state. Its link and its buttons
/// select that group.
fn group(visit: &Visit, group: &Group, replicas: &Replicas) -> Html {
    let fields = fields_of(group);

    html! {
        li.concern {
            div.main {
                a.title href=(visit.url_with("/inbox", &fields)) {
                    (at_least(group.messages, group.may_be_more, "message")) " in " code { (name(&group.queue)) }
                    @if let Some(handler) = &group.handler { " for " code { (name(handler)) } }
                }
                div.meta {
                    (badges(group.state, &group.queue, group.handler.as_deref(), replicas))
                    @if !group.oldest.is_zero() { span { "the oldest for " (text::duration(group.oldest)) } }
                }
            }
            (buttons(visit, group.state, &fields))
        }
    }
}

/// Renders the row for one waiting message, with its last error, the handler that holds it up, its state and its
/// buttons.
pub(super) fn entry(visit: &Visit, entry: &Entry, replicas: &Replicas) -> Html {
    html! {
        li.concern {
            (summary(visit, entry, replicas))
            (buttons(visit, entry.state, &Params::single("position", entry.position)))
        }
    }
}

fn summary(visit: &Visit, entry: &Entry, replicas: &Replicas) -> Html {
    html! {
        div.main {
            span.title { (message_link(visit, &entry.id)) }
            @if let Some(error) = &entry.error { p.reason { (data(visit, error, 300)) } }
            (holder(visit, entry))
            div.meta {
                (badges(entry.state, &entry.queue, entry.handler.as_deref(), replicas))
                span { "type " (data(visit, &entry.topic, 200)) }
                @if let Some(handler) = &entry.handler { span { "for " (name(handler)) ", attempt " (entry.attempt) } }
                @if let Some(key) = entry.key.as_ref().filter(|key| **key != entry.id) { span { "key " (message_link(visit, key)) } }
                // The due time means nothing for a message that is being delivered, or that waits behind an earlier one.
                @if !matches!(entry.state, State::Taken | State::Behind) {
                    @if let Some(due) = entry.due { span { "due " (time(due)) } }
                }
            }
        }
    }
}

/// Shows the page that asks for confirmation before waiting messages are run early or dropped. Its form lists each
/// message as `position:attempt`, so that `submit` can skip those that have changed since.
pub(crate) async fn ask<DB: Backend>(app: &App<DB>, visit: &Visit, action: InboxAction) -> Answer {
    visit.require_changes()?;
    visit.params.require_selection(&FIELDS)?;
    let plan = app
        .actions(visit)
        .plan_inbox(action, &filter(app, &visit.params).await?, MOST)
        .await?;
    if plan.rows.is_empty() {
        return Err(Problem::not_found(
            "No message matches",
            "Your service may have taken them by now.",
        ));
    }

    let replicas = Replicas::read(&app.pool).await.unwrap_or_default();
    let rows = plan
        .rows
        .iter()
        .map(|(position, attempt)| format!("{position}:{attempt}"));
    let question = Question {
        back: (
            visit.url_with("/inbox", &visit.params.only(&FIELDS).without("position")),
            "Inbox",
        ),
        fields: Params::single("rows", rows.collect::<Vec<_>>().join(" ")),
        notes: html! {
            @if !plan.spared.is_empty() {
                p { "This leaves out " (count(plan.spared.len() as u64, "message")) " that your service has taken"
                    @if action == InboxAction::Run { ", or that need no help to run" } "." }
            }
            // The plan has reached its limit. `spared` has the matches to which the action does not apply.
            @if plan.rows.len() + plan.spared.len() == MOST {
                (banner(Tone::Info, &format!("More messages may match. This only applies to the first {}.", number(MOST as u64))))
            }
        },
        sample: plan
            .first
            .iter()
            .map(|entry| summary(visit, entry, &replicas))
            .collect(),
    };
    Ok(confirmation::ask(visit, &plan, question))
}

/// Runs or drops the waiting messages that the visitor has confirmed, and redirects to the inbox's page.
pub(crate) async fn submit<DB: Backend>(app: &App<DB>, visit: &Visit, action: InboxAction) -> Answer {
    // The confirmation form lists the messages as `position:attempt`, separated by spaces.
    let read = |row: &str| {
        let (position, attempt) = row.split_once(':')?;
        Some((position.parse().ok()?, attempt.parse().ok()?))
    };

    let rows: Option<Vec<(i64, u32)>> = visit
        .params
        .get("rows")
        .unwrap_or_default()
        .split(' ')
        .map(read)
        .collect();
    let rows = rows.filter(|rows| rows.len() <= MOST);
    let rows = rows.ok_or_else(|| Problem::bad_request("The list of messages is malformed or too long."))?;

    let tried: Vec<i64> = rows.iter().map(|(position, _)| *position).collect();
    let details = format!("of the inbox (tried positions: {})", text::some_of(&tried));
    let done = if action == InboxAction::Drop { "dropped" } else { "ran" };
    let plan = InboxPlan::restore(action, rows);
    let notice = confirmation::apply(app, visit, &plan, [done, &details], &format!("inbox-{done}")).await?;

    // A message that has run in the meantime needs no mention.
    let notice = notice.without("already");
    Ok(Reply::Redirect(visit.url_with("/inbox", &notice)))
}
