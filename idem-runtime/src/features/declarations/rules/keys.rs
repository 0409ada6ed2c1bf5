//! Finds changes to what makes a message a duplicate, and to the effects that it calls.

use crate::features::declarations::comparison::{Comparison, OldDeclaration};
use crate::features::declarations::declaration::{Declaration, Keys};
use crate::features::declarations::hazard::{Hazard, HazardKind, change_name};
use crate::features::declarations::program::NewDeclaration;
use crate::util::finding::Finding;

const KEEP_THE_KEY: &str = "restore the old declaration; for new messages that need another, give them a new type, and a \
    handler with a new `consumer`";

/// A handler's parameters change when it gets its first route, so the same key may only be spelled differently.
const COMPARE_THE_KEYS: &str = "keep the `consumer`. If each message's keys are still stored as the same text, accept \
    the change. Otherwise, read the old keys from the payload";

const KEEP_THE_EFFECT: &str = "restore the old declaration (if you renamed the parameter, keep its old name with `name \
    = \"…\"`); or pause the handler, and accept the change once `idem effects list` shows none of its calls (with \
    `no_ledger`, once its queue is empty)";

/// An unsafe difference between two declarations. `what` completes a sentence that starts with "the handler `name`".
struct Difference {
    what: String,
    remedy: &'static str,
}

/// Finds the unsafe changes (hazards) to a handler's keys or effects, by comparing each of the program's handlers with
/// the recorded declarations whose messages it now receives.
pub(crate) fn hazards<'a>(comparison: &Comparison<'a>) -> Vec<Hazard<'a>> {
    let mut hazards = Vec::new();
    for new in comparison.to_compare() {
        let predecessors = comparison
            .recorded_for(new.consumer)
            .filter(|old| comparison.succeeds(&new.declaration, *old));

        // An earlier start may have recorded the same keys, effects and message types as `new` has.
        let identical = predecessors
            .clone()
            .filter(|old| is_same(old.declaration, &new.declaration));
        for old in predecessors.filter(OldDeclaration::is_current) {
            let Some(difference) = difference_from_record(old.declaration, new) else {
                continue;
            };
            if identical.clone().next().is_some() && only_loses_json(old.declaration, &new.declaration) {
                continue;
            }
            // Two functions of one consumer may receive the same messages with different keys. Report no change if both
            // are already stored and the program still has both.
            if identical.clone().any(|other| other.is_current()) && lives_on(comparison, old) {
                continue;
            }
            hazards.push(Hazard {
                change: name(comparison, new),
                what: format!("the handler `{}` {}", new.consumer, difference.what),
                remedy: difference.remedy,
                old,
                new: new.declaration.to_string(),
                // If there is an identical declaration, the change is a rollback. Prefer one that an accepted change
                // replaced.
                earlier: identical.clone().max_by_key(OldDeclaration::is_replaced),
                kind: HazardKind::Replaces,
            });
        }
    }
    hazards
}

/// Warns of each handler that gets its first route, and whose consumer was recorded with other keys in another crate. That
/// is no refusal, because the recorded function may belong to another program.
pub(crate) fn moves_between_crates(comparison: &Comparison<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for new in comparison.to_compare() {
        let gets_first_route = new.declaration.route.is_some() && !comparison.was_routed(new.consumer);
        if !gets_first_route || !comparison.facts.with_claims.contains(new.consumer) {
            continue;
        }
        for old in comparison.recorded_for(new.consumer).filter(OldDeclaration::is_current) {
            let is_other_function = comparison.shares(new.consumer) && old.declaration.name() != new.declaration.name();
            if old.declaration.crate_name() != new.declaration.crate_name()
                && !is_other_function
                && comparison.appears_in_place_of(old, &new.declaration)
                && let Some(difference) = difference_from_record(old.declaration, new)
            {
                let what = format!(
                    "the handler `{}` may have moved here from another crate. If so, it {}\n  recorded: {}\n  this \
                     program: {}",
                    new.consumer, difference.what, old.declaration, new.declaration
                );
                let remedy = "if both functions get the same messages, stop this program, and change its keys to give \
                    the same text as the recorded ones. Otherwise, there is nothing to do";
                findings.push(Finding::warning("declaration", what, remedy));
            }
        }
    }
    findings
}

/// Like [`difference`], but allows for a function without a route that moves into a service. Its parameter then changes
/// from `&Paid` to `Json<Paid>`, so `Paid.id` and `Json.id` are one key.
fn difference_from_record(old: &Declaration, new: &NewDeclaration) -> Option<Difference> {
    let mut found = difference(old, &new.declaration)?;
    if old.route.is_some() {
        return Some(found);
    }
    if old.message_type == new.declaration.message_type
        && old.keys.key != new.declaration.keys.key
        && let Some(payload_type) = new.payload_type
    {
        found = difference(old, &new.declaration.without_json(payload_type))?;
    }
    if new.declaration.route.is_some() && found.remedy == KEEP_THE_KEY {
        found.remedy = COMPARE_THE_KEYS;
    }
    Some(found)
}

/// Whether `new` is what `old` was before it moved into a service, with the same keys.
fn only_loses_json(old: &Declaration, new: &Declaration) -> bool {
    let Some(message_type) = &old.message_type else {
        return false;
    };
    new.route.is_none() && difference(&old.without_json(message_type), new).is_none()
}

fn is_same(old: &Declaration, new: &Declaration) -> bool {
    old.keys == new.keys && old.effects == new.effects && old.patterns() == new.patterns()
}

/// Whether the program still has a function with the old declaration's keys and effects, even if only another role (the
/// same binary, started with other routes) routes messages to it.
fn lives_on(comparison: &Comparison<'_>, old: OldDeclaration<'_>) -> bool {
    let is_of_other_role = old
        .declaration
        .address()
        .is_some_and(|address| !comparison.runs(address));
    comparison.declared_for(old.consumer).any(|new| {
        let continues = comparison.succeeds(new, old) || is_of_other_role && new.is_same_function(old.declaration);
        continues && difference(old.declaration, new).is_none()
    })
}

/// Returns the first unsafe difference between two declarations, or `None` if the change is harmless.
fn difference(old: &Declaration, new: &Declaration) -> Option<Difference> {
    if let Some(what) = difference_of_keys(&old.keys, &new.keys) {
        return Some(Difference {
            what: what.to_owned(),
            remedy: KEEP_THE_KEY,
        });
    }
    difference_of_effects(old, new).map(|what| Difference {
        what: format!("{what}, so an unfinished message would call its provider again, and could be charged twice"),
        remedy: KEEP_THE_EFFECT,
    })
}

/// Describes the first change of the key arguments after which the handler would misjudge messages that it already
/// processed.
fn difference_of_keys(old: &Keys, new: &Keys) -> Option<&'static str> {
    // A handler with `time` keeps its claims in a table that is partitioned by day. With `from_plain`, it also checks
    // the ordinary table.
    let is_in_plain_table = |keys: &Keys| keys.time.is_none() || keys.from_plain;
    let shares_a_table = is_in_plain_table(old) && is_in_plain_table(new);
    if old.key != new.key {
        Some("has another `key`, so every message that is delivered again would take effect twice")
    } else if old.business_key.is_some() && old.business_key != new.business_key {
        Some("no longer has the same `business_key`, so an action that is asked for again would be carried out twice")
    } else if old.version != new.version {
        Some("no longer has the same `version`, so events would be applied again, or skipped as stale")
    } else if old.gapless.is_some() && old.gapless != new.gapless {
        Some("no longer has the same `gapless`, so an event that is overtaken would be skipped as stale")
    } else if old.time != new.time && !shares_a_table {
        Some("no longer has the same `time`, so it would not find its claims, and redeliveries would take effect twice")
    } else if old.from_plain && !is_in_plain_table(new) {
        Some("no longer has `from_plain`, so a message from before it had `time` would take effect twice")
    } else if old.fingerprint.is_some() && new.fingerprint.is_some() && old.fingerprint != new.fingerprint {
        Some("has another `fingerprint`, so every message that is delivered again would fail as a mismatch")
    } else {
        None
    }
}

/// Describes the first change of the effects after which an unfinished message would call its provider again. Adding a
/// further effect or removing one is harmless, but doing both at once is treated as a rename.
fn difference_of_effects(old: &Declaration, new: &Declaration) -> Option<String> {
    let added = new.effects.iter().find(|effect| old.effect(&effect.name).is_none());
    for effect in &old.effects {
        let name = &effect.name;
        match (new.effect(name), added) {
            (None, None) => {}
            (None, Some(added)) => return Some(format!("has the effect `{}` in place of `{name}`", added.name)),
            (Some(now), _) => {
                if !now.provider.is_same(&effect.provider) {
                    return Some(format!("has another provider for the effect `{name}`"));
                }
                if now.has_ledger != effect.has_ledger {
                    return Some(format!("has gained or lost `no_ledger` on the effect `{name}`"));
                }
                // Report a changed tenant or business key. The idempotency key that is sent to the provider is derived
                // from both, so the provider would not recognise a repeated call.
                if now.tenant != effect.tenant || old.keys.business_key != new.keys.business_key {
                    return Some(format!("derives other idempotency keys for the effect `{name}`"));
                }
            }
        }
    }
    None
}

/// Builds the name of a change to this declaration's keys or effects. Users keep these names in their code, so the
/// parts must never change.
fn name(comparison: &Comparison<'_>, new: &NewDeclaration) -> String {
    let mut parts = vec!["keys".to_owned()];
    let mut functions = comparison.declared_for(new.consumer);
    if functions.any(|other| other.function != new.declaration.function) {
        parts.push(new.declaration.name().to_owned());
    }
    for (argument, value) in new.declaration.keys.arguments() {
        parts.extend([argument.to_owned(), value.to_owned()]);
    }
    for effect in &new.declaration.effects {
        parts.extend([
            effect.name.clone(),
            effect.provider.name.clone(),
            effect.provider.window.unwrap_or_default().to_string(),
            effect.has_ledger.to_string(),
        ]);
        // Hash only the fact that there is a tenant, not its name, so that a single `.accept(…)` covers the change for
        // every tenant.
        if effect.tenant.is_some() {
            parts.push("tenant".to_owned());
        }
    }
    change_name(new.consumer, parts.iter().map(String::as_str))
}
