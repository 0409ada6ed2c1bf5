//! Watches a running service for mistakes in its routes: it counts the ignored messages, and finds those that a handler
//! was meant to get.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::SystemTime;

use idem::internal::{FormerRoute, Pattern, split_sender};
use idem::replicas::{IgnoredType, Report};
use parking_lot::Mutex;

use crate::health::finding::Finding;
use crate::service::health::Monitor;

/// The most ignored types that are counted separately for each consumer. `IgnoredType::kind` states this number.
const MOST_TYPES: usize = 50;
const MOST_WARNINGS: usize = 20;
const LONGEST_TYPE: usize = 100;

#[derive(Default)]
pub(super) struct RouteWatch {
    /// For each inbox, the senders whose webhooks this process receives. An unnamed one has the empty name.
    pub(super) senders: OnceLock<BTreeMap<String, BTreeSet<String>>>,
    former_routes: OnceLock<Vec<(Pattern, FormerRoute)>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// For each consumer, how many messages of each type it has ignored. `None` stands for all further types.
    ignored: BTreeMap<String, BTreeMap<Option<String>, u64>>,
    warnings: Vec<Finding>,
}

/// A message that no route matches, and that an `ignore` does.
pub(super) struct IgnoredMessage<'a> {
    pub(super) consumer: &'a str,
    pub(super) types: &'a [String],
    /// All the consumer's patterns for `ignore`.
    pub(super) ignores: &'a [Pattern],
}

impl IgnoredMessage<'_> {
    /// Whether the program ignores exactly this text, which shows that it means to.
    fn is_named(&self, text: &str) -> bool {
        self.ignores.iter().any(|pattern| pattern.text == text)
    }

    fn is_deliberate(&self) -> bool {
        self.types.iter().any(|kind| self.is_named(kind))
    }
}

impl RouteWatch {
    pub(super) fn set_former_routes(&self, routes: Vec<FormerRoute>) {
        let routes = routes.into_iter().map(|route| (Pattern::new(&route.pattern), route));
        self.former_routes.get_or_init(|| routes.collect());
    }

    pub(super) fn senders_of(&self, inbox: &str) -> Option<&BTreeSet<String>> {
        self.senders.get()?.get(inbox)
    }

    /// Fails, with the text of a dead letter, if the message was sent while a route still led it to a handler. `row`
    /// is its id in the inbox, if it comes from there.
    pub(super) fn check_former_routes(
        &self,
        message: &IgnoredMessage<'_>,
        sent: SystemTime,
        row: Option<i64>,
    ) -> Result<(), String> {
        for (pattern, route) in self.former_routes.get().into_iter().flatten() {
            let has_waited = route.source == message.consumer
                && sent <= route.until
                && route.last_row.zip(row).is_none_or(|(last, row)| row <= last)
                && message.types.iter().any(|kind| pattern.matches(kind));
            if has_waited && !message.is_named(&route.pattern) && !message.is_deliberate() {
                let FormerRoute { handler, pattern, .. } = route;
                return Err(format!(
                    "the message has waited for the route from `{pattern}` to `{handler}`, which has gone; restore the route \
                     and replay this letter, or drop the letter; `ignore(\"{pattern}\")` drops such messages"
                ));
            }
        }
        Ok(())
    }

    /// Counts an ignored message. Returns `false` if its type is known to have been counted before.
    pub(super) fn count(&self, message: &IgnoredMessage<'_>) -> bool {
        let kind = message.types.first().map_or("", |kind| clipped(kind));
        let mut kind = Some(kind.to_owned());
        let mut state = self.state.lock();
        let counts = state.ignored.entry(message.consumer.to_owned()).or_default();
        let is_new = !counts.contains_key(&kind);
        if is_new && counts.len() >= MOST_TYPES {
            kind = None;
        }
        *counts.entry(kind).or_default() += 1;
        is_new
    }

    /// Returns a warning if this route would match the message but for the name of a sender. A route that names another
    /// of the inbox's senders is meant for that one.
    pub(super) fn near_miss(&self, message: &IgnoredMessage<'_>, route: &Pattern, handler: &str) -> Option<Finding> {
        let senders = self.senders_of(message.consumer);
        let (wanted, rest) = split_sender(&route.text);
        let is_for_another = senders.is_none_or(|known| known.is_empty() || known.contains(wanted));
        if message.is_deliberate() || !wanted.is_empty() && is_for_another {
            return None;
        }

        let rest = Pattern::new(rest);
        let kind = message.types.iter().find(|kind| rest.matches(split_sender(kind).1))?;
        let kind = clipped(kind).escape_debug();
        let what = format!(
            "messages of the type `{kind}` are ignored, because the route `{}` of `{handler}` does not begin with \
             their sender's name",
            route.text
        );
        let remedy = format!(
            "write `.on(\"{kind}\", {handler})`, and redeliver the messages from the sender. If they are not meant for \
             that handler, write `.ignore(\"{kind}\")`"
        );
        Some(Finding::warning("route", what, &remedy))
    }

    /// Logs a warning, and keeps it for the health and for the process's report.
    pub(super) fn warn(&self, monitor: &Monitor, finding: Finding) {
        let warnings = &mut self.state.lock().warnings;
        if warnings.len() < MOST_WARNINGS && !warnings.contains(&finding) {
            monitor.warn(&finding);
            warnings.push(finding);
        }
    }

    pub(super) fn add_to(&self, report: &mut Report) {
        let state = self.state.lock();
        for (consumer, counts) in &state.ignored {
            for (kind, count) in counts {
                let mut ignored = IgnoredType::default();
                ignored.consumer.clone_from(consumer);
                ignored.kind.clone_from(kind);
                ignored.count = *count;
                report.ignored.push(ignored);
            }
        }
        report
            .route_warnings
            .extend(state.warnings.iter().map(Finding::to_report));
    }
}

fn clipped(kind: &str) -> &str {
    &kind[..kind.floor_char_boundary(LONGEST_TYPE)]
}
