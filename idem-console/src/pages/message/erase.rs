//! Shows what erasing a message's data does, and then erases it.

use idem::Backend;
use idem::operator::{ActionError, ErasurePlan, Matches, ObjectionKind};
use maud::html;

use crate::app::App;
use crate::params::Params;
use crate::reply::{Answer, Reply};
use crate::view::parts::{Tone, banner, consequences, empty, heading, hidden_fields, name, prose};
use crate::visit::Visit;

const FIELDS: [&str; 3] = ["id", "ordering_key", "no_ordering_key"];

/// Shows what is stored under a message's key, and asks for confirmation before that data is erased.
pub(crate) async fn ask<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    visit.require_changes()?;
    let id: String = visit.params.required("id")?;
    let back = visit.url_with("/message", &Params::single("id", &id));
    let plan = match plan(app, visit, &id).await {
        Err(ActionError::Refused(objection)) if objection.kind == ObjectionKind::Doubtful => {
            return ask_whose(app, visit, &id, back).await;
        }
        plan => plan?,
    };
    let fields = visit.params.only(&FIELDS);
    let title = html! { "Erase the data of " span.mono { (name(&id)) } "?" };

    let body = html! {
        div.focus {
            (heading(Some((back.clone(), "Message")), &title, &html! {}))
            @if let Some(warning) = plan.warning().filter(|_| visit.shows_data()) { (banner(Tone::Warn, &warning)) }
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

/// Lists how a key matches messages with different ordering keys, and lets the visitor pick some or all of them.
async fn ask_whose<DB: Backend>(app: &App<DB>, visit: &Visit, id: &str, back: String) -> Answer {
    visit.require_data()?;
    let matches = app.actions(visit).matches_of(id, None).await?;
    let body = html! {
        div.focus {
            (heading(Some((back.clone(), "Message")), &html! { "Whose data is to be erased?" }, &html! {}))
            form.card action=(visit.url(&visit.path)) {
                (hidden_fields(&Params::single("id", id)))
                div.pad.text {
                    p { strong { "This key may stand for different people. Select what you mean." } }
                    @for one in &matches {
                        p { label {
                            @match &one.ordering_key {
                                Some(key) => { input type="checkbox" name="ordering_key" value=(key); }
                                None => { input type="checkbox" name="no_ordering_key"; }
                            }
                            " " (prose(&one.description))
                        } }
                    }
                }
                div.foot { a.button href=(back) { "Cancel" } button.primary { "Continue" } }
            }
        }
    };
    Ok(Reply::page("Erase", body))
}

pub(crate) async fn submit<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let id: String = visit.params.required("id")?;
    let mut plan = plan(app, visit, &id).await?;
    let applied = app.actions(visit).apply_erasure(&mut plan).await?;
    if !plan.found.is_empty() {
        app.changed(visit, format!("erased a message's data: {}", plan.summary()));
    }
    let notice = Params::after("erased", &applied).with("id", id);
    Ok(Reply::Redirect(visit.url_with("/message", &notice)))
}

async fn plan<DB: Backend>(app: &App<DB>, visit: &Visit, id: &str) -> Result<ErasurePlan, ActionError> {
    let keys = visit.params.only(&["ordering_key"]);
    let mut picked: Vec<Option<String>> = keys.fields().iter().map(|(_, key)| Some(key.clone())).collect();
    if visit.params.get("no_ordering_key").is_some() {
        picked.push(None);
    }
    let matches = if picked.is_empty() {
        Matches::Unambiguous
    } else {
        Matches::WithOrderingKeys(picked)
    };
    app.actions(visit)
        .plan_erasure_of(&[id.to_owned()], None, &matches)
        .await
}
