//! The story of one message, as a timeline.

pub(crate) mod erase;
pub(super) mod story;
mod timeline;

use idem::Backend;
use idem::message::MAX_KEY_BYTES;
use maud::{Markup, html};

use crate::app::App;
use crate::pages::message::story::Story;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::view::parts::{Tone, empty, heading, name, prose};
use crate::visit::Visit;

const NOTHING: &str = "The message may not have arrived yet, its claim may have been pruned, or its handler may use \
    another key. Write the key as it is stored: the parts of a composite key are joined with `|`.";

pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let id = visit.params.get("id").filter(|id| id.len() <= MAX_KEY_BYTES);
    let id = id.ok_or_else(|| Problem::bad_request(format!("Search for an id of 1 to {MAX_KEY_BYTES} bytes.")))?;
    let story = Story::read(app, visit, id).await?;
    if story.is_empty()
        && let Ok(key) = id.trim().parse()
        && let Ok(Some(effect)) = app.ledger.show(&key).await
    {
        return Ok(Reply::Redirect(visit.url(format!("/effects/{}", effect.key))));
    }
    // The search also finds other spellings of the id, and erasing needs the stored one.
    let erase = visit.url_with("/message/erase", &Params::of("id", story.stored_key().unwrap_or(id)));
    let erase =
        html! { @if visit.may_change() && visit.shows_data() { a.button.danger href=(erase) { "Erase data…" } } };
    let body = html! {
        (heading(None, &html! { span.faint { "Message " } span.mono { (name(id)) } }, &erase))
        div.columns {
            section.card {
                @if story.is_empty() { (empty(Tone::Info, "Nothing is kept under this id", NOTHING)) }
                @else { h2 { "Timeline" } (timeline::render(visit, &story)) }
            }
            (not_kept(&story))
        }
    };
    Ok(Reply::page("Message", body))
}

fn not_kept(story: &Story) -> Markup {
    let mut notes = vec![
        "A payload is only kept while the message is a dead letter, or if it was corrected.",
        "Duplicates leave no trace, and a letter that was replayed leaves only the record of who marked it.",
        "Failures are only counted for handlers with `attempts`.",
        "A handler that uses another key, such as an order's number, has its own story under that key.",
    ];
    notes.extend(&story.gaps);
    html! { section.card { h2 { "What is not kept" } ul.notes { @for note in notes { li { (prose(note)) } } } } }
}
