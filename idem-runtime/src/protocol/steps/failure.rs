//! The rollback after a body's error, and the two cases in which that error would mislead the caller.

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::transactions::Suspicion;
use crate::error::Error;
use crate::error::body::BodyError;
use crate::error::committed::CommittedClaim;
use crate::error::step::Step;
#[cfg(feature = "testing")]
use crate::protocol::failpoints;
use crate::protocol::request::Request;
use crate::protocol::steps::{ROLLBACK_DEADLINE, Steps};
use crate::protocol::trace::Trace;
use crate::protocol::watchdog::Watch;
use crate::util::sqlx_internals::timeout;
use crate::verdict::received::Received;

/// A delivery whose body has returned an error.
pub(crate) struct FailedBody<'a, DB: Backend> {
    pub(crate) error: BodyError,
    pub(crate) request: Request<'a>,
    /// For a batch, whether each message is new.
    pub(crate) fresh: &'a [bool],
    pub(crate) received: Option<&'a Received>,
    /// The pool that the connection came from, unless the caller holds the connection.
    pub(crate) pool: Option<&'a Pool<DB>>,
}

impl<DB: Backend> Steps<'_, DB> {
    /// Like [`fail`](Self::fail), but returns an error to use in place of the body's own if that is misleading. It looks
    /// transient if the body has committed its claim, and may look permanent if the connection has crashed under it.
    pub(crate) async fn fail_and_explain(&mut self, body: FailedBody<'_, DB>, trace: &mut Trace) -> Option<Error> {
        #[cfg(feature = "testing")]
        failpoints::ends();
        self.armed.note_failure(body.error.stale);
        let _watch = Watch::statement(self.level.pool);

        // The check shares the rollback's deadline, because it would wait behind the same abandoned query.
        let mut is_committed = false;
        let rollback = trace.within(async {
            if let Some(suspicion) = body.suspicion() {
                let (conn, tx_state) = self.armed.parts();
                is_committed = DB::has_committed_claim(conn, tx_state, self.level.outer, suspicion).await;
            }
            self.armed.roll_back_body().await
        });
        let ended = if self.level.has_rollback_deadline() {
            timeout(ROLLBACK_DEADLINE, rollback).await
        } else {
            Ok(rollback.await)
        };
        if ended.is_err() {
            self.armed.leave_running();
        }

        let explanation = match ended {
            _ if is_committed => Some(body.note_committed_claims()),
            Ok(Some(crash @ sqlx::Error::WorkerCrashed)) => Some(Error::database(Step::Commit)(crash)),
            _ => None,
        };
        match &explanation {
            Some(error) => trace.failed(error),
            None => trace.body_failed(body.error),
        }
        explanation
    }
}

impl<'a, DB: Backend> FailedBody<'a, DB> {
    fn suspicion(&self) -> Option<Suspicion<'a, DB>> {
        match self.error.is_write_refused {
            Some(true) => Some(Suspicion::RefusedWrite(self.pool)),
            Some(false) => None,
            None => Some(Suspicion::UnknownError),
        }
    }

    /// Notes the committed claims with the messages that they belong to, for their dead letters. Returns the error that
    /// reports them.
    fn note_committed_claims(&self) -> Error {
        let with_key = |key: Option<&str>| CommittedClaim {
            consumer: self.request.consumer().to_owned(),
            key: key.map(str::to_owned),
        };
        let claim = match self.request {
            Request::Message(message) => with_key(Some(message.name())),
            Request::Batch(_) => with_key(None),
        };
        if let Some(received) = self.received {
            received.note_committed_claim(claim.clone());
            let members = received.0.members.iter().zip(self.fresh);
            let fresh_members = members.filter(|(_, is_fresh)| **is_fresh);
            for ((member, _), key) in fresh_members.zip(self.request.names(self.fresh)) {
                member.note_committed_claim(with_key(Some(key)));
            }
        }
        claim.error()
    }
}
