//! Lets a lagging handler's slow call go on after its message has been acknowledged.
//!
//! The call gets a copy in the inbox, which is leased to this process from the start. The copy keeps the handler's place
//! in the key's order, and another process takes it if this one dies. The loop that reads the inbox delivers it like any
//! other copy, except that the first call's result is that of the running call.

use std::future::pending;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use idem::Backend;
use tokio::time::sleep;

use crate::delivery::call::{AdmittedCall, Called};
use crate::delivery::context::Delivery;
use crate::delivery::decide::QUICK_CALL;
use crate::delivery::entrance::next_pause;
use crate::delivery::lanes::KeyPermit;
use crate::delivery::result::{CallResult, Interruption, LaggingCall};
use crate::delivery::running::Place;
use crate::delivery::state::Blocker;
use crate::delivery::store::{Purpose, Store};
use crate::health::wait::Why;

impl<DB: Backend> Delivery<'_, DB> {
    /// Runs a lagging handler's call until it ends, or until it has a copy in the inbox.
    pub(super) async fn run_lagging(&self, call: AdmittedCall<DB>) -> Result<Called, Interruption> {
        let place = Arc::clone(&call.place);
        let (Some(store), Some(declared)) = (self.shared.store(), call.target.declared) else {
            return Ok((call.run(&self.message).await?, Some(place)));
        };
        let message = self.message.clone();
        let result = async move { call.run(&message).await }.boxed().shared();
        let call = LaggingCall { declared, result };

        let mut pauses = 0;
        let mut pause = QUICK_CALL;
        loop {
            tokio::select! {
                biased;
                result = call.result.clone() => return Ok((result?, Some(place))),
                () = sleep(pause).then(|()| self.until_copy_may_be_stored(store, &place)) => {}
            }

            // Wait for the answer even if the call ends meanwhile, because the answer says who acts on the result.
            let purpose = Purpose::Running {
                call: call.clone(),
                attempt: self.message.count.attempt,
            };
            let stored = tokio::select! {
                biased;
                stored = store.put(self.parcel(purpose)) => stored,
                never = call.result.clone().then(|_| pending()) => never,
            };
            if stored.is_ok() {
                break;
            }
            pause = next_pause(&mut pauses);
        }

        place.take_no_follower();
        let mut calls = self.lagging_calls.lock();
        calls.push(call);
        Ok((CallResult::parked(), None))
    }

    async fn until_copy_may_be_stored(&self, store: &dyn Store, place: &Place) {
        // A follower's copy has to come after that of the previous message, which may also have been cancelled.
        if let Some(settled) = self.key_permit.as_ref().and_then(KeyPermit::settled_predecessor) {
            settled.await;
        }
        while self.cancelled.is_cancelled() || place.is_only_writer() || !store.has_room_for_backlog() {
            sleep(QUICK_CALL).await;
        }
    }

    /// If the message is the copy for a running call, waits for that call's result.
    pub(super) async fn finish_lagging_call(&mut self) {
        let Some(LaggingCall { declared, result }) = self.running_call.take() else {
            return;
        };
        let timeout = self.calls.iter().filter_map(|call| call.target.timeout).max();
        self.tracked.is_with(declared, timeout);
        self.tracked.enter(Why::Call);

        // A call that was interrupted goes back to the inbox, because an earlier copy of its key may be waiting there.
        let blocked = |_| CallResult::blocked(Blocker::EarlierCopy, "its call was withdrawn");
        let result = result.await.unwrap_or_else(blocked);
        let mut calls = self.calls.iter_mut();
        if let Some(call) = calls.find(|call| call.target.declared.is_some_and(|own| std::ptr::eq(own, declared))) {
            call.end(result);
        }
        self.was_admitted = true;
    }

    /// Ends the delivery. The future completes when its lagging calls have ended too, so that a stop waits for them.
    pub(crate) fn into_lagging_calls(self) -> impl Future<Output = ()> + Send + use<DB> {
        let calls = self.lagging_calls.into_inner();
        join_all(calls.into_iter().map(|call| call.result)).map(drop)
    }
}
