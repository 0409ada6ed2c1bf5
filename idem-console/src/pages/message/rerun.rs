//! Asks for confirmation before one handler runs a finished message again, and then queues the message.

use axum::http::StatusCode;
use idem::Backend;
use idem::operator::{ActionError, ObjectionKind, Payload, Rerun, RerunPlan};
use maud::html;

use crate::app::App;
use crate::pages::confirmation::{self, Question};
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::text;
use crate::view::parts::{data, heading, message_link};
use crate::visit::Visit;

/// `id` is what the visitor has searched for. `as_of` is the time of the timeline that they saw, and only a claim from before that
/// is removed. So the message runs once, however often the question is loaded or confirmed.
const FIELDS: [&str; 5] = ["id", "handler", "digest", "as_of", "payload"];

pub(crate) async fn ask<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    visit.require_changes()?;
    let back = (visit.url_with("/message", &visit.params.only(&["id"])), "Message");
    let plan = match app.actions(visit).plan_rerun(&rerun(visit)?).await {
        Err(ActionError::Refused(objection)) if objection.kind == ObjectionKind::Doubtful => {
            return Ok(ask_which_payload(visit, &back.0));
        }
        plan => plan?,
    };
    require_message(&plan)?;
    let sample = plan.messages().map(|message| {
        html! { div.main { span.title { (message_link(visit, &message.id)) } div.meta { (data(visit, &message.message_type, 200)) } } }
    });
    let question = Question {
        back,
        fields: visit.params.only(&FIELDS),
        notes: html! { p { "If the message has a business key, that claim is removed too." } },
        sample: sample.collect(),
    };
    Ok(confirmation::ask(visit, &plan, question))
}

fn ask_which_payload(visit: &Visit, back: &str) -> Reply {
    let link = |payload| visit.url_with("/message/rerun", &visit.params.only(&FIELDS).with("payload", payload));
    let body = html! {
        div.focus {
            (heading(Some((back.to_owned(), "Message")), &html! { "Which payload is to run again?" }, &html! {}))
            section.card {
                div.pad.text {
                    p { strong { "This message has arrived with different payloads." } }
                    p { "The handler has processed the first, and skipped the later ones as duplicates. To compare them, search for \
                        the handler's key." }
                }
                div.foot {
                    a.button href=(back) { "Cancel" }
                    a.button href=(link("first")) { "The first payload" }
                    a.button href=(link("latest")) { "The latest payload" }
                }
            }
        }
    };
    Reply::page("Rerun", body)
}

pub(crate) async fn submit<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let id: String = visit.params.required("id")?;
    let handler: String = visit.params.required("handler")?;
    let plan = app.actions(visit).plan_rerun(&rerun(visit)?).await?;
    require_message(&plan)?;
    let details = format!("for {handler} again");
    let notice = confirmation::apply(app, visit, &plan, ["queued", &details], "inbox-rerun").await?;
    Ok(Reply::Redirect(visit.url_with("/message", &notice.with("id", id))))
}

fn rerun(visit: &Visit) -> Result<Rerun, Problem> {
    let handler: String = visit.params.required("handler")?;
    let digest: String = visit.params.required("digest")?;
    let as_of = text::from_milliseconds(visit.params.required("as_of")?);
    let rerun = Rerun::message(&handler, &digest, as_of);
    Ok(match visit.params.choice("payload", &["first", "latest"])? {
        Some("latest") => rerun.payload(Payload::Latest),
        Some(_) => rerun.payload(Payload::First),
        None => rerun,
    })
}

/// Fails if the message cannot be rerun.
fn require_message(plan: &RerunPlan) -> Result<(), Problem> {
    if let Some(at) = plan.rerun_at {
        let remedy = format!(
            "It was queued at {} UTC. To run it once more, start from its timeline.",
            text::utc(at)
        );
        return Err(Problem::new(
            StatusCode::CONFLICT,
            "This message has already been rerun",
            remedy,
        ));
    }
    if plan.messages().len() > 0 {
        return Ok(());
    }
    let reason = match plan.left_out.reasons().pop() {
        Some(reason) => format!("A rerun leaves out {reason}."),
        None => "It has expired, it has been queued again already, or its claim has been pruned.".to_owned(),
    };
    Err(Problem::new(
        StatusCode::CONFLICT,
        "This message cannot be rerun",
        reason,
    ))
}
