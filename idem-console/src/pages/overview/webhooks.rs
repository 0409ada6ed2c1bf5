//! The overview's card of webhook routes, with their requests by outcome.

use idem::replicas::Replicas;
use maud::{Html, html};

use crate::summary::webhooks::routes;
use crate::text::{duration, number};
use crate::view::parts::name;

/// Renders the card that lists each webhook route with its requests by outcome, added up over all processes. Renders
/// nothing if no route has had a request.
pub(super) fn card(replicas: &Replicas) -> Html {
    let routes = routes(replicas);
    html! {
        @if !routes.is_empty() {
            section.card id="webhooks" {
                div.head { h2 { "Webhooks" } span.faint { "requests since each process started" } }
                ul.rows {
                    @for route in &routes {
                        li {
                            div.main {
                                strong.title {
                                    (name(route.route)) " "
                                    span.faint.small { (name(route.service)) " · inbox " (name(route.inbox)) }
                                }
                                @for (outcome, tally) in &route.outcomes {
                                    p.faint.small {
                                        (number(tally.requests)) " " (name(&outcome.replace('_', " ")))
                                        " · the last " (duration(tally.age)) " ago"
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}
