//! When an effect may be called again.

use super::state::{Event, Phase, Row, Worker};
use super::{Change, Find, Mutation, World};

pub(super) fn asks_find(world: World, worker: Worker, row: Row) -> bool {
    world.find != Find::Absent && has_find(world, worker.is_changed) && row.phase.may_have_acted()
}

/// Whether a program has the world's `find`, so that the search can see its requests.
pub(super) fn has_find(world: World, is_changed: bool) -> bool {
    is_changed || world.change != Some(Change::Find)
}

pub(super) fn is_for_other_payload(world: World, worker: Worker, row: Row) -> bool {
    world.change == Some(Change::Payload) && worker.is_changed != row.is_changed
}

pub(super) enum Next {
    Repeat,
    Afresh,
    NewKey,
    Stop(Event),
}

/// The runtime's `next`, when `find` is absent or has seen nothing.
pub(super) fn next(world: World, worker: Worker, row: Row) -> Next {
    let is_searchable = has_find(world, row.is_changed) || world.lacks(Mutation::BelievesAnyFind);
    let find = if asks_find(world, worker, row) && is_searchable {
        world.find
    } else {
        Find::Absent
    };
    let is_other = is_for_other_payload(world, worker, row);
    let settles = match (row.phase, find, world.is_keyed) {
        (Phase::Rejected, ..) if is_other && !world.lacks(Mutation::OldKeyForNewRequest) => return Next::NewKey,
        (Phase::Rejected, ..) => return Next::Afresh,
        (Phase::Declined | Phase::Undone, ..) => return Next::NewKey,
        (Phase::Started, ..) if world.lacks(Mutation::NoRepeat) => false,
        (Phase::Started, _, true) if row.window > 0 && is_other => return Next::Stop(Event::Refused),
        (Phase::Started, _, true) if row.window > 0 => return Next::Repeat,
        (Phase::Started, Find::Absent, true) => return Next::Stop(Event::TooOld),
        (Phase::Started, _, true) => true,
        (_, find, _) => find == Find::Settles,
    };
    if !settles {
        Next::Stop(Event::Uncertain)
    } else if row.unsettled > 0 && !world.lacks(Mutation::NoSettleTime) {
        Next::Stop(Event::Waits)
    } else if row.phase == Phase::Spoiled || is_other || world.is_keyed && !world.lacks(Mutation::OldKeyAfterWindow) {
        Next::NewKey
    } else {
        Next::Afresh
    }
}
