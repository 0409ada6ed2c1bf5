//! Shows what erasing a message's data does, and then erases it.

use idem::Backend;
use idem::operator::ErasurePlan;
use maud::html;

use crate::app::App;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::view::parts::{Tone, consequences, empty, heading, hidden_fields, name};
use crate::visit::Visit;

/// Shows what is stored under a message's key, and asks for confirmation before that data is erased.
pub(crate) async fn ask<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    visit.require_changes()?;
    let (id, plan) = plan(app, visit).await?;
    let fields = Params::single("id", &id);
    let back = visit.url_with("/message", &fields);
    let title = html! { "Erase the data of " span.mono { (name(&id)) } "?" };

    let body = html! {
        div.focus {
            (heading(Some((back.clone(), "Message")), &title, &html! {}))
            @if plan.found.is_empty() {
                section.card { (empty(Tone::Good, "There is nothing to erase", "No payload, request or result is stored under this key.")) }
            } @else {
                form.card method="post" action=(visit.url(&visit.path)) {
                    (hidden_fields(&fields))
                    div.pad.text { p { "Stored under this key: " (plan.summary()) "." } (consequences(&plan.consequences(), &[])) }
                    div.foot { a.button href=(back) { "Cancel" } button.primary.danger { "Erase" } }
                }
            }
        }
    };
    Ok(Reply::page("Erase", body))
}

pub(crate) async fn submit<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let (id, mut plan) = plan(app, visit).await?;
    let applied = app.actions(visit).apply_erasure(&mut plan).await?;
    if !plan.found.is_empty() {
        app.changed(visit, format!("erased a message's data: {}", plan.summary()));
    }
    let notice = Params::after("erased", &applied).with("id", id);
    Ok(Reply::Redirect(visit.url_with("/message", &notice)))
}

async fn plan<DB: Backend>(app: &App<DB>, visit: &Visit) -> Result<(String, ErasurePlan), Problem> {
    let id: String = visit.params.required("id")?;
    let plan = app.actions(visit).plan_erasure(std::slice::from_ref(&id), None).await?;
    Ok((id, plan))
}
