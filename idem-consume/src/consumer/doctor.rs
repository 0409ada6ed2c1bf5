//! Compares what a broker's settings mean for redelivery with what the handlers declare.

use std::time::Duration;

use idem::Policy;
use idem::doctor::Severity;
use idem::internal::duration::write;
use idem::retention::{Handler, Retain};

use idem_runtime::internal::sort::sort_by_key;

use crate::health::finding::Finding;

/// How long an outage may last if nobody notices it at once.
const LONG_OUTAGE: Duration = Duration::from_hours(24);

/// What a broker's settings mean for redelivery.
#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub struct RedeliveryInfo {
    /// How long after its first delivery a message may be redelivered. `None` if there is no bound.
    pub(crate) redelivery: Option<Duration>,
    /// Whether the period in `redelivery` starts again with each delayed retry.
    pub(crate) restarts: bool,
    /// After how long the broker drops a message that is not acknowledged.
    pub(crate) expiry: Option<Duration>,
    /// Whether `redelivery` and `expiry` were estimated from the messages that the broker holds at the moment, and not
    /// read from a setting.
    pub(crate) is_observed: bool,
    /// Whether the queue has yet to be declared, so that nothing is known.
    pub(crate) is_undeclared: bool,
    /// The broker's settings from which `redelivery` and `expiry` follow, in words that a warning can quote.
    pub(crate) because: String,
    /// How to limit the age of messages on this broker.
    pub(crate) to_limit_age: Option<&'static str>,
    /// After how many redeliveries the broker gives up by itself.
    pub(crate) delivery_limit: Option<u32>,
    /// Whether the broker is known to keep the messages that a process gives back during an outage.
    pub(crate) allows_handovers: bool,
    /// Other ways in which the broker drops messages.
    pub(crate) losses: Vec<Finding>,
    /// Findings that apply only if the consumer has an order.
    pub(crate) with_order: Vec<Finding>,
    /// Whether, if the consumer has an order, a message that arrives before the one with the preceding `version` waits
    /// in the process and takes up prefetch. This concerns `gapless` handlers.
    pub(crate) holds_early_versions: bool,
    /// Set if the broker's settings could not be read, to the reason and the remedy.
    pub(crate) unknown: Option<(String, &'static str)>,
}

impl RedeliveryInfo {
    /// Describes a broker whose settings could not be read. `what` says why, and `remedy` what to do about that.
    pub(crate) fn unknown(what: String, remedy: &'static str) -> Self {
        Self {
            unknown: Some((what, remedy)),
            ..Self::default()
        }
    }
}

/// Whether a broker with this delivery limit, in its own terms, and this limit on a message's age can afford handovers.
#[cfg(any(
    feature = "kafka",
    feature = "nats",
    feature = "rabbitmq",
    feature = "redis",
    feature = "sqs"
))]
pub(crate) fn allows_handovers(limit: Option<u32>, expiry: Option<Duration>) -> bool {
    limit.is_none_or(|limit| limit >= 1000) && expiry.is_none_or(|expiry| expiry >= LONG_OUTAGE)
}

/// Compares the broker's settings with each handler in `own`, and returns the findings, the worst first.
///
/// `most_attempts` is the highest `attempts` among all handlers that get the same messages. It matters because any
/// handler's retry redelivers the message to the others too.
pub(crate) fn findings(
    consumer: &str,
    own: &[&Handler],
    most_attempts: u32,
    policy: &Policy,
    info: &RedeliveryInfo,
) -> Vec<Finding> {
    let mut findings = info.losses.clone();
    if let Some((what, remedy)) = &info.unknown {
        findings.push(Finding::new(Severity::Warning, "broker", what, remedy));
    } else if own.is_empty() {
        let what = format!(
            "no handler has `consumer = \"{consumer}\"`, so the doctor cannot compare its retention window with the \
             broker's"
        );
        let remedy = "pass the handler's `consumer` to `Consumer::new`";
        findings.push(Finding::new(Severity::Warning, "consumer", what, remedy));
    } else {
        for handler in own {
            // Two of the checks use how long the broker keeps messages. If that time was observed and not configured,
            // mark their findings as being about the past, so that they do not keep a service from starting.
            let is_past = info.is_observed;
            let mark_if_observed = |finding: Option<Finding>| finding.map(|finding| Finding { is_past, ..finding });
            findings.extend(mark_if_observed(window(handler, most_attempts, policy, info)));
            findings.extend(limit(handler, info));
            findings.extend(early_versions(handler, info));
            findings.extend(mark_if_observed(expiry(handler, policy, info)));
        }
    }
    sort_by_key(&mut findings, |finding| finding.severity);
    findings
}

/// Returns the policy's limit of attempts, and the handler's longest delay between them.
fn bounds(handler: &Handler, policy: &Policy) -> (u32, Duration) {
    let (attempts, delay) = policy.bounds();
    (attempts, handler.backoff.map_or(delay, |(_, longest)| longest))
}

/// Checks that the handler keeps its claims for longer than the broker may redeliver. A handler with a `version` always
/// passes, because its claims are never pruned. Returns a finding if the check fails.
fn window(handler: &Handler, most_attempts: u32, policy: &Policy, info: &RedeliveryInfo) -> Option<Finding> {
    if handler.has_version {
        return None;
    }

    let name = handler.name;
    let because = &info.because;

    // The longest time for which the broker may redeliver a message. `None` means forever.
    let bound = info.redelivery.map(|time| {
        if !info.restarts {
            return time;
        }
        // Each delayed attempt restarts the broker's time limit, so add one limit and one delay for each retry.
        let (attempts, delay) = bounds(handler, policy);
        let delays = handler
            .attempts
            .unwrap_or(attempts)
            .max(most_attempts)
            .saturating_sub(1);
        time.saturating_add(delay).saturating_mul(delays).saturating_add(time)
    });

    // Outlasting `retain` is an error, because the claim is gone by then. Outlasting only the declared `redelivery` is
    // a warning.
    let redelivers_after = |time: Duration| bound.is_none_or(|bound| bound > time);
    let (severity, declared) = match (handler.retain, handler.redelivery) {
        (Some(Retain::Forever), _) => return None,
        (Some(Retain::For(retain)), _) if redelivers_after(retain) || bound == Some(retain) => (
            Severity::Error,
            format!(
                "keeps its claims for {}, so a late redelivery takes effect twice",
                write(retain)
            ),
        ),
        (_, Some(redelivery)) if redelivers_after(redelivery) => (
            Severity::Warning,
            format!("declares {}, so its claims may be pruned too early", write(redelivery)),
        ),
        _ => return None,
    };

    let (time, remedy) = match bound.map(write) {
        Some(time) => (
            format!("for {time}"),
            format!("write `redelivery = \"{time}\"`, and a longer `retain`"),
        ),
        None => (
            "forever".to_owned(),
            format!(
                "write `retain = \"forever\"`; or {}",
                info.to_limit_age.unwrap_or("limit the age of messages on the broker")
            ),
        ),
    };
    let what = format!("the broker may redeliver {time} ({because}), but `{name}` {declared}");
    Some(Finding::new(severity, "redelivery", what, &remedy))
}

/// Warns if a `gapless` handler could get stuck: messages that arrive ahead of a missing `version` could fill the
/// prefetch, so that the missing message is never fetched.
fn early_versions(handler: &Handler, info: &RedeliveryInfo) -> Option<Finding> {
    if !(handler.is_gapless && info.holds_early_versions) {
        return None;
    }

    let what = format!(
        "`{}` is `gapless`, and its source is ordered. If later versions arrive first and fill the prefetch, the \
         missing version is never fetched",
        handler.name
    );
    let remedy = "use `Order::Any`, since `gapless` keeps the order by itself";
    Some(Finding::warning("order", what, remedy))
}

/// Checks the broker's delivery limit. A message that kills its process is delivered twice before idem suspects it,
/// `attempts` times while it runs alone, and once more to be dead-lettered. Each time, the broker also counts a
/// delivery for the messages that were waiting beside it.
fn limit(handler: &Handler, info: &RedeliveryInfo) -> Option<Finding> {
    let limit = info.delivery_limit?;
    let attempts = handler.attempts?;
    let needed = attempts.saturating_add(2);
    if limit >= needed {
        return None;
    }

    Some(Finding {
        severity: Severity::Error,
        check: "delivery-limit",
        what: format!(
            "the broker gives up after {limit} redeliveries, but with `attempts = {attempts}`, `{}` needs {needed} to \
             find out which message crashes the process. The broker would also give up on the messages that were \
             delivered together with that one",
            handler.name
        ),
        remedy: format!("raise the broker's limit to at least {needed}, and preferably much higher"),
        is_past: false,
    })
}

/// Checks that the broker keeps a message through all its attempts, and through an outage that nobody notices at once.
fn expiry(handler: &Handler, policy: &Policy, info: &RedeliveryInfo) -> Option<Finding> {
    let expiry = info.expiry?;
    let (attempts, delay) = bounds(handler, policy);
    let delays = delay.saturating_mul(handler.attempts.unwrap_or(attempts).saturating_sub(1));
    let (severity, risk) = if expiry <= delays {
        let risk = format!("the attempts of `{}` may take {}", handler.name, write(delays));
        (Severity::Error, risk)
    } else if expiry < LONG_OUTAGE {
        (Severity::Warning, "an outage may last longer".to_owned())
    } else {
        return None;
    };

    let expiry = write(expiry);
    let because = &info.because;
    let what = format!("the broker drops a message after {expiry} ({because}), without a dead letter, but {risk}");
    let remedy = "keep messages for at least a day, and for longer than their attempts take";
    Some(Finding::loss(severity, what, remedy))
}
