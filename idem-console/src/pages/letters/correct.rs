//! Corrects a letter's payload: edit it, look at the difference, and replay it.

use std::sync::Arc;

use axum::http::StatusCode;
use idem::Backend;
use idem::failures::{Contents, State};
use maud::{Markup, html};
use sha2::{Digest as _, Sha256};

use crate::app::App;
use crate::jobs::Action;
use crate::pages::letters::{one, progress};
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::text::milliseconds;
use crate::view::parts::{Tone, banner, error_card, heading, hidden_fields};
use crate::view::payload::{self, Form, MOST_FORMATTED};
use crate::visit::Visit;

const TOO_LARGE: &str = "The console corrects up to 128 KiB. For more, use `idem dead replay ID --payload FILE`.";

pub(crate) async fn edit<DB: Backend>(app: &App<DB>, visit: &Visit, id: i64) -> Answer {
    let contents = find(app, visit, id).await?;
    let payload = contents.received.payload();
    let text = payload::editable(payload, Form::of(payload));
    Ok(editor(visit, &contents, &text, None))
}

/// The field `step` says whether to edit again, to show the difference, or to replay.
pub(crate) async fn submit<DB: Backend>(app: &Arc<App<DB>>, visit: &Visit, id: i64) -> Answer {
    let contents = find(app, visit, id).await?;
    if visit.params.get("seen") != Some(&digest(&contents)) {
        return Err(Problem::changed("The letter has changed since you opened it"));
    }
    // Browsers send each line break as CR LF.
    let text = visit.params.get("payload").unwrap_or_default().replace("\r\n", "\n");
    let corrected = match decode(&text, Form::of(contents.received.payload())) {
        Ok(corrected) => corrected,
        Err(fault) => return Ok(editor(visit, &contents, &text, Some(&fault))),
    };
    match visit.params.choice("step", &["edit", "review", "replay"])? {
        Some("replay") => {}
        Some("edit") => return Ok(editor(visit, &contents, &text, None)),
        _ => return Ok(review(visit, &contents, &text, &corrected)),
    }
    let job = app.jobs.add(Action::Replay(None), 1)?;
    let is_marked = app.letters.replay_corrected(id, &corrected).await;
    if !is_marked.inspect_err(|_| job.end(Ok(())))? {
        job.end(Ok(()));
        return Err(Problem::changed("The letter is gone"));
    }
    app.changed(visit, format!("corrected dead letter {id}, and marked it for replay"));
    job.update(|progress| progress.changed = 1);
    let (app, reply) = (Arc::clone(app), progress::redirect(visit, &job));
    tokio::spawn(async move {
        job.end(job.watch(&app.letters, &[id]).await);
        app.concerns.expire();
    });
    Ok(reply)
}

async fn find<DB: Backend>(app: &App<DB>, visit: &Visit, id: i64) -> Result<Contents, Problem> {
    visit.require_changes()?;
    visit.require_data()?;
    let contents = one::find(app, id).await?;
    if contents.letter.state == State::Archived {
        return Err(Problem::bad_request("An archived letter cannot be replayed."));
    }
    if contents.received.payload().len() > MOST_FORMATTED {
        return Err(Problem::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "The payload is too large",
            TOO_LARGE,
        ));
    }
    Ok(contents)
}

/// Changes if someone else corrects or replays the letter.
fn digest(contents: &Contents) -> String {
    let (letter, payload) = (&contents.letter, Sha256::digest(contents.received.payload()));
    format!(
        "{}-{}-{}",
        letter.state,
        milliseconds(letter.last_at),
        hex::encode(payload)
    )
}

fn decode(text: &str, form: Form) -> Result<Vec<u8>, String> {
    match form {
        _ if text.trim().is_empty() => Err("The payload is empty.".to_owned()),
        Form::Json => match payload::check_json(text) {
            Ok(()) => Ok(text.into()),
            Err(error) => Err(format!("This is not valid JSON: {error}.")),
        },
        Form::Text => Ok(text.into()),
        Form::Hex => hex::decode(text.split_whitespace().collect::<String>())
            .map_err(|_| "Write each byte as two hexadecimal digits.".to_owned()),
    }
}

fn frame(visit: &Visit, contents: &Contents, form: &Markup) -> Markup {
    let id = contents.letter.id;
    let (back, label) = (visit.url(format!("/letters/{id}")), format!("Letter #{id}"));
    html! {
        div.focus {
            (heading(Some((back.clone(), &label)), &html! { "Correct the payload" }, &html! {}))
            (error_card(visit, &contents.letter.error))
            form.card method="post" action={ (back) "/correct" } {
                (hidden_fields(&Params::of("seen", digest(contents))))
                (form)
            }
        }
    }
}

fn editor(visit: &Visit, contents: &Contents, text: &str, fault: Option<&str>) -> Reply {
    let form = html! {
        div.head { h2 { label for="payload" { "Payload" } } span.faint { (Form::of(contents.received.payload()).label()) } }
        div.pad {
            @if let Some(fault) = fault { (banner(Tone::Bad, fault)) }
            // Browsers drop the first line break of a text area, so the payload's own must not be the first.
            textarea id="payload" name="payload" rows="14" spellcheck="false" autocapitalize="off" autofocus { "\n" (text) }
        }
        div.foot { button.primary name="step" value="review" { "Review the change" } }
    };
    let status = fault.map_or(StatusCode::OK, |_| StatusCode::UNPROCESSABLE_ENTITY);
    Reply::Page(status, "Correct the payload".to_owned(), frame(visit, contents, &form))
}

fn review(visit: &Visit, contents: &Contents, text: &str, corrected: &[u8]) -> Reply {
    let form = html! {
        input type="hidden" name="payload" value=(text);
        h2 { "Your change" }
        (payload::diff(contents.received.payload(), corrected))
        p.pad.faint { "The handler gets the corrected payload, which must have the same key. The letter keeps the original until the replay succeeds." }
        div.foot {
            button name="step" value="edit" { "Keep editing" }
            button.primary name="step" value="replay" { "Replay with this payload" }
        }
    };
    Reply::page("Review the change", frame(visit, contents, &form))
}
