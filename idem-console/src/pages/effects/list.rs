//! The page that lists the recorded calls to external APIs (effects), by status.

use idem::Backend;
use idem::effects::{Filter, Status};
use maud::html;

use crate::app::App;
use crate::pages::rows;
use crate::reply::{Answer, Reply};
use crate::text::number;
use crate::view::parts::{Tone, empty, heading, pager, split_page, tabs};
use crate::visit::Visit;

const STATUSES: [Status; 6] = [
    Status::Uncertain,
    Status::TooOld,
    Status::Stranded,
    Status::Unanswered,
    Status::InFlight,
    Status::NotDone,
];

/// Renders the page that lists the calls to external APIs (effects) whose message has not been processed, with a tab
/// for each status.
pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let mut filter = Filter::all();
    let limit = visit.params.limit()?;
    let status = visit.params.choice("status", &STATUSES)?;
    if let Some(status) = status {
        filter = filter.status(status);
    }

    let needs_attention = visit.params.get("attention").is_some();
    if needs_attention {
        filter = filter.needing_attention();
    }

    // `after` is the key of the previous page's last effect.
    if let Some(key) = visit.params.parsed("after")?
        && let Some(last) = app.ledger.show(&key).await?
    {
        filter = filter.after(&last);
    }

    // Read one extra row, from which `split_page` can tell whether another page follows.
    let (mut entries, counts) = tokio::try_join!(app.ledger.list(&filter, limit + 1), app.ledger.counts())?;
    super::one::note_replays(app, &mut entries).await?;
    let next = split_page(&mut entries, limit).map(|entry| entry.key.to_string());

    // Builds a tab's value in the URL, and its label with a count. A `status` of `None` counts all effects.
    let tab = |value: String, label: &str, status: Option<Status>| {
        let counts = counts
            .iter()
            .filter(|(counted, _)| status.is_none_or(|status| status == *counted));
        let count: u64 = counts.map(|(_, count)| count).sum();
        (
            value,
            html! { (label) @if count > 0 { span.tally { (number(count)) } } },
        )
    };

    let mut all = vec![tab(String::new(), "all open", None)];
    all.extend(STATUSES.map(|status| tab(status.to_string(), rows::effect_status(status).label, Some(status))));
    let body = html! {
        (heading(None, &html! { "Effects" }, &html! {}))
        p.lead { "Calls to other systems whose message has not been processed. Search for a message to see its applied effects." }
        (tabs(visit, &visit.params.only(&["status"]), "status", &all))
        @if needs_attention {
            p {
                a.chip href=(visit.url_with("/effects", &visit.params.only(&["status"]))) title="Remove this filter" {
                    "Only those that need attention ✕"
                }
            }
        }
        section.card {
            @if !entries.is_empty() {
                ul.rows { @for entry in &entries { li { (rows::effect(visit, entry)) } } }
            } @else if visit.params.get("after").is_some() {
                (empty(Tone::Info, "No more results", "The first page shows what is still open."))
            } @else if status.is_some() {
                (empty(Tone::Good, "No effect has this status", "The other tabs show what is still open."))
            } @else {
                (empty(Tone::Good, "No open effects", "Every call that a handler has made belongs to a processed message."))
            }
        }
        (pager(visit, next))
    };
    Ok(Reply::page("Effects", body))
}
