//! Spells out what settling an effect does, and then settles it.

use axum::http::StatusCode;
use idem::Backend;
use idem::effects::{EffectKey, Entry, Settled};
use idem::failures::{Letter, State};
use maud::html;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::app::App;
use crate::pages::effects::one;
use crate::pages::effects::outcome::Outcome;
use crate::pages::rows;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::view::parts::{Tone, banner, heading, hidden_fields, name};
use crate::visit::Visit;

const CHANGED: &str = "The effect has changed since you looked";

pub(crate) async fn ask<DB: Backend>(app: &App<DB>, visit: &Visit, key: EffectKey) -> Answer {
    visit.require_changes()?;
    let entry = one::find(app, key).await?;
    question(app, visit, &entry, None).await
}

pub(crate) async fn submit<DB: Backend>(app: &App<DB>, visit: &Visit, key: EffectKey) -> Answer {
    let entry = one::find(app, key).await?;
    if visit.params.get("seen") != Some(&digest(&entry)) {
        return Err(Problem::changed(CHANGED));
    }
    let outcome = outcome(visit, &entry, &one::letters(app, &entry).await?)?;
    let settled = match outcome {
        Outcome::NotDone => app.ledger.settle_not_done(&key).await?,
        Outcome::Undone => app.ledger.settle_undone(&key).await?,
        Outcome::Done => match serde_json::from_str::<Value>(visit.params.get("result").unwrap_or_default()) {
            Ok(result) if entry.result.is_some() => app.ledger.replace(&key, &result).await?,
            Ok(result) => app.ledger.settle(&key, &result).await?,
            Err(error) => {
                let fault = format!("This is not valid JSON: {error}. Put text in double quotes.");
                return question(app, visit, &entry, Some(fault)).await;
            }
        },
    };
    if settled != Settled::Now {
        return Err(Problem::changed(CHANGED));
    }
    app.changed(
        visit,
        format!("settled the effect {key} of {} as {outcome}", entry.consumer),
    );
    let notice = Params::of("notice", "settled");
    Ok(Reply::Redirect(visit.url_with(format!("/effects/{key}"), &notice)))
}

fn outcome(visit: &Visit, entry: &Entry, letters: &[Letter]) -> Result<Outcome, Problem> {
    let outcome = visit.params.choice("as", &Outcome::ALL)?;
    let outcome = outcome.ok_or_else(|| Problem::bad_request("The field `as` is missing."))?;
    if !outcome.is_possible(entry) {
        let status = rows::effect_status(entry.status).1;
        return Err(Problem::changed(format!(
            "An effect that is {status} cannot be settled as {outcome}"
        )));
    }
    // The replay would use the effect's result, or call the provider again, while someone is undoing the effect.
    if outcome == Outcome::Undone && letters.iter().any(|letter| letter.state == State::Replay) {
        let remedy = "Undo nothing yet. Wait for the replay to end, or drop the letter first.";
        return Err(Problem::new(
            StatusCode::CONFLICT,
            "The effect's message is being replayed",
            remedy,
        ));
    }
    Ok(outcome)
}

/// Changes if a delivery or another person gets to the effect first.
fn digest(entry: &Entry) -> String {
    hex::encode(Sha256::digest(format!("{entry:?}")))
}

async fn question<DB: Backend>(app: &App<DB>, visit: &Visit, entry: &Entry, fault: Option<String>) -> Answer {
    let letters = one::letters(app, entry).await?;
    let outcome = outcome(visit, entry, &letters)?;
    let (back, label) = (
        visit.url(format!("/effects/{}", entry.key)),
        format!("Settle as {outcome}"),
    );
    let title = html! { "Settle " (name(&entry.effect)) " as " (outcome) "?" };
    let body = html! {
        div.focus {
            (heading(Some((back.clone(), "Effect")), &title, &html! {}))
            form.card method="post" action={ (back) "/settle" } {
                (hidden_fields(&Params::of("as", outcome).with("seen", digest(entry))))
                div.pad.text {
                    p { strong { (outcome.finding(entry)) "." } }
                    (banner(Tone::Warn, outcome.consequence(entry)))
                    @if outcome == Outcome::Undone {
                        p { "Make sure that the message is given up or no longer delivered. A handler that is already running keeps its result." }
                    } @else if letters.is_empty() {
                        p { "No dead letter has this consumer and key. The message goes on at its next delivery, or when you replay its letter." }
                    } @else if !entry.is_replaced {
                        p { "The message's dead letter is marked for replay." }
                    }
                    @if let Some(fault) = &fault { (banner(Tone::Bad, fault)) }
                    @if outcome == Outcome::Done {
                        label.field { "What the call would have returned, as JSON"
                            textarea name="result" rows="3" required spellcheck="false" placeholder="\"ch_17\"" {
                                @if fault.is_some() { (visit.params.get("result").unwrap_or_default()) }
                            }
                        }
                    }
                }
                div.foot { a.button href=(back) { "Cancel" } button.primary.danger[outcome != Outcome::Done] { (label) } }
            }
            (one::facts(visit, entry))
        }
    };
    let status = fault.map_or(StatusCode::OK, |_| StatusCode::UNPROCESSABLE_ENTITY);
    Ok(Reply::Page(status, label, body))
}
