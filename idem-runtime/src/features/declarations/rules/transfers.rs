//! Finds work that may have moved into an existing handler: two handlers were merged, or one took over another's
//! effect.

use crate::features::declarations::comparison::{Comparison, OldDeclaration};
use crate::features::declarations::declaration::{Declaration, Effect};
use crate::features::declarations::hazard::{Hazard, HazardKind, change_name};
use crate::features::declarations::program::NewDeclaration;
use crate::features::declarations::rules::arrivals::{SPLIT_OR_ACCEPT, arrival};

const KEEP_BOTH: &str = "keep both handlers, which may call the same function; if no work has moved, accept the change";

pub(crate) fn hazards<'a>(comparison: &Comparison<'a>) -> Vec<Hazard<'a>> {
    let mut hazards = Vec::new();
    for new in comparison.to_compare() {
        hazards.extend(moved_effects(comparison, new));
        hazards.extend(merges(comparison, new));
    }
    hazards
}

/// Finds effects that seem to have moved: an existing handler now calls a provider, and another handler of the same
/// messages no longer calls it.
fn moved_effects<'a>(comparison: &Comparison<'a>, new: &NewDeclaration) -> Vec<Hazard<'a>> {
    let own = comparison.recorded_for(new.consumer).filter(OldDeclaration::is_current);
    let calls = |declaration: &Declaration, effect: &Effect| {
        declaration
            .effects
            .iter()
            .any(|other| other.provider.is_same(&effect.provider))
    };

    // An effect is gained if the handler was recorded before, and did not call that provider then.
    let is_gained =
        |effect: &&Effect| own.clone().next().is_some() && !own.clone().any(|old| calls(old.declaration, effect));
    let mut hazards = Vec::new();
    for effect in new.declaration.effects.iter().filter(is_gained) {
        for old in comparison.recorded.iter().filter(|old| old.is_current()) {
            // Another handler has lost it if that one called the provider, its body has changed, and it no longer does.
            let is_lost = calls(old.declaration, effect)
                && comparison.is_edited(*old, &new.declaration)
                && !comparison
                    .declared_for(old.consumer)
                    .any(|function| calls(function, effect));
            if is_lost && comparison.share_a_type(old.declaration, &new.declaration) {
                let what = format!(
                    "the effect `{}` seems to have moved from the handler `{}` to `{}`, so a message could be charged twice",
                    effect.name, old.consumer, new.consumer
                );
                let mut hazard = arrival(comparison, new, *old, what, SPLIT_OR_ACCEPT);
                // If a program has started with exactly this declaration before, the change is a rollback.
                hazard.earlier = comparison.entry_for(new.consumer, &new.declaration);
                hazards.push(hazard);
            }
        }
    }
    hazards
}

/// Finds handlers that may have been merged into `new`: they ran beside it in the last version, and were removed in the
/// same deploy that changed its body.
fn merges<'a>(comparison: &Comparison<'a>, new: &NewDeclaration) -> Vec<Hazard<'a>> {
    let mut hazards = Vec::new();
    for before in comparison.recorded_for(new.consumer).filter(OldDeclaration::is_current) {
        // Only go on if `before` is the previous version of `new`, and had another body.
        if !comparison.succeeds(&new.declaration, before) || !comparison.is_edited(before, &new.declaration) {
            continue;
        }
        for old in comparison.recorded.iter().copied().filter(OldDeclaration::is_current) {
            if has_left(comparison, old, &new.declaration) && was_in_same_version(comparison, old, before) {
                hazards.push(Hazard {
                    change: change_name(new.consumer, ["merge", old.consumer, &new.shape]),
                    what: format!(
                        "the handler `{}` has gone, and {}, which gets the same messages, has changed; if the two were \
                         merged, work would be done twice, or never",
                        old.consumer,
                        before.body()
                    ),
                    remedy: KEEP_BOTH,
                    old,
                    new: new.declaration.to_string(),
                    // If a program has started with exactly this declaration before, the change is a rollback.
                    earlier: comparison.entry_for(new.consumer, &new.declaration),
                    kind: HazardKind::Replaces,
                });
            }
        }
    }
    hazards
}

/// Whether `old` used to receive the same messages as `new`, and no longer receives them in this program.
fn has_left(comparison: &Comparison<'_>, old: OldDeclaration<'_>, new: &Declaration) -> bool {
    if new.route.is_none() {
        return comparison.look_alike(old, new) && !comparison.links(old.consumer);
    }
    let mut functions = comparison.declared_for(old.consumer);
    comparison.share_a_type(old.declaration, new) && !functions.any(|function| comparison.share_a_type(function, new))
}

/// Whether the stored declarations `old` and `before` last started together, in one program. If `old` was routed by
/// another role (the same binary, started with other routes), it only counts once the binary no longer contains that
/// handler.
fn was_in_same_version(comparison: &Comparison<'_>, old: OldDeclaration<'_>, before: OldDeclaration<'_>) -> bool {
    let is_together = |other: OldDeclaration<'_>| other.entry.last_start == before.entry.last_start;
    is_together(old) || !comparison.links(old.consumer) && comparison.recorded_for(old.consumer).any(is_together)
}
