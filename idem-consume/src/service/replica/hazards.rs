//! Warnings about guarantees that a process cannot keep, because it lacks tables or because of how its replicas differ.

use idem::internal::Knowledge;
use idem::retention::handlers;

use crate::health::finding::Finding;
use crate::replicas::{Peers, Table, View};

const CHECK: &str = "replicas";

pub(super) fn without_tables() -> Finding {
    Finding::warning(
        CHECK,
        "this process cannot use the tables `idem_processes` and `idem_pauses`, so it does not know its replicas. \
         During a deploy, it acknowledges messages that a new handler should get. It also ignores `idem pause`, and \
         the console does not see it",
        "create them with `idem migrate --letters` or `idem schema --replicas`, and grant SELECT, INSERT, UPDATE and DELETE",
    )
}

/// Warns of each live worker that looks like another program under this one's name. No waiver silences this.
pub(super) fn shared_names(knowledge: &Knowledge) -> Vec<Finding> {
    let warnings = knowledge.shared_names().into_iter();
    warnings
        .map(|warning| Finding::warning(CHECK, warning.what, &warning.remedy))
        .collect()
}

/// Warns if a replica uses the inbox and this process does not, or if another consumer with this name reads a different
/// queue.
pub(super) fn check_replicas(peers: &Peers, view: &View, knowledge: &Knowledge) -> Vec<Finding> {
    let own = &peers.own.consumer;
    let mut findings = Vec::new();
    if !own.has_inbox && view.others.iter().any(|other| other.consumer.has_inbox) {
        let what = format!(
            "another replica lets the messages of `{}` wait in the inbox, but this process does not. It may therefore \
             run later messages before the waiting ones",
            own.name
        );
        findings.push(Finding::warning(CHECK, what, "let all replicas wait in the same place, and do not leave messages in the inbox when you change to `wait_at_broker`"));
    }
    let live = knowledge.others.iter().filter(|process| process.presence.is_live());
    let mut consumers = live.flat_map(|process| &process.consumers);
    if let Some(other) = consumers.find(|other| other.name == own.name && other.queue != own.queue) {
        let what = format!(
            "another process also has a source named `{}`, but reads from `{}`. So the two are not replicas, and their \
             dead letters cannot be told apart",
            own.name, other.queue
        );
        findings.push(Finding::warning(CHECK, what, "give each source its own name"));
    }
    findings
}

/// Warns of each handler that seems to replace a handler of the other version under a new `consumer` name. This is a
/// guess from the routes alone.
pub(super) fn renames(peers: &Peers, other: &Table) -> Vec<Finding> {
    let own = &peers.own;
    let shares_a_handler = own.consumer.handlers.iter().any(|mine| other.has(&mine.consumer));
    let mut findings = Vec::new();
    for mine in own
        .consumer
        .handlers
        .iter()
        .filter(|handler| !other.has(&handler.consumer))
    {
        for theirs in other
            .consumer
            .handlers
            .iter()
            .filter(|handler| !own.has(&handler.consumer))
        {
            let is_renamed = peers.is_renamed(mine, other, theirs);
            let result = if is_renamed {
                "a message that is delivered to both versions takes effect twice"
            } else if mine.patterns.iter().any(|pattern| theirs.patterns.contains(pattern)) {
                "while both versions run, EACH MESSAGE GOES TO BOTH"
            } else {
                continue;
            };
            let what = format!(
                "this process has the handler `{}`, but another replica has `{}` instead; {result}",
                mine.consumer, theirs.consumer
            );
            // Two kinds of worker that shared a `consumer` would each skip the messages that the other has processed.
            let is_contained = handlers().any(|handler| handler.consumer == theirs.consumer);
            let remedy = if is_renamed || (shares_a_handler && !is_contained) {
                "if the new handler replaces the old one, give it the `consumer` and the key of the old one"
            } else {
                "if one replaces the other, do not run both at once. If both are meant to run, give each process an \
                 inbox or a queue of its own"
            };
            findings.push(Finding::warning(CHECK, what, remedy));
        }
    }
    findings
}
