//! Finds a known handler that gets its first effect, or goes back to the time before that.
//!
//! The effect may be a call that the body has made until now, under an idempotency key of its own. A message that is being retried
//! would then call its provider under two keys.

use crate::features::declarations::comparison::{Comparison, OldDeclaration};
use crate::features::declarations::hazard::{Hazard, HazardKind, change_name};
use crate::features::declarations::program::NewDeclaration;

const FINISH_THE_RETRIES: &str = "if the call is new, accept the change. If the body has made it before, first let the \
    handler's retries finish, replay or drop its dead letters, and stop the old release. Then accept the change. Take those \
    steps also before a rollback";

const RISK: &str = "the idempotency key changes, so a message that is being retried could be charged twice";

pub(crate) fn hazards<'a>(comparison: &Comparison<'a>) -> Vec<Hazard<'a>> {
    let mut hazards = Vec::new();
    for new in comparison.to_compare() {
        let recorded = comparison.recorded_for(new.consumer);
        let predecessors: Vec<_> = recorded
            .filter(|old| comparison.succeeds(&new.declaration, *old))
            .collect();
        let current = predecessors.iter().copied().filter(OldDeclaration::is_current);
        let with_effects = current.clone().filter(|old| !old.declaration.effects.is_empty());
        let earlier = predecessors
            .iter()
            .copied()
            .filter(|old| old.declaration.effects == new.declaration.effects)
            .max_by_key(OldDeclaration::is_replaced);

        let consumer = new.consumer;
        if let Some(first) = new.declaration.effects.first() {
            // After a rolling deploy, the declarations with and without the effect are both current.
            if with_effects.count() == 0 {
                let what = format!(
                    "the handler `{consumer}` has its first effect, `{}`. If its body has made that call until now, {RISK}",
                    first.name
                );
                hazards.extend(current.map(|old| hazard(new, old, earlier, &what)));
            }
        } else if earlier.is_some_and(|earlier| earlier.is_replaced()) {
            let what =
                format!("the handler `{consumer}` has no effect any more. If its body makes that call itself, {RISK}");
            hazards.extend(with_effects.map(|old| hazard(new, old, earlier, &what)));
        }
    }
    hazards
}

fn hazard<'a>(
    new: &NewDeclaration,
    old: OldDeclaration<'a>,
    earlier: Option<OldDeclaration<'a>>,
    what: &str,
) -> Hazard<'a> {
    let names = new.declaration.effects.iter().map(|effect| effect.name.as_str());
    Hazard {
        change: change_name(new.consumer, ["first effect"].into_iter().chain(names)),
        what: what.to_owned(),
        remedy: FINISH_THE_RETRIES,
        old,
        new: new.declaration.to_string(),
        earlier,
        kind: HazardKind::Replaces,
    }
}
