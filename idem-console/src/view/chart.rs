//! Draws a consumer's rate as bars.

use maud::{Markup, html};

use crate::text::{count, number};

const HEIGHT: u64 = 40;
const STEP: usize = 8;

/// One bar for each minute, the oldest first.
pub(crate) fn bars(minutes: &[u64]) -> Markup {
    let highest = minutes.iter().copied().max().unwrap_or(0);
    let label = format!(
        "Up to {} a minute in the last {} minutes",
        number(highest),
        minutes.len()
    );
    html! {
        svg.chart viewBox={ "0 0 " (minutes.len() * STEP) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(label) {
            @for (index, claims) in minutes.iter().enumerate() {
                @let height = (claims * HEIGHT / highest.max(1)).max(2);
                rect.idle[*claims == 0] x=(index * STEP) y=(HEIGHT - height) width=(STEP - 2) height=(height) rx="1" {
                    title { (count(*claims, "claim")) ", " (minutes.len() - index) " min ago" }
                }
            }
        }
    }
}
