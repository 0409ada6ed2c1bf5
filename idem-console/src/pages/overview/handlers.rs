//! The overview's card of handlers, with the rate of each.

use std::collections::BTreeSet;

use idem::Backend;
use idem::failures::Backlog;
use idem::inbox::{Group, State};
use idem::operator::{Operator, Rate};
use idem::replicas::Replicas;
use maud::{Html, html};
use sqlx::Pool;

use crate::cache::Reading;
use crate::problem::Problem;
use crate::summary::waiting::Total;
use crate::text::{MOST_COUNTED, at_least, number};
use crate::view::chart;
use crate::view::parts::{Tone, empty, handler_link, loading, name, time};
use crate::visit::Visit;

const MINUTES: u16 = 30;
const MOST_CONSUMERS: usize = 100;

/// Reads how many messages each consumer has processed per minute. Adds up the unpartitioned table and the one with
/// daily partitions, because a consumer may be moving from one to the other.
pub(super) async fn read_rates<DB: Backend>(pool: Pool<DB>) -> Result<Vec<Rate>, Problem> {
    let operator = Operator::new(&pool);
    let mut all = Vec::<Rate>::new();
    for table in operator.shape().await?.tables() {
        for rate in operator.rates(table, MOST_CONSUMERS, MINUTES).await? {
            match all.iter_mut().find(|known| known.consumer == rate.consumer) {
                Some(known) => {
                    let sums = known.claims.iter_mut().chain(&mut known.given_up);
                    sums.zip(rate.claims.iter().chain(&rate.given_up))
                        .for_each(|(sum, more)| *sum += more);
                }
                None => all.push(rate),
            }
        }
    }
    Ok(all)
}

pub(super) fn card(
    visit: &Visit,
    rates: Option<&Reading<Vec<Rate>>>,
    replicas: Option<&Replicas>,
    inbox: &[Group],
    letters: &[Backlog],
) -> Html {
    html! {
        section.card id="rates" {
            div.head {
                h2 { "Handlers" }
                span.faint { "the last " (MINUTES) " minutes" }
                @if let Some(rates) = rates { span.faint.end { (time(rates.at)) } }
            }
            @match rates.map(|rates| &rates.result) {
                None => { (loading("Counting claims…")) }
                Some(Err(problem)) => { p.pad.faint { (problem.title) "." } }
                Some(Ok(rates)) => { (list(visit, rates, replicas, inbox, letters)) }
            }
        }
    }
}

/// Renders a row for each handler, in order of name. `replicas` has what the running processes report about themselves,
/// and `inbox` counts the waiting messages.
fn list(visit: &Visit, rates: &[Rate], replicas: Option<&Replicas>, inbox: &[Group], letters: &[Backlog]) -> Html {
    // `rates` only has the handlers that have finished a message. Add those that live processes run, and those that
    // have messages in the inbox or dead letters, so that a handler which never succeeded is listed too.
    let mut handlers: BTreeSet<&String> = rates.iter().map(|rate| &rate.consumer).collect();
    let running = replicas.map_or_default(Replicas::handlers);
    handlers.extend(&running);
    handlers.extend(inbox.iter().filter_map(|group| group.handler.as_ref()));
    handlers.extend(
        letters
            .iter()
            .filter(|backlog| unarchived(backlog) > 0)
            .map(|backlog| &backlog.consumer),
    );

    html! {
        @if handlers.is_empty() {
            (empty(Tone::Info, "No claims yet", "A handler appears here once a service runs it, or it has processed a message."))
        } @else {
            ul.rows {
                @for handler in handlers.iter().take(MOST_CONSUMERS) {
                    @let rate = rates.iter().find(|rate| rate.consumer == **handler);
                    li.rate {
                        strong { @if running.contains(handler) { (handler_link(visit, handler)) } @else { (name(handler)) } }
                        (figures(handler, rate, inbox, letters))
                    }
                }
            }
            @if handlers.len() >= MOST_CONSUMERS { p.pad.faint { "Only the first " (MOST_CONSUMERS) " are shown." } }
        }
    }
}

/// Renders a chart of a handler's messages per minute, their totals, and how many of its
/// messages wait in the inbox for a retry. `rate` is `None` for a handler without claims.
fn figures(handler: &str, rate: Option<&Rate>, inbox: &[Group], letters: &[Backlog]) -> Html {
    // `claims` has a count for each minute, the oldest first. `given_up` counts those whose messages were not processed.
    let idle = vec![0; MINUTES.into()];
    let claims = rate.map_or(&idle, |rate| &rate.claims);
    let given_up = rate.map_or(&idle, |rate| &rate.given_up);
    let applied = claims.iter().sum::<u64>().saturating_sub(given_up.iter().sum());
    let dead = letters
        .iter()
        .find(|backlog| backlog.consumer == handler)
        .map_or(0, unarchived);
    let to_retry = Total::new(inbox, |group| {
        group.handler.as_deref() == Some(handler) && matches!(group.state, State::Failed | State::Outage)
    });

    html! {
        (chart::bars(claims, given_up))
        span.figure {
            (number(applied)) small { " applied" }
            @if dead > 0 { br; small.failed { (at_least(dead, dead >= MOST_COUNTED.into(), "dead letter")) } }
            @if to_retry.messages > 0 { br; small.failed { (to_retry) " to retry" } }
        }
    }
}

fn unarchived(backlog: &Backlog) -> u64 {
    backlog.dead + backlog.waiting + backlog.marked
}
