//! Draws a consumer's rate as bars.

use maud::{Markup, html};

use crate::text::{count, number};

const HEIGHT: u64 = 40;
const STEP: usize = 8;

/// Draws a bar for each minute, the oldest first. `minutes` has the number of messages in each, and `given_up` the
/// number of dead letters among them, which get their own colour.
pub(crate) fn bars(minutes: &[u64], given_up: &[u64]) -> Markup {
    let highest = minutes.iter().copied().max().unwrap_or(0);
    let label = format!(
        "Up to {} a minute in the last {} minutes",
        number(highest),
        minutes.len()
    );

    html! {
        svg.chart viewBox={ "0 0 " (minutes.len() * STEP) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(label) {
            @for (index, (claims, failed)) in minutes.iter().zip(given_up).enumerate() {
                // Scale the bar to the busiest minute, but keep it 2 units high, so that an idle minute is visible.
                @let height = (claims * HEIGHT / highest.max(1)).max(2);
                rect.idle[*claims == 0] x=(index * STEP) y=(HEIGHT - height) width=(STEP - 2) height=(height) rx="1" {
                    title { (number(claims.saturating_sub(*failed))) " applied, " (minutes.len() - index) " min ago" }
                }
                @if *failed > 0 {
                    rect.failed x=(index * STEP) y=(HEIGHT - height) width=(STEP - 2) height=((failed * HEIGHT / highest.max(1)).max(2)) rx="1" {
                        title { (count(*failed, "dead letter")) ", " (minutes.len() - index) " min ago" }
                    }
                }
            }
        }
    }
}
