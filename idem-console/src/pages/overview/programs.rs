//! The overview's card of the programs that are absent, or whose workers have different routes.

use idem::internal::{ProgramStatus, RouteSet};
use idem::replicas::Replicas;
use maud::{Html, html};

use crate::text::duration;
use crate::view::parts::{Tone, badge, name};

/// Renders a row for each set of routes of those programs. Renders nothing if there are none.
pub(super) fn card(replicas: &Replicas) -> Html {
    let mut programs = replicas.programs();
    programs.retain(|program| !program.is_plain());
    html! {
        @if !programs.is_empty() {
            section.card id="programs" {
                div.head { h2 { "Programs" } span.faint { "that are away, or have several sets of routes" } }
                ul.rows {
                    @for program in &programs {
                        @for set in &program.route_sets { (row(program, set)) }
                    }
                }
            }
        }
    }
}

fn row(program: &ProgramStatus<'_>, set: &RouteSet<'_>) -> Html {
    let tone = if set.running > 0 { Tone::Good } else { Tone::Plain };
    html! {
        li {
            div.main {
                strong.title { (name(program.name.unwrap_or("Unnamed"))) " " (badge(tone, set.state())) }
                p.faint.small {
                    (name(program.service)) " · "
                    @if set.running > 0 { (set.running) " running" } @else {
                        "last seen " (duration(set.silence)) " ago · "
                        @if set.is_replaced { "no messages are stored for it" } @else { "its messages are stored" }
                    }
                }
                p.faint.small {
                    @for (index, route) in set.routes.iter().enumerate() {
                        @if index > 0 { ", " }
                        span.mono { (name(route.pattern)) } " from " (name(route.source)) " → " (name(route.handler))
                    }
                }
            }
        }
    }
}
