//! The card of schedules, with the last and the next tick of each.

use idem::replicas::Schedule;
use maud::{Html, html};

use crate::text::from_milliseconds;
use crate::view::parts::{name, time};

pub(crate) fn card(schedules: &[Schedule]) -> Html {
    let tick = |at: u64| time(from_milliseconds(at.try_into().unwrap_or(i64::MAX)));
    html! {
        @if !schedules.is_empty() {
            section.card id="schedules" {
                h2 { "Schedules" }
                ul.rows {
                    @for schedule in schedules {
                        li {
                            div.main {
                                strong.title { (name(&schedule.kind)) " " code.faint { (name(&schedule.cron)) } }
                                p.faint.small {
                                    @if let Some(last) = schedule.last { "last tick " (tick(last)) } @else { "no tick yet" }
                                    @if let Some(next) = schedule.next { " · next " (tick(next)) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}
