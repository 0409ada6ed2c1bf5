//! What must always hold, and what must be reachable.

use stateright::Property;

use super::state::{Event, Phase, Step, Worker};
use super::{Change, Find, State, World};

/// The provider acts at most once, under all keys together.
pub const CHARGED_ONCE: &str = "never charged twice";
/// Neither the transaction nor the ledger reports a charge that was not made.
pub const RECEIPT: &str = "no receipt without its charge";
/// A delivery that starts after the claim was committed never turns to the provider.
pub const DUPLICATE: &str = "a duplicate never calls";
/// While the window lasts, only a stored 500 can make a keyed effect uncertain.
pub const CERTAIN: &str = "keyed within the window is never uncertain";
/// A worker that has heard of the charge records it, however late.
pub const SUCCESS_KEPT: &str = "no success is dropped";
/// The body sees the payload that the charge was made for.
pub const SAME_PAYLOAD: &str = "the receipt is for what was charged";
/// A provider may have stored its answer to the first request, even a rejection.
pub const ONE_REQUEST: &str = "a key has one request";

pub(super) fn all(world: World) -> Vec<Property<World>> {
    let always = Property::<World>::always;
    let sometimes = Property::<World>::sometimes;
    let mut all = vec![
        always(CHARGED_ONCE, |_, s| s.charges <= 1),
        always(RECEIPT, |_, s| s.charges > 0 || !s.is_claimed && !s.is_done()),
        always(DUPLICATE, |_, s| s.event != Some(Event::DuplicateCalls)),
        always(CERTAIN, |_, s| s.event != Some(Event::NeedlesslyUncertain)),
        always(SUCCESS_KEPT, |_, s| s.event != Some(Event::SuccessDropped)),
        always(SAME_PAYLOAD, |_, s| s.event != Some(Event::ReceiptForOtherPayload)),
        always(ONE_REQUEST, |_, s| s.event != Some(Event::OtherRequestUnderKey)),
        sometimes("a receipt under a new key", |_, s| {
            s.is_claimed && s.row.is_some_and(|row| row.key > 0)
        }),
        sometimes("a late success", |_, s| {
            !s.is_done() && s.row.is_some_and(|row| row.lease == 0) && any(s, |w| w.step == Step::Finish)
        }),
        sometimes("frozen before the request", |_, s| {
            any(s, |w| w.step == Step::Send && w.lease == 0)
        }),
        sometimes("fenced off", |_, s| {
            any(s, |w| matches!(w.step, Step::Release(_)) && !w.is_owner)
        }),
        sometimes("a stale token", |_, s| any(s, |w| w.step == Step::Take && !w.has_token)),
    ];
    if world.is_keyed {
        all.push(sometimes("two requests on their way", |_, s| {
            s.network.iter().flatten().count() > 1
        }));
        all.push(sometimes("a charge's key is forgotten", |_, s| {
            s.keys[0].hidden_for.is_some() && s.keys[0].stored.is_none()
        }));
    }
    if world.find != Find::Absent {
        all.push(sometimes("found", |_, s| s.event == Some(Event::Found)));
    } else if world.is_keyed {
        all.push(sometimes("too old", |_, s| s.event == Some(Event::TooOld)));
    }
    if world.find == Find::Settles {
        all.push(sometimes("the search lags", |_, s| {
            s.event == Some(Event::Waits) && s.charges > 0
        }));
        all.push(sometimes("not seen is believed", |_, s| {
            s.event == Some(Event::Settled)
        }));
    } else {
        all.push(sometimes("uncertain", |_, s| s.event == Some(Event::Uncertain)));
    }
    all.extend(world.change.map(|change| match change {
        Change::Find => sometimes("the search misses a charge for good", |_, s| {
            s.event == Some(Event::TooOld) && s.keys[0].hidden_for == Some(0) && !s.keys[0].is_changed
        }),
        Change::Payload => sometimes("a correction is refused", |_, s| s.event == Some(Event::Refused)),
        Change::Refund => sometimes("a success after the refund", |_, s| {
            s.row.is_some_and(|row| row.phase == Phase::Undone) && any(s, |w| w.step == Step::Finish)
        }),
    }));
    all
}

fn any(state: &State, condition: fn(&Worker) -> bool) -> bool {
    state.workers.iter().any(condition)
}
