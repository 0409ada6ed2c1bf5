//! Puts the rows of a trace into the order of time, for the console's timeline and for `idem trace`.

use std::time::SystemTime;

use idem::failures::{Attempts, Letter};
use idem::operator::{Action, CallOutcome, Claim, Finished, FinishedCall, Record, State, Trace};
use idem::{effects, inbox};

use crate::text;

/// One thing that has happened to a message, or that it waits for.
#[derive(Debug, Clone, Copy)]
pub enum Step<'t> {
    /// A message was sent, which a service has finished and kept.
    Sent(&'t Finished),
    /// A handler has finished with that message.
    Call(&'t Finished, &'t FinishedCall),
    /// A handler called another system.
    Effect(&'t effects::Entry),
    /// A handler has failed, and has not given up.
    Attempts(&'t Attempts),
    /// This handler first failed on a message that it gave up later.
    FirstFailure(&'t str),
    /// A handler gave a message up.
    Letter(&'t Letter),
    /// A handler wrote a claim, which no other step stands for.
    Claim(&'t Claim),
    /// An operator changed something.
    Record(&'t Record),
    /// A message waits in the inbox.
    Waiting(&'t inbox::Entry),
}

/// Returns a trace's steps, each with its time. Those that are still going on have none, and come last.
#[must_use]
pub fn steps(trace: &Trace) -> Vec<(Option<SystemTime>, Step<'_>)> {
    let mut steps = Vec::new();
    let mut messages: Vec<&Finished> = trace.finished.iter().collect();
    messages.sort_by_key(|message| message.calls.first().map(|call| call.at));
    steps.extend(messages.iter().map(|message| (message.sent_at, Step::Sent(message))));
    steps.extend(trace.effects.iter().map(|entry| (entry.first_at, Step::Effect(entry))));
    for attempts in &trace.attempts {
        if attempts.failures > 0 || attempts.crashes > 0 || !is_over(attempts, trace) {
            let at = attempts
                .retry
                .as_ref()
                .map_or(attempts.last_at, |retry| retry.failed_at);
            steps.push((at, Step::Attempts(attempts)));
        }
    }
    steps.extend(
        first_failures(trace)
            .into_iter()
            .map(|(at, handler)| (at, Step::FirstFailure(handler))),
    );

    // A dead letter says more than the call or the claim that goes with it.
    let has_letter = |handler: &str| trace.letters.iter().any(|letter| letter.consumer == handler);
    for message in messages {
        let calls = message.calls.iter();
        let calls = calls.filter(|call| call.outcome != CallOutcome::Dead || !has_letter(&call.handler));
        steps.extend(calls.map(|call| (call.at, Step::Call(message, call))));
    }
    for claim in &trace.claims {
        let is_shown = match claim.state {
            State::GivenUp => has_letter(&claim.consumer),
            _ => is_of_call(claim, trace),
        };
        if !is_shown {
            steps.push((time_of(claim), Step::Claim(claim)));
        }
    }
    steps.extend(
        trace
            .letters
            .iter()
            .map(|letter| (letter.last_at, Step::Letter(letter))),
    );
    let changes = trace
        .records
        .iter()
        .rev()
        .filter(|record| record.action != Action::Fail);
    steps.extend(changes.map(|record| (record.at, Step::Record(record))));

    steps.sort_by_key(|(at, _)| *at);
    let past = steps.into_iter().map(|(at, step)| (Some(at), step));
    past.chain(trace.waiting.iter().map(|entry| (None, Step::Waiting(entry))))
        .collect()
}

/// Returns when each message that was given up first failed, and its handler. That time is in the letter while it exists, in
/// the claim after a drop, and in the history after a replay.
fn first_failures(trace: &Trace) -> Vec<(SystemTime, &str)> {
    let mut failures = Vec::new();
    let repeated = trace.letters.iter().filter(|letter| letter.first_at < letter.last_at);
    failures.extend(repeated.map(|letter| (letter.first_at, letter.consumer.as_str())));
    for claim in &trace.claims {
        let dropped = claim
            .unprocessed
            .iter()
            .filter(|message| message.state == State::Discarded);
        failures.extend(dropped.map(|message| (message.first_at, claim.consumer.as_str())));
    }
    let replayed = trace.records.iter().filter(|record| record.action == Action::Fail);
    failures.extend(replayed.map(|record| (record.at, record.consumer.as_deref().unwrap_or_default())));
    failures.sort_unstable();
    failures.dedup();
    failures
}

fn time_of(claim: &Claim) -> SystemTime {
    text::from_rfc3339(&claim.processed_at.rfc3339)
}

/// Whether a kept call has made this claim, which says nothing more. After a rerun, the claim is newer than that call.
fn is_of_call(claim: &Claim, trace: &Trace) -> bool {
    let has_made_it = |call: &FinishedCall| {
        let is_own = call.handler == claim.consumer && call.keys.contains(&claim.key);
        is_own && call.outcome == CallOutcome::Processed && call.rerun_at.is_none()
    };
    let mut calls = trace.finished.iter().flat_map(|message| &message.calls);
    claim.state == State::Done && claim.result.is_none() && calls.any(has_made_it)
}

/// Whether the retries are over, because the handler has since stored a claim for the message. The count of attempts stays until
/// the pruner removes it.
pub(crate) fn is_over(attempts: &Attempts, trace: &Trace) -> bool {
    let mut claims = trace.claims.iter();
    attempts.retry.is_none()
        && claims.any(|claim| claim.consumer == attempts.consumer && claim.version >= attempts.version)
}
