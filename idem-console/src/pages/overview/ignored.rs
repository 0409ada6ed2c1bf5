//! The overview's card of ignored messages.

use idem::replicas::Replicas;
use maud::{Html, html};

use crate::text::count;
use crate::view::parts::name;

/// Renders the card that lists the ignored types, added up over all processes. Renders nothing if there are none.
pub(super) fn card(replicas: &Replicas) -> Html {
    let types = replicas.ignored();
    html! {
        @if !types.is_empty() {
            section.card id="ignored" {
                div.head { h2 { "Ignored messages" } span.faint { "since each process started" } }
                ul.notes {
                    @for ignored in &types {
                        li {
                            @if let Some(kind) = &ignored.kind { span.mono { (name(kind)) } } @else { "Other types" }
                            " " span.faint.small { (count(ignored.count, "message")) " · " (name(&ignored.consumer)) }
                        }
                    }
                }
            }
        }
    }
}
