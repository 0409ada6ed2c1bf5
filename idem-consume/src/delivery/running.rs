//! A running call's permit of the concurrency limit, and the timer of its timeout.
//!
//! Every call starts with a permit. With `coalesce`, several deliveries share one transaction, and the runtime tells
//! this module when a delivery waits for that transaction. During that wait, the permit is released for the next
//! message, and the timeout does not run. If a routed handler has no effects, only the call that starts a transaction
//! takes a permit, so that its transactions get their fair share of the connections.
//!
//! Under the default limit, a message that has nothing left to do but commit releases its permit too. The next message
//! then waits for a connection inside the runtime, which can pipeline that message's claim behind the COMMIT.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use idem::Received;
use idem::internal::{Admission, Link, Position, Stage};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::delivery::entrance::{HandlerEntrance, Pass};
use crate::delivery::lanes::Invitation;
use crate::delivery::workload::{RunningCall, Workload};

/// Holds a call's concurrency permits while its handler runs. The runtime tells it when the message starts
/// and stops waiting for a shared transaction, and it releases and reacquires the permit accordingly.
pub(crate) struct Place {
    pub(super) entrance: Arc<HandlerEntrance>,
    stage: watch::Sender<Stage>,
    state: Mutex<PlaceState>,
}

struct PlaceState {
    pass: Pass,
    /// Lists the call of a routed handler as running.
    running: Option<RunningCall>,
    /// Whether a delivery began to wait for a shared transaction during the current poll of the call's future.
    may_step_aside: bool,
    /// How many of the `#[idempotent]` functions that the call has started are not waiting for a shared transaction.
    /// The permit is kept while there are any, because one of them may be calling an external API.
    ungrouped: usize,
    /// Whether the permit may be released as soon as the running handler's commit starts.
    releases_at_commit: bool,
    /// Whether the running handler holds the only writer of its database.
    is_only_writer: bool,
    position: Option<Position>,
    invitation: Option<Invitation>,
}

impl Place {
    /// Takes over the permits of a call that has been allowed to start. `order` is set if the call may share a
    /// transaction with other messages of its ordering key. It has the message's position among them, and the handle
    /// that lets the next message join.
    pub(crate) fn new(
        entrance: &Arc<HandlerEntrance>,
        pass: Pass,
        order: Option<(Position, Option<Invitation>)>,
    ) -> Arc<Self> {
        let (position, invitation) = order.unzip();
        Arc::new(Self {
            entrance: Arc::clone(entrance),
            stage: watch::Sender::new(Stage::Running),
            state: Mutex::new(PlaceState {
                pass,
                running: None,
                may_step_aside: false,
                ungrouped: 0,
                releases_at_commit: false,
                is_only_writer: false,
                position,
                invitation: invitation.flatten(),
            }),
        })
    }

    /// Lists the call among its handler's running calls, until [`end`](Self::end).
    pub(crate) fn begin(&self, message_id: &Arc<str>, row: Option<i64>, timeout: Option<Duration>) {
        let workload = self.entrance.workload.as_ref();
        self.state.lock().running = workload.map(|workload| workload.run(message_id, row, timeout));
    }

    pub(crate) fn end(&self) {
        self.state.lock().running = None;
    }

    /// Gives the call's turn in its handler's own rate to the next call.
    pub(super) fn give_back_turn(&self) {
        if let Some(workload) = &self.entrance.workload {
            workload.give_back(self.state.lock().pass.turn.take());
        }
    }

    pub(super) fn is_only_writer(&self) -> bool {
        self.state.lock().is_only_writer
    }

    /// Stops the next message of the key from waiting for this call's invitation to share a transaction.
    pub(super) fn take_no_follower(&self) {
        self.state.lock().invitation = None;
    }

    /// Lets the permit be released as soon as the next handler's commit starts, if the limit is the default one.
    pub(crate) fn release_at_commit(&self) {
        self.state.lock().releases_at_commit = true;
    }

    /// Runs one handler call, and releases the concurrency permit once every `#[idempotent]` function that the call has
    /// started waits for a shared transaction. This is checked only between polls, so that functions which the call
    /// runs concurrently have all started by then.
    pub(crate) async fn run<F: Future>(self: &Arc<Self>, received: &Received, call: F) -> F::Output {
        self.state.lock().ungrouped = 0;
        received.report_to(Arc::<Self>::downgrade(self));
        let mut call = pin!(call);
        poll_fn(|context| {
            let polled = call.as_mut().poll(context);
            let mut state = self.state.lock();
            if std::mem::take(&mut state.may_step_aside) && state.ungrouped == 0 {
                state.pass.step_aside();
            }
            polled
        })
        .await
    }

    /// Completes once the call has run for `time` without interruption. The timer stops while the call waits for the
    /// other deliveries in a shared transaction, and restarts from zero afterwards.
    pub(crate) async fn has_run_for(&self, time: Duration) {
        let mut stage = self.stage.subscribe();
        loop {
            stage.wait_for(|stage| *stage == Stage::Running).await.ok();
            if timeout(time, stage.changed()).await.is_err() {
                return;
            }
        }
    }

    /// Completes once the call is at this stage.
    pub(crate) async fn until(&self, wanted: Stage) {
        self.stage.subscribe().wait_for(|stage| *stage == wanted).await.ok();
    }
}

impl Admission for Place {
    fn delivery_starts(&self) {
        self.state.lock().ungrouped += 1;
    }

    fn commit_starts(&self) {
        let mut state = self.state.lock();
        if state.releases_at_commit {
            state.pass.release();
        }
    }

    fn holds_only_writer(&self) {
        let mut state = self.state.lock();
        state.is_only_writer = true;
        if let Some(running) = &state.running {
            running.writes();
        }
    }

    fn counts_transactions(&self) -> bool {
        self.entrance.counts_transactions
    }

    fn step_aside(&self) {
        let mut state = self.state.lock();
        state.ungrouped = state.ungrouped.saturating_sub(1);
        // A call that goes on to lead a transaction takes a connection at once, but must still let the next call in.
        if self.entrance.counts_transactions {
            state.pass.step_aside();
        } else {
            state.may_step_aside = true;
        }
    }

    fn come_back(&self) -> BoxFuture<'_, ()> {
        self.state.lock().may_step_aside = false;
        Box::pin(async {
            let Some(connections) = &self.entrance.connections else {
                return;
            };
            if self.state.lock().pass.connection.is_none() {
                let waiting = self.entrance.workload.as_deref().map(Workload::wait);
                let permit = connections.enter().await;
                self.state.lock().pass.connection = permit;
                if let Some(waiting) = waiting {
                    waiting.starts();
                }
            }
        })
    }

    fn reach(&self, stage: Stage) {
        self.stage
            .send_if_modified(|now| std::mem::replace(now, stage) != stage);
    }

    fn take_position(&self) -> Option<Position> {
        self.state.lock().position.take()
    }

    fn let_follow(&self, link: Arc<Link>) {
        if let Some(invitation) = self.state.lock().invitation.take() {
            invitation.send(link);
        }
    }
}
