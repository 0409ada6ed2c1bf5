//! Finds changes to how a `Consumer` reads the ids and the payloads from which handlers take their keys.

use crate::features::declarations::comparison::{Comparison, OldDeclaration};
use crate::features::declarations::declaration::{Route, Switch};
use crate::features::declarations::hazard::{Hazard, HazardKind, change_name};
use crate::features::declarations::program::NewDeclaration;
use crate::features::declarations::rules::senders;

const KEEP_THE_ID: &str = "restore the old `Id`; or change the producers to send the same value in both the old and \
    the new location, and accept the change once no older message can be redelivered";

const SWITCH_LATER: &str = "keep the earlier settings, and change the ids with `switch_id` and a time in the future. \
    If no key changes, or no earlier message can be redelivered, you can waive this check for one start";

const KEEP_THE_ENVELOPE: &str = "restore the old envelope; or accept the change if each key still has the same value";

pub(crate) const KEEP_THE_SENDER: &str = "give the webhook its earlier name, or `unnamed()` if it had none. Only accept the \
    change if this is a new sender, or once the sender can no longer repeat an earlier message";

/// Finds the unsafe changes (hazards) after which a handler would get another id for the same message, and so would not
/// recognise a redelivery.
pub(crate) fn hazards<'a>(comparison: &Comparison<'a>) -> Vec<Hazard<'a>> {
    let mut hazards = Vec::new();
    for new in comparison.to_compare() {
        let Some(route) = &new.declaration.route else { continue };

        // Get the handler's recorded routes. Those that no accepted change has replaced are still in force.
        let all = predecessors(comparison, new, route);
        let in_force = all.iter().filter(|(old, _)| !old.is_replaced());
        // Choose the stored route to compare with: prefer the same `Consumer` address, then a route with a `switch_id`
        // (a scheduled change of the message id), then the latest start. A `switch_id` thus stays in force even if an
        // old replica, which lacks it, restarts during the deploy.
        let reference = in_force.clone().max_by_key(|(old, before)| {
            (
                before.address == route.address,
                before.switch.is_some(),
                old.entry.last_start,
            )
        });

        // Two routes `agree` if they give the handler the same key for every message that can exist so far.
        if reference.is_none_or(|(old, before)| agree(*old, before, route, new, comparison)) {
            continue;
        }

        // The route now reads message ids differently. Allow that as a rollback only if it matches an earlier route
        // that an accepted change replaced. A return to an `Id` that a `switch_id` has ended is not allowed.
        let earlier = all
            .iter()
            .find(|(old, before)| old.is_replaced() && agree(*old, before, route, new, comparison));

        // Report each route in force that disagrees. `change` is the name under which the user can accept that.
        for (old, before) in in_force.filter(|(old, before)| !agree(*old, before, route, new, comparison)) {
            let mut change = name(route);
            let (what, remedy, kind) = if senders::is_renamed(comparison, *old, route) {
                // A webhook sender's name is part of its messages' ids.
                change = change_name(
                    &route.address.name,
                    ["senders"].into_iter().chain(senders::names(route)),
                );
                ("a sender under another name", KEEP_THE_SENDER, HazardKind::Replaces)
            } else if before.id == route.id && before.switch == route.switch {
                ("another envelope", KEEP_THE_ENVELOPE, HazardKind::Replaces)
            } else if reads_envelope(before) || reads_envelope(route) {
                (
                    "another `Id` or `switch_id`",
                    SWITCH_LATER,
                    HazardKind::ReplacesEnvelopeId,
                )
            } else {
                ("another `Id`", KEEP_THE_ID, HazardKind::Replaces)
            };
            hazards.push(Hazard {
                change,
                what: format!(
                    "the consumer `{}` has {what}, so a message that is delivered again could get another key, and take \
                     effect twice",
                    route.address.name
                ),
                remedy,
                old: *old,
                new: new.declaration.to_string(),
                earlier: earlier.map(|(old, _)| *old),
                kind,
            });
        }
    }
    hazards
}

/// Returns the handler's recorded routes through the same `Consumer`, or through a `Consumer` that the handler left for
/// this one.
fn predecessors<'a>(
    comparison: &Comparison<'a>,
    new: &NewDeclaration,
    route: &Route,
) -> Vec<(OldDeclaration<'a>, &'a Route)> {
    let is_new_address = !comparison.knows(new.consumer, &route.address);
    let mut found = Vec::new();
    for old in comparison.recorded_for(new.consumer) {
        let Some(before) = &old.declaration.route else { continue };
        let mut functions = comparison.declared_for(new.consumer);
        let has_left = !functions.any(|function| function.address() == Some(&before.address));
        let may_have_moved = is_new_address && has_left;
        if (before.address == route.address || may_have_moved) && comparison.succeeds(&new.declaration, old) {
            found.push((old, before));
        }
    }
    found
}

/// Whether both routes give the handler the same key for every message that can exist so far. A `switch_id` whose time
/// is still in the future makes no difference. `one` is the route of `old`.
fn agree(
    old: OldDeclaration<'_>,
    one: &Route,
    other: &Route,
    new: &NewDeclaration,
    comparison: &Comparison<'_>,
) -> bool {
    if senders::is_renamed(comparison, old, other) {
        return false;
    }
    let now = comparison.now;
    let passed = |route: &Route| -> Option<Switch> { route.switch.clone().filter(|switch| switch.from <= now / 1000) };
    let keys = &new.declaration.keys;
    // A change of the envelope (the wrapper around the payload) matters only if the handler's key depends on it: if the
    // key comes from the payload, which `Json` unwraps, or from an id inside the envelope.
    let reads_only_id = keys.key == "MessageId" && keys.business_key.is_none();
    let depends_on_envelope = !reads_only_id || is_from_envelope(&one.id) || passed(one).is_some();
    one.id == other.id && passed(one) == passed(other) && (one.envelope == other.envelope || !depends_on_envelope)
}

fn reads_envelope(route: &Route) -> bool {
    route.switch.is_some() || is_from_envelope(&route.id)
}

fn is_from_envelope(id: &str) -> bool {
    id == "envelope" || id.starts_with("inside:")
}

/// Builds the name of a change to this route's id or envelope. Users keep these names in their code, so the parts must
/// never change.
fn name(route: &Route) -> String {
    let mut parts = vec![
        "id".to_owned(),
        route.id.clone(),
        route.envelope.clone().unwrap_or_default(),
    ];
    if let Some(switch) = &route.switch {
        parts.extend([switch.id.clone(), switch.from.to_string()]);
    }
    change_name(&route.address.name, parts.iter().map(String::as_str))
}
