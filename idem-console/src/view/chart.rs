//! Draws a handler's figures as a bar for each minute, the oldest first.

use maud::{Html, html};

use crate::text::{count, microseconds, number};

const HEIGHT: u64 = 40;
const STEP: usize = 8;

/// `claims` has the number of messages in each minute, and `given_up` the number of dead letters among them.
pub(crate) fn bars(claims: &[u64], given_up: &[u64]) -> Html {
    let describe = |claims: u64, failed| {
        let applied = format!("{} applied", number(claims.saturating_sub(failed)));
        [applied, count(failed, "dead letter")]
    };
    html! {
        div.scaled {
            (draw(claims, given_up, "failed", &rate_label(claims), describe))
            small.faint { "up to " (number(highest(claims))) " a minute" }
        }
    }
}

/// `failed` has the number of failures among each minute's `calls`.
pub(crate) fn calls(calls: &[u64], failed: &[u64]) -> Html {
    let describe = |calls, failed| [count(calls, "call"), format!("{} failed", number(failed))];
    let label = rate_label(calls);
    html! { (draw(calls, failed, "failed", &label, describe)) p.faint.small { (label) } }
}

/// Draws each minute's median in front of its 99th percentile. Both are in microseconds.
pub(crate) fn durations(medians: &[u64], p99s: &[u64]) -> Html {
    let describe = |p99, median| {
        let median = format!("median {}", microseconds(median));
        [format!("99th percentile {}", microseconds(p99)), median]
    };
    let label = format!("Up to {}", microseconds(highest(p99s)));
    html! { div.durations { (draw(p99s, medians, "median", &label, describe)) } p.faint.small { (label) } }
}

fn highest(values: &[u64]) -> u64 {
    values.iter().copied().max().unwrap_or(0)
}

fn rate_label(minutes: &[u64]) -> String {
    format!(
        "Up to {} a minute in the last {} minutes",
        number(highest(minutes)),
        minutes.len()
    )
}

/// Draws each of the `parts` in front of its whole, with this class. `describe` returns the titles of both bars.
fn draw(wholes: &[u64], parts: &[u64], class: &str, label: &str, describe: impl Fn(u64, u64) -> [String; 2]) -> Html {
    // Scale a bar to the highest, but keep it 2 units high, so that an idle minute is visible.
    let highest = highest(wholes).max(1);
    let height = |value: u64| (value.saturating_mul(HEIGHT) / highest).clamp(2, HEIGHT);
    html! {
        svg.chart viewBox={ "0 0 " (wholes.len() * STEP) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(label) {
            @for (index, (&whole, &part)) in wholes.iter().zip(parts).enumerate() {
                @let titles = describe(whole, part);
                rect.idle[whole == 0] x=(index * STEP) y=(HEIGHT - height(whole)) width=(STEP - 2) height=(height(whole)) rx="1" {
                    title { (titles[0]) ", " (wholes.len() - index) " min ago" }
                }
                @if part > 0 {
                    rect class=(class) x=(index * STEP) y=(HEIGHT - height(part)) width=(STEP - 2) height=(height(part)) rx="1" {
                        title { (titles[1]) ", " (wholes.len() - index) " min ago" }
                    }
                }
            }
        }
    }
}
