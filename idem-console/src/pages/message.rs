//! The story of one message, as a timeline.

pub(super) mod story;
mod timeline;

use idem::Backend;
use idem::message::MAX_KEY_BYTES;
use maud::{Markup, html};

use crate::app::App;
use crate::pages::message::story::Story;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::view::parts::{Tone, empty, heading, name, prose};
use crate::visit::Visit;

const NOTHING: &str = "The message may not have arrived yet, its claim may have been pruned, or its handler may use \
    another key. Write the key as it is stored: the parts of a composite key are joined with `|`.";

pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit) -> Answer {
    let id = visit.params.get("id").filter(|id| id.len() <= MAX_KEY_BYTES);
    let id = id.ok_or_else(|| Problem::bad_request(format!("Search for an id of 1 to {MAX_KEY_BYTES} bytes.")))?;
    let story = Story::read(app, id).await?;
    if story.is_empty()
        && let Ok(key) = id.trim().parse()
        && let Ok(Some(effect)) = app.ledger.show(&key).await
    {
        return Ok(Reply::Redirect(visit.url(format!("/effects/{}", effect.key))));
    }
    let body = html! {
        (heading(None, &html! { span.faint { "Message " } span.mono { (name(id)) } }, &html! {}))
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
        "A payload is only kept while the message is a dead letter.",
        "Duplicates leave no trace, and neither does a letter once it is replayed.",
        "Failures are only counted for handlers with `attempts`.",
        "A handler that uses another key, such as an order's number, has its own story under that key.",
    ];
    notes.extend(&story.gaps);
    html! { section.card { h2 { "What is not kept" } ul.notes { @for note in notes { li { (prose(note)) } } } } }
}
