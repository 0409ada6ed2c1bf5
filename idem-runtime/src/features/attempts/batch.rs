//! What `attempts` adds to a batch of several messages.
//!
//! A failed batch does not say which message is at fault, so no attempt is counted. The batch only records that its
//! redelivered messages are starting, because one of them may crash the process. A batch of one message is an ordinary
//! delivery.

use std::sync::Arc;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::tables::ATTEMPTS;
use crate::error::Error;
use crate::features::attempts::alone::{self, Permit};
use crate::features::attempts::starts::{self, Start};
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::failpoints;
use crate::protocol::request::{BatchRequest, Request};
use crate::protocol::source::Connecting;
use crate::verdict::received::Received;

pub(crate) struct BatchAttempt<DB: Backend> {
    starts: Vec<Arc<Start<DB>>>,
    permit: Option<Permit>,
}

impl<DB: Backend> BatchAttempt<DB> {
    pub(super) fn new() -> Self {
        Self {
            starts: Vec::new(),
            permit: None,
        }
    }

    /// Takes the batch's connection, and records in `idem_attempts` that its redelivered messages start. Fails if one
    /// of them failed before or may have crashed a process, and the caller then has to split the batch.
    pub(super) async fn start<'c>(
        &mut self,
        connecting: Connecting<'c, DB>,
        received: &Received,
        pool: &Pool<DB>,
        batch: &BatchRequest<'_>,
    ) -> Result<ConnectionGuard<'c, DB>, Error> {
        // Tell the testing kit which table is used. Then wait while any message that may have crashed runs alone.
        failpoints::uses(ATTEMPTS.name, Request::Batch(batch));
        self.permit = Some(alone::in_company().await?);
        let mut guard = connecting.await?;

        // Record the starts in one statement. First deliveries and replays of dead letters need no record.
        let messages = (batch.identities().enumerate())
            .map(|(index, identity)| (received.member(index).unwrap_or(received), identity))
            .filter(|(received, _)| received.is_redelivered() && !received.is_replay());
        let (redelivered, new_starts): (Vec<_>, Vec<_>) = messages
            .map(|(member, identity)| (member, Start::new(identity, pool)))
            .unzip();
        self.starts = new_starts;
        starts::record(&mut guard, &self.starts).await?;

        // That statement skips a message that already has a row, from a failure or a crash. Mark it to run alone.
        let mut is_refused = false;
        for (received, start) in redelivered.into_iter().zip(&self.starts) {
            if !start.is_recorded() {
                received.trail().runs_alone = true;
                is_refused = true;
            }
        }
        if is_refused {
            // The batch will not run, so delete the starts that were recorded.
            self.end(Some(guard), false).await;
            return Err(BatchRequest::NEEDS_SPLIT);
        }
        Ok(guard)
    }

    /// Deletes the rows in `idem_attempts` that record the start of the batch's messages. If that fails and the
    /// messages have no claims, a background task later records that they ended, so that they do not look like crashes.
    pub(crate) async fn end(&mut self, guard: Option<ConnectionGuard<'_, DB>>, have_claims: bool) {
        let all = std::mem::take(&mut self.starts);
        let is_deleted = match guard {
            Some(mut guard) => starts::delete(&mut guard, &all).await,
            None => false,
        };
        if is_deleted || have_claims {
            starts::end(&all);
        }
    }
}
