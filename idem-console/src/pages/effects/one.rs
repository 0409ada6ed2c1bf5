//! The page of one call to an external API (an effect), where an operator can record its outcome.

use idem::Backend;
use idem::effects::{EffectKey, Entry, Status};
use idem::failures::{Filter, Letter, State};
use maud::{Html, html};

use crate::app::App;
use crate::pages::effects::outcome;
use crate::pages::rows;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::view::parts::{banner, error_card, exact_time, fact, heading, message_link, name};
use crate::view::payload;
use crate::visit::Visit;

async fn find<DB: Backend>(app: &App<DB>, key: EffectKey) -> Result<Entry, Problem> {
    let remedy = "The key may belong to another deployment, or the pruner may have removed the effect.";
    let missing = || Problem::not_found("There is no effect with this idempotency key", remedy);
    app.ledger.show(&key).await?.ok_or_else(missing)
}

/// Lists the dead letters with the effect's consumer and message. They are marked for replay when an operator records
/// the effect's outcome.
async fn letters<DB: Backend>(app: &App<DB>, entry: &Entry) -> Result<Vec<Letter>, Problem> {
    let filter = Filter::all().consumer(&entry.consumer);
    let filter = match entry.message.strip_prefix('|') {
        Some(key) => filter.business_key(key),
        None => filter.key(&entry.message),
    };
    let mut letters = app.letters_of(&filter).await?;
    letters.retain(|letter| letter.key.is_some() || letter.business_key.is_some());
    Ok(letters)
}

/// Shows an effect as in flight, and not as stranded, while a replay is about to finish its message.
pub(crate) async fn note_replays<DB: Backend>(app: &App<DB>, entries: &mut [Entry]) -> Result<(), Problem> {
    for entry in entries {
        if entry.status == Status::Stranded && !entry.is_replaced {
            let letters = letters(app, entry).await?;
            if letters.iter().any(|letter| letter.state == State::Replay) {
                entry.status = Status::InFlight;
            }
        }
    }
    Ok(())
}

/// Renders the page of one call to an external API (an effect): its status, request and result, the buttons that record
/// its outcome, and its message's dead letters.
pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit, key: EffectKey) -> Answer {
    let mut entry = find(app, key).await?;
    let letters = letters(app, &entry).await?;
    note_replays(app, std::slice::from_mut(&mut entry)).await?;
    let status = rows::effect_state(&entry);
    let title = html! { "Effect " (name(&entry.effect)) " " (rows::state(status)) };

    let body = html! {
        (heading(Some((visit.url("/effects"), "Effects")), &title, &html! {}))
        (banner(status.tone, meaning(&entry)))
        div.columns {
            div {
                (choices(visit, &entry))
                @if let Some(error) = &entry.error { (error_card(visit, error)) }
                (payload::card(visit, "Request", entry.request.as_bytes(), None))
                @if let Some(result) = &entry.result { (payload::card(visit, "Result", result.as_bytes(), None)) }
            }
            div {
                (facts(visit, &entry))
                @if !letters.is_empty() {
                    section.card {
                        h2 { "Its dead letter" }
                        ul.rows { @for letter in &letters { li { (rows::letter(visit, letter)) } } }
                    }
                }
            }
        }
    };
    Ok(Reply::page("Effect", body))
}

pub(super) fn facts(visit: &Visit, entry: &Entry) -> Html {
    html! {
        section.card {
            h2 { "Details" }
            dl.facts {
                (fact("Idempotency key", &html! { span.mono { (entry.key) } }))
                (fact("As a UUID", &html! { span.mono { (entry.key.uuid()) } }))
                (fact("Handler", &name(&entry.consumer)))
                (fact("Message", &message_link(visit, &entry.message)))
                (fact("First call", &exact_time(entry.first_at)))
            }
        }
    }
}

/// Explains an effect's status, and what the operator should do about it.
///
/// An effect is a call to an external API, its provider. `is_for_request` means that an HTTP request made the call, and
/// not a message, so that only its client can repeat it.
fn meaning(entry: &Entry) -> &'static str {
    if entry.is_undone() && entry.is_for_request {
        return "Either the effect was undone, or the endpoint recorded the call's result and then refused the request.";
    }
    if entry.is_undone() {
        return "The effect happened, and was undone.";
    }

    match entry.status {
        Status::Unanswered if entry.is_for_request => {
            "A call got no response, and may have gone through. It is only retried if the client repeats its request."
        }
        Status::Stranded if entry.is_for_request => {
            "The call went through, but its request was not processed. Repeat the request, or undo the effect."
        }
        Status::InFlight if entry.result.is_some() => {
            "The call went through, and its message is being processed or replayed."
        }
        Status::InFlight => "A worker is calling the provider.",
        Status::Unanswered => {
            "A call got no response. The next delivery repeats this request with the same idempotency key, which is \
             safe. If the request is wrong, pause the handler, and settle the effect as not done."
        }
        Status::TooOld => {
            "The call may have gone through, and the provider may have forgotten its idempotency key. Check with the provider."
        }
        Status::Stranded => "The call went through, but the message was not processed. Replay it, or undo the effect.",
        Status::NotDone => "The effect did not happen. The next delivery or replay calls the provider again.",
        Status::Applied => "The message has been processed. There is nothing to do.",
        Status::Replaced => "Nothing happened under this idempotency key, and a newer key has replaced it.",
        _ => "The call may have gone through, and cannot safely be repeated. Check with the provider.",
    }
}

/// Renders a button for each outcome that an operator may record for the effect, given its status.
fn choices(visit: &Visit, entry: &Entry) -> Html {
    let mut possible = Vec::from(outcome::all(entry));
    possible.retain(|settlement| settlement.check(entry).is_ok());
    let path = format!("/effects/{}/settle", entry.key);

    html! {
        @if visit.may_change() && !possible.is_empty() {
            section.card {
                h2 { "What does the provider say?" }
                ul.rows {
                    @for settlement in &possible {
                        li.concern {
                            div.main { strong.title { (outcome::finding(settlement)) } p.faint { (settlement.consequence(entry)) } }
                            a.button href=(visit.url_with(&path, &Params::single("as", settlement))) { "Settle as " (settlement) "…" }
                        }
                    }
                }
            }
        }
    }
}
