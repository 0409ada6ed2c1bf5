//! Compares a broker's settings with what the handlers declare.

use std::time::Duration;

use idem::Policy;
use idem::doctor::Severity;
use idem::duration::write;
use idem::retention::{Handler, Retain, handlers};

use crate::broker::Facts;
use crate::finding::Finding;

/// The worst first.
pub(crate) fn findings(consumer: &str, policy: &Policy, facts: &Facts) -> Vec<Finding> {
    if let Some((what, remedy)) = &facts.unknown {
        return vec![Finding {
            severity: Severity::Warning,
            check: "broker",
            what: what.clone(),
            remedy: (*remedy).to_owned(),
        }];
    }
    let own: Vec<_> = handlers().filter(|handler| handler.consumer == consumer).collect();
    let mut findings = facts.losses.clone();
    if own.is_empty() {
        findings.push(Finding {
            severity: Severity::Warning,
            check: "consumer",
            what: format!("no handler has `consumer = \"{consumer}\"`, so there are no windows to compare"),
            remedy: "give `Consumer::new` the name that the handler has".to_owned(),
        });
    }
    for handler in own {
        findings.extend(window(handler, policy, facts));
        findings.extend(limit(handler, facts));
        findings.extend(expiry(handler, policy, facts));
    }
    findings.sort_by_key(|finding| finding.severity);
    findings
}

/// Versions are never pruned.
fn window(handler: &Handler, policy: &Policy, facts: &Facts) -> Option<Finding> {
    let (name, because) = (handler.name, &facts.because);
    let bound = facts.redelivery.map(|time| {
        if !facts.restarts {
            return time;
        }
        let (attempts, delay) = policy.bounds();
        let delays = handler.attempts.unwrap_or(attempts).saturating_sub(1);
        time.saturating_add(delay).saturating_mul(delays).saturating_add(time)
    });
    let lasts = |time: Duration| bound.is_none_or(|bound| bound > time);
    let (severity, declared) = match (handler.retain, handler.redelivery) {
        _ if handler.has_version => return None,
        (Some(Retain::Forever), _) => return None,
        (Some(Retain::For(retain)), _) if lasts(retain) || bound == Some(retain) => (
            Severity::Error,
            format!(
                "keeps its claims for {}, so a late copy takes effect again",
                write(retain)
            ),
        ),
        (_, Some(redelivery)) if lasts(redelivery) => (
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
            "write `retain = \"forever\"`; or limit the age of messages on the broker".to_owned(),
        ),
    };
    Some(Finding {
        severity,
        check: "redelivery",
        what: format!("the broker may redeliver {time} ({because}), but `{name}` {declared}"),
        remedy,
    })
}

/// A message that kills its process is delivered twice in company, `attempts` times alone, and once to be given up.
/// Each time, the broker also counts the messages that were waiting beside it.
fn limit(handler: &Handler, facts: &Facts) -> Option<Finding> {
    let (limit, attempts) = (facts.delivery_limit?, handler.attempts?);
    let needed = attempts.saturating_add(2);
    (limit < needed).then(|| Finding {
        severity: Severity::Error,
        check: "delivery-limit",
        what: format!(
            "the broker gives up after {limit} redeliveries, but with `attempts = {attempts}`, `{}` needs {needed} to \
             isolate a message that kills the process; the broker would give up its neighbours too",
            handler.name
        ),
        remedy: format!("raise the broker's limit to {needed} or, better, far above that"),
    })
}

/// A message has to outlast its attempts, and an outage that nobody notices at once.
fn expiry(handler: &Handler, policy: &Policy, facts: &Facts) -> Option<Finding> {
    let (expiry, (attempts, delay)) = (facts.expiry?, policy.bounds());
    let delays = delay.saturating_mul(handler.attempts.unwrap_or(attempts).saturating_sub(1));
    let (severity, harm) = if expiry <= delays {
        let harm = format!("the attempts of `{}` may take {}", handler.name, write(delays));
        (Severity::Error, harm)
    } else if expiry < Duration::from_hours(24) {
        (Severity::Warning, "an outage may last longer".to_owned())
    } else {
        return None;
    };
    let (expiry, because) = (write(expiry), &facts.because);
    let what = format!("the broker drops a message after {expiry} ({because}), without a dead letter, but {harm}");
    let remedy = "keep messages for at least a day, and for longer than their attempts take";
    Some(Finding::loss(severity, what, remedy))
}
