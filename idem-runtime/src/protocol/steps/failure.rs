//! The rollback of a failed delivery, and the two cases in which its error would mislead the caller.

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::transactions::{OwnClaim, Proof, Undone};
use crate::error::Error;
use crate::error::body::BodyError;
use crate::error::step::Step;
use crate::protocol::claimant::{Claimant, RolledBack};
#[cfg(feature = "testing")]
use crate::protocol::failpoints;
use crate::protocol::steps::{ROLLBACK_DEADLINE, Steps};
use crate::protocol::trace::Trace;
use crate::protocol::watchdog::Watch;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{Sqlx, timeout};

impl<'s, DB: Backend> Steps<'s, DB> {
    /// Makes a failure check whether this delivery's body has committed its claim.
    pub(crate) fn claimed_by(mut self, claimant: &'s Claimant<'s, DB>) -> Self {
        self.claimant = Some(claimant);
        self
    }

    /// Rolls back after a body's error. Returns an error to use in its place if it is misleading: it may look transient
    /// if the body has committed its claim, and permanent if the connection has crashed under it.
    pub(crate) async fn fail(&mut self, error: BodyError, trace: &mut Trace) -> Option<Error> {
        // A snooze is no reason to doubt the connection, so `Workers` may pass it on.
        if !error.is_snooze || error.stale.is_some() {
            self.armed.note_failure(error.stale);
        }
        let proof = if error.is_conflict {
            Proof::Exact
        } else {
            Proof::Fitting
        };
        let explanation = match trace.within(self.roll_back_and_check(proof)).await {
            RolledBack::Committed(committed) => Some(committed),
            RolledBack::Failed(crash @ sqlx::Error::WorkerCrashed) => Some(Error::database(Step::Commit)(crash)),
            RolledBack::Failed(_) | RolledBack::Done => None,
        };
        match &explanation {
            Some(explanation) => trace.failed(explanation),
            None => trace.body_failed(error),
        }
        explanation
    }

    /// Rolls back and waits for the result, since a rollback left to the guard's drop needs an async runtime to be
    /// sent. If the rollback fails, the connection is abandoned.
    pub(crate) async fn roll_back(&mut self) {
        self.roll_back_and_check(Proof::Fitting).await;
    }

    /// Like [`roll_back`](Self::roll_back), before idem has sent a COMMIT. If the transaction has ended all the same, finds
    /// out whether the body has committed its claim.
    pub(super) async fn roll_back_and_check(&mut self, proof: Proof) -> RolledBack {
        #[cfg(feature = "testing")]
        failpoints::ends();
        let _watch = Watch::statement(self.level.pool);
        let outer = self.level.outer;
        let mut suspect = self
            .claimant
            .and_then(|_| DB::own_claim(self.armed.parts().1, outer, proof));
        let mut undone = Undone::Nothing;
        let mut answer = None;
        let consumer = self.claimant.map_or("", |claimant| claimant.consumer);
        let key = self.claimant.and_then(Claimant::first_key).unwrap_or_default();

        // The checks share the rollback's deadline, because they would wait behind the same abandoned query.
        let rollback = Box::pin(async {
            if suspect.is_some() {
                undone = self.armed.roll_back_if_open().await;
            }
            match undone {
                Undone::Nothing => {}
                Undone::Committed => answer = Some(true),
                Undone::Part | Undone::Everything => suspect = None,
            }
            let error = self.armed.roll_back_body().await;
            if let (Some(claim), None, None) = (&suspect, answer, &error) {
                answer = self.armed.is_committed(claim, consumer, key).await.ok();
            }
            error
        });
        let ended = if self.level.has_rollback_deadline() {
            timeout(ROLLBACK_DEADLINE, rollback).await
        } else {
            Ok(rollback.await)
        };
        if ended.is_err() {
            self.armed.leave_running();
        }
        if let (Undone::Part, Some(received)) = (undone, self.claimant.and_then(|claimant| claimant.received)) {
            received.trail().has_lasting_write = true;
        }

        if let (Some(claimant), Some(claim)) = (self.claimant, &suspect) {
            if let (None, Some(pool)) = (answer, claimant.pool) {
                answer = Some(erased(is_committed(pool, claim, consumer, key)).await);
            }
            if answer == Some(true) {
                return RolledBack::Committed(claimant.note_committed_claims());
            }
        }
        match ended {
            Ok(Some(error)) => RolledBack::Failed(error),
            _ => RolledBack::Done,
        }
    }
}

/// Asks on a new connection, because the pool's may all be in use. Any doubt counts as no.
pub(crate) async fn is_committed<DB: Backend>(pool: &Pool<DB>, claim: &OwnClaim, consumer: &str, key: &str) -> bool {
    let asking = async {
        let mut conn = Sqlx::<DB>::connect_with(&pool.connect_options()).await?;
        let is_committed = DB::is_committed(&mut conn, claim, consumer, key).await;
        Sqlx::<DB>::close(conn).await.ok();
        is_committed
    };
    matches!(timeout(ROLLBACK_DEADLINE, asking).await, Ok(Ok(true)))
}
