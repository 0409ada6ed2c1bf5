//! The page that shows everything that happened to the messages with one id or ordering key, as a timeline.

pub(crate) mod erase;
mod mentions;
pub(crate) mod rerun;
mod spellings;
pub(super) mod story;
mod timeline;

use idem::Backend;
use idem::declarations::Records;
use idem::message::MAX_KEY_BYTES;
use idem::replicas::Replicas;
use maud::{Html, html};

use crate::app::App;
use crate::pages::message::mentions::Matches;
use crate::pages::message::story::Story;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::view::parts::{Tone, empty, heading, name, prose};
use crate::visit::Visit;

const NOTHING: &str = "The message may not have arrived yet, its claim may have been pruned, or its handler may use \
    another key. Write the key as it is stored: the parts of a composite key are joined with `|`.";

/// Has each place in which an erasure finds data, and a search for a text does not.
const UNSEARCHED: &str = "It does not search within effects' requests and answers, stored results, errors, events' \
    headers, archived dead letters or the audit log, so the text may still be stored there. To see or erase those, search \
    for the key of their message.";

/// Renders the result of a search for a message's id: a timeline of what is stored under that id, and the other rows
/// that mention it.
pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let id = visit.params.get("id").filter(|id| id.len() <= MAX_KEY_BYTES);
    let pasted = id.ok_or_else(|| Problem::bad_request(format!("Search for an id of 1 to {MAX_KEY_BYTES} bytes.")))?;

    // `id` is the spelling that matched, `story` is what is stored under it, and `found` has the rows that mention it.
    let (id, story, found) = find(app, visit, pasted).await?;
    let id = id.as_str();

    // If no message has this id, it may be the idempotency key of a call to an external API. Go to that call's page.
    if story.is_empty()
        && let Ok(key) = spellings::core(pasted).parse()
        && let Ok(Some(effect)) = app.ledger.show(&key).await
    {
        return Ok(Reply::Redirect(visit.url(format!("/effects/{}", effect.key))));
    }

    let replicas = Replicas::read(&app.pool).await.unwrap_or_default();
    let erase = visit.url_with("/message/erase", &Params::single("id", id));
    let erase =
        html! { @if visit.may_change() && visit.shows_data() { a.button.danger href=(erase) { "Erase data…" } } };

    let body = html! {
        (heading(None, &html! { span.faint { "Message " } span.mono { (name(id)) } }, &erase))
        @if id != pasted && id != pasted.trim() { p.lead { "You searched for " code { (name(pasted)) } ", but nothing is stored under that id." } }
        div.columns {
            div {
                @if !story.is_empty() { section.card { h2 { "Timeline" } (timeline::render(visit, &story, &replicas)) } }
                @else if found.is_empty() {
                    section.card {
                        (empty(Tone::Info, "Nothing is stored under this id", NOTHING))
                        p.pad { strong { "This search is not complete. " } (UNSEARCHED) }
                    }
                }
                (found.card(visit, &replicas))
            }
            (not_kept(visit, &story))
        }
    };
    Ok(Reply::page("Message", body))
}

/// Tries the spellings of the pasted text. Returns the first under which anything is stored, or else the first that
/// occurs inside some row. Also returns what is stored under that id, and the rows that mention it.
async fn find<DB: Backend>(app: &App<DB>, visit: &Visit, pasted: &str) -> Result<(String, Story, Matches), Problem> {
    // A webhook is stored under its sender's name, which someone who has its id from the sender does not have.
    let mut spellings = spellings::candidates(pasted);
    let records = Records::read(&app.pool).await.unwrap_or_default();
    spellings.extend(records.stored_ids(&spellings::core(pasted)));
    let mut story = Story::default();
    for id in &spellings {
        story = Story::read(app, visit, id).await?;
        if !story.is_empty() {
            let found = Matches::read(app, visit, id, &story).await?;
            return Ok((id.clone(), story, found));
        }
    }

    // Nothing is stored under any spelling, so search for rows that merely mention the id. Try only the likeliest
    // spellings, because each such search reads many rows.
    let core = spellings::core(pasted);
    let mut likely = vec![pasted.trim().to_owned(), core.clone(), core.to_lowercase()];
    likely.dedup();
    for id in likely.into_iter().filter(|id| !id.is_empty()) {
        let found = Matches::read(app, visit, &id, &story).await?;
        if !found.is_empty() {
            return Ok((id, story, found));
        }
    }

    Ok((pasted.trim().to_owned(), story, Matches::default()))
}

/// Renders the card that lists what a search cannot find.
fn not_kept(visit: &Visit, story: &Story) -> Html {
    let bounds = mentions::bounds(visit);
    let mut notes = vec![
        bounds.as_str(),
        UNSEARCHED,
        "Without `keep_finished`, a payload is only kept while its message waits or is a dead letter, or if it was corrected.",
        "A finished message is found by its id, its ordering key or a handler's key, and not by its payload.",
        "Failures are only counted for handlers with `attempts`.",
        "Unless the message was kept, a handler that uses another key, such as an order's number, has its own history under that key.",
    ];
    notes.extend(&story.trace.gaps);
    html! { section.card { h2 { "What a search cannot find" } ul.notes { @for note in notes { li { (prose(note)) } } } } }
}
