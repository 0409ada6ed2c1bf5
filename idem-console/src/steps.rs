//! Puts the rows of a trace into the order of time, for the console's timeline and for `idem trace`.

use std::time::SystemTime;

use idem::failures::{Attempts, Letter};
use idem::operator::{Action, CallOutcome, Cancellation, Claim, Finished, FinishedCall, Record, State, Trace};
use idem::{effects, inbox};

use crate::text;

/// One thing that has happened to a message, or that it waits for.
#[derive(Debug, Clone, Copy)]
pub enum Step<'t> {
    /// A message was sent, which a service has finished and kept.
    Sent(&'t Finished),
    /// A service has ignored that message.
    Ignored(&'t Finished),
    /// A handler has cancelled a delayed message.
    Cancelled(&'t Cancellation),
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
    let mut effects: Vec<&effects::Entry> = trace.effects.iter().collect();
    let mut messages: Vec<&Finished> = trace.finished.iter().collect();
    messages.sort_by_key(|message| (message.sent_at, message.calls.first().map(|call| call.at)));

    // Steps of the same millisecond stay in the order in which they are added.
    for message in messages {
        if !message.is_corrected {
            steps.push((message.sent_at, Step::Sent(message)));
        }
        if message.is_ignored {
            steps.push((message.kept_at, Step::Ignored(message)));
        }
        for call in &message.calls {
            let own = effects.extract_if(.., |entry| has_key(call, &entry.consumer, &entry.message));
            steps.extend(own.map(|entry| (entry.first_at, Step::Effect(entry))));
            // A dead letter says more than the call or the claim that goes with it.
            let has_letter = trace.letters.iter().any(|letter| is_letter_of(letter, message, call));
            if call.outcome != CallOutcome::Dead || !has_letter {
                steps.push((time_of_call(message, call, trace), Step::Call(message, call)));
            }
        }
    }
    steps.extend(effects.into_iter().map(|entry| (entry.first_at, Step::Effect(entry))));
    steps.extend(trace.cancellations.iter().map(|one| (one.at, Step::Cancelled(one))));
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

    for claim in &trace.claims {
        let is_shown = match claim.state {
            State::GivenUp => {
                let mut letters = trace.letters.iter().filter(|letter| letter.consumer == claim.consumer);
                letters.any(|letter| keys_of(letter).any(|key| key == claim.key))
            }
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

fn has_key(call: &FinishedCall, handler: &str, key: &String) -> bool {
    call.handler == handler && call.keys.contains(key)
}

/// Returns the keys of a dead letter's claims, in their stored form.
fn keys_of(letter: &Letter) -> impl Iterator<Item = String> {
    let business_key = letter.business_key.as_ref().map(|key| format!("|{key}"));
    letter.key.clone().into_iter().chain(business_key)
}

fn is_letter_of(letter: &Letter, message: &Finished, call: &FinishedCall) -> bool {
    let is_of_message = match &letter.message_id {
        Some(id) => *id == message.id,
        None => keys_of(letter).any(|key| call.keys.contains(&key)),
    };
    letter.consumer == call.handler && is_of_message
}

/// Whether this is the call that has written the claim: the last one that has processed its key, unless a rerun has followed.
fn has_made(call: &FinishedCall, claim: &Claim, trace: &Trace) -> bool {
    let has_processed =
        |call: &FinishedCall| call.outcome == CallOutcome::Processed && has_key(call, &claim.consumer, &claim.key);
    let mut calls = trace.finished.iter().flat_map(|message| &message.calls);
    claim.state == State::Done
        && has_processed(call)
        && call.rerun_at.is_none()
        && !calls.any(|other| has_processed(other) && other.at > call.at)
}

/// Returns when a handler ran. Its call is only kept once the message's other handlers have ended too, by when its events may have
/// been processed. So this takes the time of its claim, for as long as that exists.
fn time_of_call(message: &Finished, call: &FinishedCall, trace: &Trace) -> SystemTime {
    let claims = trace.claims.iter().filter(|claim| has_made(call, claim, trace));
    // A table of claims may round its times to seconds, and the other times are in milliseconds.
    let times = claims.map(|claim| text::from_milliseconds(text::milliseconds(time_of(claim))));
    let time = times.fold(call.at, SystemTime::min);
    let effects = trace.effects.iter();
    let effects = effects.filter(|entry| has_key(call, &entry.consumer, &entry.message) && entry.first_at <= call.at);
    let time = effects.map(|entry| entry.first_at).fold(time, SystemTime::max);
    if message.is_corrected {
        time
    } else {
        time.max(message.sent_at)
    }
}

/// Whether a kept call has made this claim, which says nothing more.
fn is_of_call(claim: &Claim, trace: &Trace) -> bool {
    let mut calls = trace.finished.iter().flat_map(|message| &message.calls);
    claim.result.is_none() && calls.any(|call| has_made(call, claim, trace))
}

/// Whether the retries are over, because the handler has since stored a claim for the message. The count of attempts stays until
/// the pruner removes it.
pub(crate) fn is_over(attempts: &Attempts, trace: &Trace) -> bool {
    let mut claims = trace.claims.iter();
    attempts.retry.is_none()
        && claims.any(|claim| claim.consumer == attempts.consumer && claim.version >= attempts.version)
}
