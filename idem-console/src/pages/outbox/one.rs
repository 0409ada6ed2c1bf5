//! One event, with its payload, its headers, and the messages before and after it.

use idem::Backend;
use idem::outbox::{Entry, State};
use maud::{Html, html};

use crate::app::App;
use crate::pages::message::story;
use crate::pages::outbox::filter;
use crate::pages::rows;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::view::parts::{
    Tone, banner, data, error_card, exact_time, fact, headers_card, heading, message_link, name, post_button,
};
use crate::view::payload;
use crate::visit::Visit;

async fn find<DB: Backend>(app: &App<DB>, visit: &Visit, position: i64) -> Result<Entry, Problem> {
    let filter = filter::read(&visit.params.only(&["state"]))?.positions([position]);
    let remedy = "An event leaves the outbox once it is sent or dropped. If the relay keeps copies, look under Sent.";
    let gone = || Problem::not_found(format!("There is no event #{position}"), remedy);
    app.outbox.list(&filter, 1).await?.pop().ok_or_else(gone)
}

/// Renders the page of one event in the outbox, with its error, payload and headers.
pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit, position: i64) -> Answer {
    let entry = find(app, visit, position).await?;
    let event = &entry.event;

    // The event's id is the id of the message that it becomes, so claims under that id show who has received it.
    let claims = story::claims(app, &[event.id().to_owned()]).await?;
    let consumers: Vec<&str> = claims.iter().map(|claim| claim.consumer.as_str()).collect();
    let headers: Vec<_> = event.headers().map(|(name, value)| (name, value.as_bytes())).collect();

    // Sent events have their own table and positions, so `table_of` adds the table to each link.
    let download = visit.url_with(format!("/outbox/{position}/payload"), &rows::table_of(&entry));
    let title = html! { (name(event.name())) " " (rows::state(rows::event_state(entry.state))) };
    let back = visit.url_with("/outbox", &rows::table_of(&entry));

    let body = html! {
        (heading(Some((back, "Outbox")), &title, &actions(visit, &entry)))
        @if entry.holds_key { (banner(Tone::Warn, "Later events with the same ordering key wait until this one is sent or dropped.")) }
        div.columns {
            div {
                @if let Some(error) = &entry.error { (error_card(visit, error)) }
                (payload::card(visit, "Payload", event.payload(), Some(download)))
                (headers_card(visit, &headers))
            }
            (facts(visit, &entry, &consumers))
        }
    };
    Ok(Reply::page(format!("Event #{position}"), body))
}

pub(crate) async fn download<DB: Backend>(app: &App<DB>, visit: &Visit, position: i64) -> Answer {
    visit.require_data()?;
    let payload = find(app, visit, position).await?.event.payload().to_vec();
    Ok(Reply::Download(format!("event-{position}.bin"), payload))
}

fn actions(visit: &Visit, entry: &Entry) -> Html {
    let only = Params::single("position", entry.position);
    html! {
        @if !visit.may_change() {}
        @else if entry.state == State::Sent {
            a.button href=(visit.url_with("/outbox/resend", &only)) { "Resend…" }
        } @else {
            a.button.danger href=(visit.url_with("/outbox/drop", &only)) { "Drop…" }
            @if entry.error.is_some() { (post_button(&visit.url("/outbox/retry"), &only, "primary", "Retry")) }
        }
    }
}

fn facts(visit: &Visit, entry: &Entry, consumers: &[&str]) -> Html {
    let event = &entry.event;
    html! {
        section.card {
            h2 { "Details" }
            dl.facts {
                (fact("Id", &html! { span.mono { (name(event.id())) } }))
                (fact("Topic", &name(event.topic())))
                @if let Some(key) = event.key() {
                    @let url = if visit.shows_data() {
                        Some(visit.url_with("/outbox", &rows::table_of(entry).with("key", key)))
                    } else {
                        None
                    };
                    (fact("Ordering key", &html! { a.mono href=[url] { (data(visit, key, 300)) } }))
                }
                (fact("Published", &exact_time(event.published_at())))
                @if entry.attempts > 0 { (fact("Refusals", &html! { (entry.attempts) })) }
                @if let Some(due) = entry.due_at { (fact("Next attempt", &exact_time(due))) }
                @if let Some(cause) = story::cause_of(event) { (fact("Caused by", &message_link(visit, cause))) }
                (fact("Received", &rows::became(visit, event.id(), consumers)))
            }
        }
    }
}
