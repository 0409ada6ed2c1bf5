//! The pages on which an operator edits a dead letter's payload, reviews the difference, and replays it.

use axum::http::StatusCode;
use idem::Backend;
use idem::operator::{ActionError, CorrectionPlan, LetterAction, ObjectionKind};
use maud::{Html, html};

use crate::app::App;
use crate::pages::letters::job;
use crate::params::Params;
use crate::problem::{Problem, capitalized};
use crate::reply::{Answer, Reply};
use crate::view::parts::{Tone, banner, consequences, error_card, heading, hidden_fields};
use crate::view::payload::{self, Encoding, Form, MOST_FORMATTED};
use crate::visit::Visit;

const TOO_LARGE: &str =
    "The console can edit payloads of up to 128 KiB. For larger ones, use `idem dead replay ID --payload FILE`.";

/// Why a corrected payload was rejected.
struct Fault {
    text: String,
    /// Whether the visitor may use the payload anyway.
    is_doubt: bool,
}

/// Shows the editor. With the parameter `copy`, it starts from a payload that the producer sent later.
pub(crate) async fn edit<DB: Backend>(app: &App<DB>, visit: &Visit, id: i64) -> Answer {
    let plan = plan(app, visit, id).await?;
    let mut payload = plan.contents.received.payload().to_vec();
    if let Some(wanted) = visit.params.parsed::<i64>("copy")? {
        let copies = app.actions(visit).copies(id).await?;
        let copy = copies
            .into_iter()
            .find(|copy| copy.id == wanted)
            .and_then(|copy| copy.replacement);
        payload = copy.ok_or_else(|| {
            Problem::not_found(
                "The dead letter has no such copy",
                "The dead letter's page lists its copies.",
            )
        })?;
        check_size(&payload)?;
    }

    let (form, text) = Encoding::detect(&payload);
    Ok(editor(visit, &plan, form, &text, None))
}

/// Handles the form in which an operator edits a dead letter's payload. A payload that fails a check is shown in the
/// editor again. Otherwise the field `step` decides whether to edit again, show the difference, or replay.
pub(crate) async fn submit<DB: Backend>(app: &App<DB>, visit: &Visit, id: i64) -> Answer {
    let plan = plan(app, visit, id).await?;

    // The field `seen` has the dead letter's state when the editor was opened. Fail if it has changed since.
    plan.confirm(visit.params.get("seen").unwrap_or_default())?;

    // `form` says how the editor's text becomes bytes: as text or hexadecimal, and with or without gzip.
    let stored_encoding = Encoding::detect(plan.contents.received.payload()).0;
    let form = visit.params.get("form").map_or(stored_encoding, Encoding::named);

    // Convert the line breaks back to LF, because browsers submit each one as CR LF.
    let text = visit.params.get("payload").unwrap_or_default().replace("\r\n", "\n");
    let step = visit.params.choice("step", &["edit", "review", "replay"])?;
    let actions = app.actions(visit);

    // Some faults are only doubts (`is_doubt`). For those, the editor offers the checkbox `insist`, which overrides
    // them.
    let insists = visit.params.get("insist").is_some();
    let back_to_editor = |text_of_fault: String, is_doubt| {
        let fault = Fault {
            text: text_of_fault,
            is_doubt,
        };
        Ok(editor(visit, &plan, form, &text, Some(&fault)))
    };

    let Some(corrected) = form.encode(&text) else {
        return back_to_editor("Write each byte as two hexadecimal digits.".to_owned(), false);
    };

    // Check compressed JSON here, because `check_correction` does not decompress payloads.
    if form.is_gzip
        && !insists
        && stored_encoding.form == Form::Json
        && let Err(error) = payload::check_json(&text)
    {
        return back_to_editor(format!("The corrected payload is not valid JSON: {error}."), true);
    }

    if let Err(error) = actions.check_correction(&plan, &corrected, insists).await {
        let ActionError::Refused(objection) = error else {
            return Err(error.into());
        };
        return back_to_editor(
            format!("{}.", capitalized(&objection.to_string())),
            objection.kind == ObjectionKind::Doubtful,
        );
    }

    match step {
        Some("replay") => {}
        Some("edit") => return Ok(editor(visit, &plan, form, &text, None)),
        _ => return Ok(review(visit, &plan, form, &text, &corrected)),
    }

    let applied = actions.apply_correction(&plan, &corrected, insists).await?;
    app.changed(visit, format!("corrected dead letter {id}, and marked it for replay"));
    Ok(job::redirect(visit, LetterAction::Replay(None), &applied))
}

async fn plan<DB: Backend>(app: &App<DB>, visit: &Visit, id: i64) -> Result<CorrectionPlan, Problem> {
    visit.require_changes()?;
    visit.require_data()?;
    let plan = app.actions(visit).plan_correction(id).await?;
    check_size(plan.contents.received.payload())?;
    Ok(plan)
}

fn check_size(payload: &[u8]) -> Result<(), Problem> {
    if payload.len() > MOST_FORMATTED {
        return Err(Problem::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "The payload is too large",
            TOO_LARGE,
        ));
    }
    Ok(())
}

fn frame(visit: &Visit, plan: &CorrectionPlan, form: Encoding, fields: &Html) -> Html {
    let letter = &plan.contents.letter;
    let back = visit.url(format!("/letters/{}", letter.id));
    let hidden = Params::single("seen", plan.seen()).with("form", form.name());
    html! {
        div.focus {
            (heading(Some((back.clone(), &format!("Dead letter #{}", letter.id))), &html! { "Correct the payload" }, &html! {}))
            (error_card(visit, &letter.error))
            form.card method="post" action={ (back) "/correct" } { (hidden_fields(&hidden)) (fields) }
        }
    }
}

/// Renders the page on which a dead letter's payload is edited as `text`, in the encoding `form`. `fault` says why the
/// previous input was rejected. If that was only a doubt, a checkbox lets the visitor override it.
fn editor(visit: &Visit, plan: &CorrectionPlan, form: Encoding, text: &str, fault: Option<&Fault>) -> Reply {
    let fields = html! {
        div.head { h2 { label for="payload" { "Payload" } } span.faint { (form.label()) } }
        div.pad {
            @if let Some(fault) = fault { (banner(Tone::Bad, &fault.text)) }
            // Start the text area with an extra line break. Browsers drop the first one, which could otherwise be the
            // payload's own.
            textarea id="payload" name="payload" rows="14" spellcheck="false" autocapitalize="off" autofocus { "\n" (text) }
            @if fault.is_some_and(|fault| fault.is_doubt) {
                label { input type="checkbox" name="insist"; " Use this payload anyway" }
            }
        }
        div.foot { button.primary name="step" value="review" { "Review the change" } }
    };

    let status = fault.map_or(StatusCode::OK, |_| StatusCode::UNPROCESSABLE_ENTITY);
    Reply::Page(
        status,
        "Correct the payload".to_owned(),
        frame(visit, plan, form, &fields),
    )
}

fn review(visit: &Visit, plan: &CorrectionPlan, form: Encoding, text: &str, corrected: &[u8]) -> Reply {
    let fields = html! {
        input type="hidden" name="payload" value=(text);
        (hidden_fields(&visit.params.only(&["insist"])))
        h2 { "Your change" }
        (payload::diff(plan.contents.received.payload(), corrected))
        div.pad.text { (consequences(&plan.consequences(), &plan.warnings())) }
        div.foot {
            button name="step" value="edit" { "Keep editing" }
            button.primary name="step" value="replay" { "Replay with this payload" }
        }
    };
    Reply::page("Review the change", frame(visit, plan, form, &fields))
}
