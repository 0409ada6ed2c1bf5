//! One dead letter, with its error, payload, headers and effects.

use idem::Backend;
use idem::effects::{self, Entry};
use idem::failures::{Contents, Letter, State};
use maud::{Markup, html};

use crate::app::App;
use crate::pages::letters::bulk;
use crate::pages::rows;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::summary::START_A_REPLAYER;
use crate::text::milliseconds;
use crate::view::parts::{
    Tone, banner, error_card, exact_time, fact, headers_card, heading, message_link, name, post_button,
};
use crate::view::payload::{self, MOST_FORMATTED};
use crate::visit::Visit;

pub(super) async fn find<DB: Backend>(app: &App<DB>, id: i64) -> Result<Contents, Problem> {
    let remedy = "A letter is removed once it has been replayed or dropped. Search for its message to see which.";
    let gone = || Problem::not_found(format!("There is no letter #{id}"), remedy);
    app.letters.show(id).await?.ok_or_else(gone)
}

pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit, id: i64) -> Answer {
    let contents = find(app, id).await?;
    let (letter, current) = (&contents.letter, contents.received.payload());
    // A letter may stand for the handlers of other consumers, so their effects count too.
    let messages = effects::Filter::all().messages(bulk::keys(letter));
    let effects = app.ledger.list(&messages, 20).await?;
    let lacks_replayer = letter.state == State::Replay && !app.letters.has_active_worker().await?;
    let headers = contents.received.headers().iter();
    let headers: Vec<_> = headers.map(|(name, value)| (name.as_str(), &value[..])).collect();
    let download = visit.url(format!("/letters/{id}/payload"));
    let title = html! { "Letter #" (id) " " (rows::state(rows::letter_state(letter.state))) };
    let body = html! {
        (heading(Some((visit.url("/letters"), "Dead letters")), &title, &actions(visit, letter)))
        @if lacks_replayer { (banner(Tone::Warn, &format!("No replayer is at work. {START_A_REPLAYER}"))) }
        div.columns {
            div {
                (error_card(visit, &letter.error))
                (effects_card(visit, &effects))
                (payload::card(visit, "Payload", current, Some(download.clone())))
                @if let Some(original) = contents.original.as_ref().filter(|_| visit.shows_data()) {
                    section.card {
                        div.head { h2 { "Correction" } a.end href={ (download) "?original=1" } download { "Download the original" } }
                        @if original.len().max(current.len()) <= MOST_FORMATTED { (payload::diff(original, current)) }
                    }
                }
                (headers_card(visit, &headers))
            }
            (facts(visit, &contents))
        }
    };
    Ok(Reply::page(format!("Letter #{id}"), body))
}

pub(crate) async fn download<DB: Backend>(app: &App<DB>, visit: &Visit, id: i64) -> Answer {
    visit.require_data()?;
    let contents = find(app, id).await?;
    let original = contents.original.filter(|_| visit.params.get("original").is_some());
    let payload = original.unwrap_or_else(|| contents.received.payload().to_vec());
    Ok(Reply::Download(format!("letter-{id}.bin"), payload))
}

fn actions(visit: &Visit, letter: &Letter) -> Markup {
    let only = Params::of("id", letter.id).with("state", letter.state);
    let as_it_is = only
        .with("count", 1)
        .with("as_of", milliseconds(letter.last_at).saturating_add(1));
    html! {
        @if visit.may_change() {
            a.button.danger href=(visit.url_with("/letters/drop", &only)) { "Drop…" }
            @if letter.state != State::Archived {
                @if visit.shows_data() { a.button href=(visit.url(format!("/letters/{}/correct", letter.id))) { "Correct…" } }
                (post_button(&visit.url("/letters/replay"), &as_it_is, "primary", "Replay"))
            }
        }
    }
}

fn effects_card(visit: &Visit, effects: &[Entry]) -> Markup {
    html! {
        @if !effects.is_empty() {
            section.card {
                h2 { "Effects of this message" }
                ul.rows { @for entry in effects { li { (rows::effect(visit, entry)) } } }
            }
        }
    }
}

fn facts(visit: &Visit, contents: &Contents) -> Markup {
    let letter = &contents.letter;
    let group = Params::of("consumer", &letter.consumer).with("group", &letter.group);
    html! {
        section.card {
            h2 { "Details" }
            dl.facts {
                (fact("Consumer", &name(&letter.consumer)))
                @if let Some(key) = letter.key.as_ref().or(letter.message_id.as_ref()) { (fact("Message", &message_link(visit, key))) }
                @if let Some(key) = &letter.business_key { (fact("Business key", &message_link(visit, key))) }
                @if let Some(version) = letter.version { (fact("Version", &html! { (version) })) }
                (fact("Attempts", &html! { (letter.attempts) }))
                (fact("First failure", &exact_time(letter.first_at)))
                (fact("Last failure", &exact_time(letter.last_at)))
                @if !contents.done_by.is_empty() { (fact("Already done by", &name(&contents.done_by.join(", ")))) }
                (fact("Group", &html! { a href=(visit.url_with("/letters", &group)) { "Letters with this error" } }))
            }
        }
    }
}
