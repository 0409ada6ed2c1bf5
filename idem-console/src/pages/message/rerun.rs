//! Asks for confirmation before one handler runs a finished message again, and then queues the message.

use std::time::SystemTime;

use axum::http::StatusCode;
use idem::Backend;
use idem::operator::{Rerun, RerunPlan};
use maud::html;

use crate::app::App;
use crate::pages::confirmation::{self, Question};
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::text;
use crate::view::parts::{data, message_link};
use crate::visit::Visit;

/// `id` is what the visitor has searched for.
const FIELDS: [&str; 3] = ["id", "handler", "digest"];

/// The form carries the time, so that submitting it twice runs the message once.
pub(crate) async fn ask<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    visit.require_changes()?;
    let as_of = text::from_rfc3339(&app.claims.now().await?);
    let plan = plan(app, visit, as_of).await?;
    let sample = plan.messages().map(|message| {
        html! { div.main { span.title { (message_link(visit, &message.id)) } div.meta { (data(visit, &message.message_type, 200)) } } }
    });
    let question = Question {
        back: (visit.url_with("/message", &visit.params.only(&["id"])), "Message"),
        fields: visit.params.only(&FIELDS).with("as_of", text::milliseconds(as_of)),
        notes: html! { p { "If the message has a business key, that claim is removed too." } },
        sample: sample.collect(),
    };
    Ok(confirmation::ask(visit, &plan, question))
}

pub(crate) async fn submit<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let id: String = visit.params.required("id")?;
    let handler: String = visit.params.required("handler")?;
    let plan = plan(app, visit, text::from_milliseconds(visit.params.required("as_of")?)).await?;
    let details = format!("for {handler} again");
    let notice = confirmation::apply(app, visit, &plan, ["queued", &details], "inbox-rerun").await?;
    Ok(Reply::Redirect(visit.url_with("/message", &notice.with("id", id))))
}

/// Fails if the message cannot be rerun.
async fn plan<DB: Backend>(app: &App<DB>, visit: &Visit, as_of: SystemTime) -> Result<RerunPlan, Problem> {
    let handler: String = visit.params.required("handler")?;
    let digest: String = visit.params.required("digest")?;
    let plan = app
        .actions(visit)
        .plan_rerun(&Rerun::message(&handler, &digest, as_of))
        .await?;
    if plan.messages().len() > 0 {
        return Ok(plan);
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
