//! Finds a known handler that gets its first effect.
//!
//! The effect may be a call that the body has made until now, under an idempotency key of its own. A message that is being retried
//! would then call its provider under two keys.

use crate::features::declarations::comparison::{Comparison, OldDeclaration};
use crate::features::declarations::hazard::{Hazard, HazardKind, change_name};

const FINISH_THE_RETRIES: &str = "if the call is new, accept the change. If the body has made it before, first let the \
    handler's retries finish, replay or drop its dead letters, and stop the old release. Then accept the change. Take those \
    steps also before a rollback";

pub(crate) fn hazards<'a>(comparison: &Comparison<'a>) -> Vec<Hazard<'a>> {
    let mut hazards = Vec::new();
    for new in comparison.to_compare() {
        let effects = &new.declaration.effects;
        let Some(first) = effects.first() else { continue };
        let predecessors = comparison
            .recorded_for(new.consumer)
            .filter(|old| comparison.succeeds(&new.declaration, *old));

        // The old version's declaration stays current after a rolling deploy, and becomes current again in a rollback.
        let has_run_with_effects = |old: OldDeclaration<'_>| {
            let known = &old.declaration.effects;
            known == effects || (old.is_current() && !known.is_empty())
        };
        if predecessors.clone().any(has_run_with_effects) {
            continue;
        }

        let names = effects.iter().map(|effect| effect.name.as_str());
        let change = change_name(new.consumer, ["first effect"].into_iter().chain(names));
        for old in predecessors.filter(OldDeclaration::is_current) {
            hazards.push(Hazard {
                change: change.clone(),
                what: format!(
                    "the handler `{}` has its first effect, `{}`. If its body has made that call until now, the idempotency key \
                     changes, so a message that is being retried could be charged twice",
                    new.consumer, first.name
                ),
                remedy: FINISH_THE_RETRIES,
                old,
                new: new.declaration.to_string(),
                earlier: None,
                kind: HazardKind::Replaces,
            });
        }
    }
    hazards
}
