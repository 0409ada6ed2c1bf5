//! One dead letter, with its error, payload, headers and effects.

use idem::Backend;
use idem::effects::{self, Entry};
use idem::failures::{Contents, Filter, Letter, State};
use idem::operator::{LetterAction, LetterPlan, Record};
use idem::replicas::Replicas;
use maud::{Html, html};

use crate::app::App;
use crate::pages::effects::one::note_replays;
use crate::pages::letters::bulk;
use crate::pages::rows;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::summary::letters::START_A_REPLAYER;
use crate::text::milliseconds;
use crate::view::parts::{
    Tone, banner, error_card, exact_time, fact, headers_card, heading, message_link, name, post_button, time,
};
use crate::view::payload::{self, MOST_FORMATTED};
use crate::visit::Visit;

async fn find<DB: Backend>(app: &App<DB>, id: i64) -> Result<Contents, Problem> {
    let remedy = "A dead letter is removed once it has been replayed or dropped. Search for its message to see which.";
    let gone = || Problem::not_found(format!("There is no dead letter #{id}"), remedy);
    app.letters.show(id).await?.ok_or_else(gone)
}

/// Renders the page of one dead letter, with its error, payload and headers, and the buttons that act on it.
pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit, id: i64) -> Answer {
    let contents = find(app, id).await?;
    let letter = &contents.letter;
    let current = contents.received.payload();

    // Look for the effects (calls to external APIs) of all consumers, because one dead letter may stand for several
    // handlers of the message.
    let messages = effects::Filter::all().messages(bulk::keys(letter));
    let mut effects = app.ledger.list(&messages, 20).await?;
    note_replays(app, &mut effects).await?;

    // A copy is another payload that the producer has since sent for the same message.
    let actions = app.actions(visit);
    let copies = actions.copies(id).await?;

    // Plan a replay, which changes nothing. If the plan has warnings, the button leads to a confirmation page.
    let replay = actions
        .plan_letters(LetterAction::Replay(None), &Filter::all().ids([id]), 1)
        .await?;

    // Warn if the dead letter is marked for replay, but no worker is replaying any.
    let is_marked = letter.state == State::Replay;
    let replicas = Replicas::read(&app.pool).await.unwrap_or_default();
    let is_paused = is_marked && replicas.is_paused_everywhere(&letter.consumer);
    let lacks_replayer = is_marked && !is_paused && !app.letters.has_active_worker().await?;
    let headers = contents.received.headers().iter();
    let headers: Vec<_> = headers.map(|(name, value)| (name.as_str(), &value[..])).collect();
    let download = visit.url(format!("/letters/{id}/payload"));
    let title = html! { "Dead letter #" (id) " " (rows::state(rows::letter_state(letter.state))) };

    let body = html! {
        (heading(Some((visit.url("/letters"), "Dead letters")), &title, &buttons(visit, letter, &replay)))
        @if is_paused { (banner(Tone::Info, "Its handler is paused, so it waits until you resume that.")) }
        @if lacks_replayer { (banner(Tone::Warn, &format!("No replayer has started on it yet. {START_A_REPLAYER}"))) }
        div.columns {
            div {
                (error_card(visit, &letter.error))
                (effects_card(visit, &effects))
                (payload::card(visit, "Payload", current, Some(download.clone())))
                @if visit.shows_data() {
                    // An operator has corrected the payload, so show the difference.
                    @if let Some(original) = &contents.original {
                        section.card {
                            div.head { h2 { "Correction" } a.end href={ (download) "?original=1" } download { "Download the original" } }
                            @if original.len().max(current.len()) <= MOST_FORMATTED { (payload::diff(original, current)) }
                        }
                    }
                }
                @for copy in &copies { (copy_card(visit, &contents, copy)) }
                (headers_card(visit, &headers))
            }
            (facts(visit, &contents))
        }
    };
    Ok(Reply::page(format!("Dead letter #{id}"), body))
}

pub(crate) async fn download<DB: Backend>(app: &App<DB>, visit: &Visit, id: i64) -> Answer {
    visit.require_data()?;
    let contents = find(app, id).await?;
    let original = if visit.params.get("original").is_some() {
        contents.original
    } else {
        None
    };
    let payload = original.unwrap_or_else(|| contents.received.payload().to_vec());
    Ok(Reply::Download(format!("letter-{id}.bin"), payload))
}

/// Renders a dead letter's buttons. "Replay" acts at once, unless its plan has a warning that needs a confirmation
/// page.
fn buttons(visit: &Visit, letter: &Letter, replay: &LetterPlan) -> Html {
    let only = Params::single("id", letter.id).with("state", letter.state);
    let as_it_is = only
        .with("count", 1)
        .with("seen", replay.seen())
        .with("as_of", milliseconds(letter.last_at).saturating_add(1));

    html! {
        @if visit.may_change() {
            a.button.danger href=(visit.url_with("/letters/drop", &only)) { "Drop…" }
            @if letter.state != State::Archived {
                @if visit.shows_data() { a.button href=(visit.url(format!("/letters/{}/correct", letter.id))) { "Correct…" } }
                @if replay.warnings().is_empty() { (post_button(&visit.url("/letters/replay"), &as_it_is, "primary", "Replay")) }
                @else { a.button href=(visit.url_with("/letters/replay", &only)) { "Replay…" } }
            }
        }
    }
}

/// Shows how a payload that the producer sent later differs from the dead letter's.
fn copy_card(visit: &Visit, contents: &Contents, copy: &Record) -> Html {
    let current = contents.received.payload();
    let sent = copy.replacement.as_deref().unwrap_or_default();
    let is_shown = visit.shows_data() && sent.len().max(current.len()) <= MOST_FORMATTED;
    let correct = visit.url_with(
        format!("/letters/{}/correct", contents.letter.id),
        &Params::single("copy", copy.id),
    );

    html! {
        section.card {
            div.head {
                h2 { "The producer sent another payload" } span.faint { (time(copy.at)) }
                @if is_shown && visit.may_change() && contents.letter.state != State::Archived { a.end href=(correct) { "Use it…" } }
            }
            @if is_shown { (payload::diff(current, sent)) }
        }
    }
}

fn effects_card(visit: &Visit, effects: &[Entry]) -> Html {
    html! {
        @if !effects.is_empty() {
            section.card {
                h2 { "Effects of this message" }
                ul.rows { @for entry in effects { li { (rows::effect(visit, entry)) } } }
            }
        }
    }
}

fn facts(visit: &Visit, contents: &Contents) -> Html {
    let letter = &contents.letter;
    let group = Params::single("consumer", &letter.consumer).with("group", &letter.group);

    html! {
        section.card {
            h2 { "Details" }
            dl.facts {
                (fact("Handler", &name(&letter.consumer)))
                @if let Some(key) = letter.key.as_ref().or(letter.message_id.as_ref()) { (fact("Message", &message_link(visit, key))) }
                @if let Some(key) = &letter.business_key { (fact("Business key", &message_link(visit, key))) }
                @if let Some(version) = letter.version { (fact("Version", &html! { (version) })) }
                (fact("Attempts", &html! { (letter.attempts) }))
                (fact("First failure", &exact_time(letter.first_at)))
                (fact("Last failure", &exact_time(letter.last_at)))
                @if !contents.done_by.is_empty() { (fact("Already done by", &name(&contents.done_by.join(", ")))) }
                (fact("Group", &html! { a href=(visit.url_with("/letters", &group)) { "Dead letters with this error" } }))
            }
        }
    }
}
