//! Asks an operator to confirm the outcome of a call to an external API, and then records that outcome.

use axum::http::StatusCode;
use idem::Backend;
use idem::effects::EffectKey;
use idem::operator::{Settlement, SettlementPlan};
use maud::html;

use crate::app::App;
use crate::pages::effects::{one, outcome};
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::view::parts::{Tone, banner, consequences, heading, hidden_fields, name};
use crate::visit::Visit;

pub(crate) async fn ask<DB: Backend>(app: &App<DB>, visit: &Visit, key: EffectKey) -> Answer {
    visit.require_changes()?;
    let plan = app.actions(visit).plan_settlement(key).await?;
    Ok(question(visit, &plan, &chosen(visit, &plan)?, None))
}

/// Handles the form in which an operator records the outcome of a call to an external API (an effect), and redirects to
/// that effect's page.
pub(crate) async fn submit<DB: Backend>(app: &App<DB>, visit: &Visit, key: EffectKey) -> Answer {
    let actions = app.actions(visit);
    let plan = actions.plan_settlement(key).await?;

    // The field `seen` has the effect's state when the form was shown. Fail if it has changed since.
    plan.confirm(visit.params.get("seen").unwrap_or_default())?;

    // If the operator says that the call happened, they also enter its result. Show the form again if that is not JSON.
    let mut settlement = chosen(visit, &plan)?;
    if let Settlement::Done(result) | Settlement::Replace(result) = &mut settlement {
        match serde_json::from_str(visit.params.get("result").unwrap_or_default()) {
            Ok(entered) => *result = entered,
            Err(error) => {
                let fault = format!("This is not valid JSON: {error}. Put text in double quotes.");
                return Ok(question(visit, &plan, &settlement, Some(&fault)));
            }
        }
    }

    let applied = actions.apply_settlement(&plan, &settlement).await?;

    // Log the change.
    app.changed(
        visit,
        format!("settled the effect {key} of {} as {settlement}", plan.entry.consumer),
    );
    let notice = Params::after("settled", &applied);
    Ok(Reply::Redirect(visit.url_with(format!("/effects/{key}"), &notice)))
}

/// Returns the effect's outcome that the visitor chose in the form's field `as`. Fails if that outcome is not allowed
/// for this effect.
fn chosen(visit: &Visit, plan: &SettlementPlan) -> Result<Settlement, Problem> {
    let all = outcome::all(&plan.entry);
    let settlement = visit.params.choice("as", &all.each_ref())?;
    let settlement = settlement.ok_or_else(|| Problem::bad_request("The field `as` is missing."))?;
    plan.check(settlement)?;
    Ok(settlement.clone())
}

/// Renders the confirmation form. `fault` says what was wrong with the visitor's previous input.
fn question(visit: &Visit, plan: &SettlementPlan, settlement: &Settlement, fault: Option<&str>) -> Reply {
    let entry = &plan.entry;
    let back = visit.url(format!("/effects/{}", entry.key));
    let label = format!("Settle as {settlement}");
    let title = html! { "Settle " (name(&entry.effect)) " as " (settlement) "?" };
    let is_done = matches!(settlement, Settlement::Done(_) | Settlement::Replace(_));

    let body = html! {
        div.focus {
            (heading(Some((back.clone(), "Effect")), &title, &html! {}))
            form.card method="post" action={ (back) "/settle" } {
                (hidden_fields(&Params::single("as", settlement).with("seen", plan.seen())))
                div.pad.text {
                    p { (outcome::finding(settlement)) "." }
                    (consequences(&plan.consequences(settlement), &[]))
                    @if let Some(fault) = fault { (banner(Tone::Bad, fault)) }
                    @if is_done {
                        label.field { "What the call would have returned, as JSON"
                            textarea name="result" rows="3" required spellcheck="false" placeholder="\"ch_17\"" {
                                @if fault.is_some() { (visit.params.get("result").unwrap_or_default()) }
                            }
                        }
                    }
                }
                div.foot { a.button href=(back) { "Cancel" } button.primary.danger[!is_done] { (label) } }
            }
            (one::facts(visit, entry))
        }
    };

    let status = fault.map_or(StatusCode::OK, |_| StatusCode::UNPROCESSABLE_ENTITY);
    Reply::Page(status, label, body)
}
