//! Keeps Stripe's test events from production, and its live events from staging.
//!
//! The route marks an event that has to become a dead letter with a header, which names its mode. A worker may be another
//! process, so a replay looks for the webhook's setting in the processes' reports.

use idem::replicas::Replicas;
use idem::{Backend, Received};
use serde::Deserialize;
use sqlx::Pool;

use crate::inbox::webhook::Webhook;
use crate::inbox::webhook::traffic::Traffic;
use crate::message::origin;

pub(super) const HEADER: &str = "webhook-mode";

/// What to do with an event.
pub(super) enum Admission {
    Accept,
    /// It is a test event that the program has said it does not want.
    LeaveOut,
    /// It is stored with this value of [`HEADER`].
    DeadLetter(&'static str),
}

/// The top-level fields of an event from Stripe.
#[derive(Default, Deserialize)]
struct Event {
    livemode: Option<bool>,
    /// Connect sends both modes to one endpoint, and its events have this.
    account: Option<String>,
}

/// Decides about an event that this webhook has verified.
pub(super) fn admit(body: &[u8], webhook: &Webhook) -> Admission {
    let event: Event = serde_json::from_slice(body).unwrap_or_default();
    // Each mode has its own secret.
    let may_get_both_modes = event.account.is_some() || webhook.has_several_secrets;
    match (event.livemode, webhook.livemode) {
        (Some(false), Some(true)) => Admission::LeaveOut,
        (Some(false), None) if may_get_both_modes => Admission::DeadLetter("test"),
        (Some(true), Some(false)) => Admission::DeadLetter("live"),
        _ => Admission::Accept,
    }
}

/// Fails with the text of its dead letter if a message of the inbox is marked.
pub(crate) fn check(message: &Received) -> Result<(), &'static str> {
    match origin::text(message, HEADER) {
        Some("test") => Err(
            "this is a test event, and a webhook with several secrets or connected accounts can get those in production too. Call \
             `.livemode(is_production)` on the `Webhook`, with a value from your configuration. If this is production, drop this \
             dead letter. Otherwise replay it while the webhook is running",
        ),
        Some("live") => Err(
            "this is a live event, but the webhook only takes test events. Check the value in `.livemode(is_production)`. If this is \
             production, correct it, and replay this dead letter while the webhook is running. Otherwise drop it",
        ),
        _ => Ok(()),
    }
}

/// Whether the sender's running webhooks have all asked for the mode of this marked event by now.
pub(crate) async fn is_wanted<DB: Backend>(
    pool: &Pool<DB>,
    inbox: &str,
    letter: &Received,
) -> Result<bool, idem::Error> {
    let is_live = origin::text(letter, HEADER) == Some("live");
    let (sender, _) = idem::internal::split_sender(origin::text(letter, origin::TOPIC).unwrap_or_default());
    let mut routes: Vec<_> = Traffic::all(pool).iter().map(|route| route.report()).collect();
    for process in Replicas::read(pool).await?.live() {
        routes.extend_from_slice(&process.report.webhooks);
    }
    routes.retain(|route| route.inbox == inbox && route.sender == sender && route.livemode.is_some());
    Ok(!routes.is_empty() && routes.iter().all(|route| route.livemode == Some(is_live)))
}
