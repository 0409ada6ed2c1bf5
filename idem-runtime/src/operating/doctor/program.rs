//! Checks this program's handlers: their consumers' names and their retention periods.

use std::collections::{BTreeMap, BTreeSet};

use crate::registry::windows::Windows;
use crate::registry::{Handler, handlers};
use crate::util::finding::Finding;
use crate::util::sort::sort_by_key;

/// Warns about handlers that share a consumer's name, because each skips the messages that another one processed.
pub(crate) fn handlers_that_share(handlers: &mut dyn Iterator<Item = &Handler>, findings: &mut Vec<Finding>) {
    let mut of_consumers: BTreeMap<&str, Vec<&Handler>> = BTreeMap::new();
    for handler in handlers {
        of_consumers.entry(handler.consumer).or_default().push(handler);
    }
    for (consumer, mut handlers) in of_consumers {
        sort_by_key(&mut handlers, |handler| (handler.file, handler.line, handler.name));
        // Count each source location once. A file that is compiled once for each database registers its handlers each
        // time.
        handlers.dedup_by_key(|handler| (handler.file, handler.line, handler.name));
        if handlers.len() < 2 || handlers.iter().all(|handler| handler.allows_shared_consumer) {
            continue;
        }
        let place = |handler: &&Handler| {
            format!(
                "`{}` ({}:{}, key `{}`)",
                handler.name, handler.file, handler.line, handler.key
            )
        };
        let places: Vec<String> = handlers.iter().map(place).collect();
        let remedy = if handlers.iter().all(|handler| handler.has_version) {
            "if they write the same data, as an upsert and a delete do, add `allow_shared_consumer` to the attribute of each: the \
             one consumer's versions are what keeps an older message from undoing a newer one. If each keeps data of its own, rename \
             the newer handler's consumer instead, or it would skip every version that the other has applied"
        } else {
            "give each its own consumer name. Keep this name for the handler that has processed the messages so far, \
             because a renamed handler loses its claims and would apply a redelivered message again. If they are meant \
             to share their messages, add `allow_shared_consumer` to the attribute of each"
        };
        findings.push(Finding::warning(
            "shared-consumer",
            format!(
                "the consumer `{consumer}` has {} handlers: {}. Once one of them has processed a message, the others \
                 skip it as a duplicate",
                handlers.len(),
                places.join(", ")
            ),
            remedy,
        ));
    }
}

/// Finds handlers whose claims no pruner will ever remove.
fn handlers_without_window<'h>(
    handlers: impl Iterator<Item = &'h Handler>,
    windows: &Windows,
    findings: &mut Vec<Finding>,
) {
    let lacks_window = |handler: &&Handler| !handler.has_version && windows.retain_of(handler.consumer).is_none();
    let what = match handlers.filter(lacks_window).collect::<Vec<_>>()[..] {
        [] => return,
        [handler] => format!(
            "the handler `{}` ({}:{}) has no window for retention, so the claims of its consumer `{}` are kept forever \
             and the table keeps growing",
            handler.name, handler.file, handler.line, handler.consumer
        ),
        ref several => {
            let consumers: BTreeSet<&str> = several.iter().map(|handler| handler.consumer).collect();
            format!(
                "{} handlers have no window for retention, so the claims of `{}` are kept forever and the table keeps \
                 growing",
                several.len(),
                Vec::from_iter(consumers).join("`, `")
            )
        }
    };
    findings.push(Finding::note(
        "growth",
        what,
        "set `retain` and `redelivery` on the handler, or give the pruner a window for its consumer; to keep the \
         claims, set `retain = \"forever\"`",
    ));
}

/// Reports handlers that may have been renamed: their consumer has no claims, while consumers that this program does
/// not know have some. The handler may just be new in a table that other programs use too, so this is only a note,
/// which disappears with the first claim.
pub(crate) fn renamed<'h>(
    handlers: impl Iterator<Item = &'h Handler>,
    with_claims: &[String],
    windows: &Windows,
    findings: &mut Vec<Finding>,
) {
    let handlers: Vec<&Handler> = handlers.collect();
    let is_known = |name: &str| {
        handlers.iter().any(|handler| handler.consumer == name) || windows.named().any(|consumer| consumer == name)
    };
    let unknown: Vec<String> = with_claims
        .iter()
        .filter(|consumer| !is_known(consumer))
        .map(|consumer| format!("`{consumer}`"))
        .collect();
    if unknown.is_empty() {
        return;
    }
    let unknown = unknown.join(", ");
    for handler in &handlers {
        // Skip handlers that have claims. Also skip handlers with `time`: their claims are in the table that is
        // partitioned by day, which `with_claims` does not cover.
        if handler.time.is_some() || with_claims.iter().any(|consumer| consumer == handler.consumer) {
            continue;
        }
        findings.push(Finding::note(
            "renamed-consumer",
            format!(
                "the consumer `{}` of the handler `{}` ({}:{}) has no claims, but there are claims under names that no \
                 handler of this program has: {unknown}. If the handler was renamed from one of these, it no longer \
                 recognises the messages that it has processed, and redeliveries run again",
                handler.consumer, handler.name, handler.file, handler.line
            ),
            "if it was renamed, give it its old name back. Or stop it, and rename its claims: `UPDATE \
             processed_messages SET consumer = 'new' WHERE consumer = 'old'`. If the claims belong to another program, \
             there is nothing to do",
        ));
    }
}

pub(crate) fn examine(windows: &Windows, findings: &mut Vec<Finding>) {
    handlers_that_share(&mut handlers(), findings);
    handlers_without_window(handlers(), windows, findings);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_without_a_retention_period_is_reported_before_it_has_claims() {
        let mut findings = Vec::new();
        let list = [
            Handler::new("mail", "send", "id").at("m", "src/mail.rs", 7),
            Handler::new("billing", "bill", "id"),
            Handler::new("stock", "apply", "id").version(),
        ];
        let windows = Windows::new().window("billing", crate::registry::retain::Retain::Forever);
        handlers_without_window(list.iter(), &windows, &mut findings);
        assert_eq!(findings.len(), 1, "{findings:?}");
        assert!(findings[0].what.contains("`send` (src/mail.rs:7)"));
    }

    #[test]
    fn a_possibly_renamed_consumer_is_reported_until_it_has_claims() {
        let list = [
            Handler::new("billing-v2", "bill", "id").at("m", "src/bill.rs", 7),
            Handler::new("mail", "send", "id"),
            Handler::new("days", "count", "id").time("time"),
        ];
        let found = |with_claims: &[&str]| {
            let mut findings = Vec::new();
            let with_claims: Vec<String> = with_claims.iter().map(|&consumer| consumer.into()).collect();
            // Give `audit` its own retention period. That makes it a known consumer, so it is not suspected of being a
            // handler's old name.
            let windows = Windows::new().window("audit", crate::registry::retain::Retain::Forever);
            renamed(list.iter(), &with_claims, &windows, &mut findings);
            findings
        };
        let findings = found(&["mail", "billing", "audit"]);
        assert_eq!(findings.len(), 1, "{findings:?}");
        let what = &findings[0].what;
        assert!(what.contains("`billing-v2` of the handler `bill` (src/bill.rs:7)"));
        assert!(what.contains("handler of this program has: `billing`."), "{what}");
        // Nothing is reported if all claims belong to this program's handlers, if there are no claims, or if the
        // handler already has claims under its new name.
        assert_eq!(found(&["mail"]), []);
        assert_eq!(found(&[]), []);
        assert_eq!(found(&["billing-v2", "mail", "billing"]), []);
    }

    #[test]
    fn handlers_that_share_a_consumer_are_reported_in_one_finding() {
        let mut findings = Vec::new();
        let list = [
            Handler::new("billing", "two", "event.id").at("m", "src/b.rs", 7),
            Handler::new("billing", "one", "id").at("m", "src/a.rs", 3),
            Handler::new("mail", "send", "id"),
        ];
        handlers_that_share(&mut list.iter(), &mut findings);
        assert_eq!(findings.len(), 1, "{findings:?}");
        let what = &findings[0].what;
        assert!(
            what.contains("`billing` has 2 handlers: `one` (src/a.rs:3, key `id`), `two` (src/b.rs:7, key `event.id`)"),
            "{what}"
        );
    }
}
