//! The points of a delivery where the testing kit ([`testing`](crate::testing)) observes it and injects faults.
//! Without the feature `testing`, they do nothing.
#![cfg_attr(not(feature = "effects"), allow(dead_code, reason = "only effects have stages"))]

use crate::protocol::request::Request;

/// A point that a delivery passes.
#[cfg(feature = "testing")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Point {
    Effect(Stage),
    /// The claim is made, and the body has not started.
    Claimed,
    /// The body has returned `Ok`. The transaction is not the outermost if the delivery joined one.
    BeforeCommit {
        is_outermost: bool,
    },
    /// The server has confirmed the commit, but the caller does not know yet.
    Committed,
}

/// How far a call to an external provider has come. The delivery needs no connection at these points.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The effect's ledger (the table `idem_effects`) has a committed record that the call starts, but the request is
    /// not sent yet.
    Started,
    /// The call has succeeded, and its result is not stored.
    Answered,
    /// The result is committed.
    Stored,
    /// The effect's `find` found no result of an earlier call.
    NotFound,
    /// An earlier call may have acted, and may not be repeated.
    Uncertain,
}

#[cfg(feature = "testing")]
pub(crate) use watched::*;

#[cfg(feature = "testing")]
mod watched {
    use std::cell::RefCell;
    use std::future::{pending, poll_fn};
    use std::pin::pin;
    use std::sync::Arc;

    use super::{Point, Request, Stage};
    use crate::backend::Backend;
    use crate::backend::inject::Injector;
    use crate::error::Error;
    use crate::protocol::decide::Decision;
    use futures_util::future::BoxFuture;

    /// Observes the deliveries that are polled on its thread.
    pub(crate) trait Watcher {
        /// Called when a claim is decided, or failed.
        fn claimed(&self, request: Request<'_>, is_fresh: bool);

        /// Called when the transaction of a claim is about to be committed or rolled back.
        fn ends(&self);

        fn reach<'w>(&'w self, conn: &'w mut dyn Injector, point: Point) -> BoxFuture<'w, Result<(), Error>>;

        /// Called when the message may get rows in this table of the library.
        fn uses(&self, table: &'static str, request: Request<'_>);

        /// Whether the watcher has injected a fault into this run.
        fn has_harmed(&self) -> bool;

        /// Called when a delivery may take the lease on an effect's call under this owner id.
        fn leases(&self, owner: i64);

        /// Whether the test has killed the delivery that holds leases under this owner id.
        fn is_dead(&self, owner: i64) -> bool;

        /// Whether the delivery goes on after this stage.
        fn survives(&self, stage: Stage) -> bool;

        /// Tells the watcher not to cancel the delivery at its current wait.
        fn spare(&self);
    }

    type Current = Option<Arc<dyn Watcher + Send + Sync>>;

    thread_local! {
        static CURRENT: RefCell<Current> = const { RefCell::new(None) };
    }

    /// Installs another watcher, and returns the previous one.
    pub(crate) fn replace(watcher: Current) -> Current {
        CURRENT.replace(watcher)
    }

    fn current() -> Current {
        CURRENT.with_borrow(Clone::clone)
    }

    pub(crate) async fn claimed<DB: Backend>(
        conn: &mut DB::Connection,
        request: Request<'_>,
        decision: Result<Decision, Error>,
    ) -> Result<Decision, Error> {
        let Some(watcher) = current() else {
            return decision;
        };
        let is_fresh = decision.as_ref().is_ok_and(Decision::is_fresh);
        watcher.claimed(request, is_fresh);
        if is_fresh {
            watcher.reach(DB::injector(conn), Point::Claimed).await?;
        }
        decision
    }

    pub(crate) fn is_watched() -> bool {
        current().is_some()
    }

    pub(crate) fn ends() {
        if let Some(watcher) = current() {
            watcher.ends();
        }
    }

    pub(crate) async fn reach<DB: Backend>(conn: &mut DB::Connection, point: Point) -> Result<(), Error> {
        match current() {
            Some(watcher) => watcher.reach(DB::injector(conn), point).await,
            None => Ok(()),
        }
    }

    pub(crate) fn uses(table: &'static str, request: Request<'_>) {
        if let Some(watcher) = current() {
            watcher.uses(table, request);
        }
    }

    pub(crate) fn is_harmed() -> bool {
        current().is_some_and(|watcher| watcher.has_harmed())
    }

    pub(crate) fn leases(owner: i64) {
        if let Some(watcher) = current() {
            watcher.leases(owner);
        }
    }

    pub(crate) fn is_dead(owner: i64) -> bool {
        current().is_some_and(|watcher| watcher.is_dead(owner))
    }

    /// Never returns if the kit kills the delivery here.
    pub(crate) async fn stage(stage: Stage) {
        if current().is_some_and(|watcher| !watcher.survives(stage)) {
            pending::<()>().await;
        }
    }

    /// Runs an effect's bookkeeping with the watcher removed, so that the kit neither fails nor cancels it. A cancelled
    /// statement that commits by itself could otherwise reach the server during the test's next step.
    pub(crate) async fn spared<F: Future>(work: F) -> F::Output {
        let mut work = pin!(work);
        poll_fn(|context| {
            let watcher = replace(None);
            let polled = work.as_mut().poll(context);
            if polled.is_pending()
                && let Some(watcher) = &watcher
            {
                watcher.spare();
            }
            replace(watcher);
            polled
        })
        .await
    }
}

#[cfg(not(feature = "testing"))]
pub(crate) use unwatched::*;

#[cfg(not(feature = "testing"))]
mod unwatched {
    use std::future::{Ready, ready};

    use super::{Request, Stage};

    pub(crate) fn is_watched() -> bool {
        false
    }

    pub(crate) fn uses(_: &'static str, _: Request<'_>) {}

    pub(crate) fn is_harmed() -> bool {
        false
    }

    pub(crate) fn leases(_: i64) {}

    pub(crate) fn is_dead(_: i64) -> bool {
        false
    }

    pub(crate) fn stage(_: Stage) -> Ready<()> {
        ready(())
    }

    pub(crate) fn spared<F: Future>(work: F) -> F {
        work
    }
}
