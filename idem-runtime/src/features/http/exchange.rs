//! Wraps the delivery of one HTTP request, and checks and stores its result before the client gets an answer.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::query::QueryResult;
use crate::backend::statement::Statement;
use crate::error::Error;
use crate::features::http::gate::{Gate, GatedPool};
use crate::features::http::keys::{RequestKeys, scope_of};
use crate::protocol::autonomous;
use crate::protocol::connection::{ConnectionGuard, Lender as _, Pass};
use crate::util::sqlx_internals::timeout;
use crate::verdict::admission::Deadline;
use crate::verdict::http_trail::HttpTrail;
use crate::verdict::received::Received;

/// How long a response is held back while the row that reserves the request's key is deleted. If that takes longer, the
/// pruner removes the row later.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// How a request's handler ended.
#[derive(Debug)]
pub enum Ending {
    /// The handler returned a value, new or stored, whose status is below 400.
    Success,
    /// The handler returned a value whose status is 400 or above, but not 402.
    Refusal,
    /// The handler returned a value whose status is 402, which says that no money was taken.
    PaymentRequired,
    /// A provider declined the handler's call. The text is the answer to store.
    Declined(String),
    /// The delivery failed with [`Error::Mismatch`].
    Mismatch,
    /// The delivery failed in any other way.
    Failure,
}

/// What the client has to be told.
#[derive(Debug)]
pub enum Conclusion {
    /// Send what the handler returned.
    Unchanged,
    /// Send this answer, which was stored when a provider declined an earlier request with this key.
    Declined(String),
    /// The business key is taken, and is not known to belong to this client.
    OtherClient {
        /// The handler's consumer.
        consumer: String,
    },
    /// The client has to repeat the request. It did not run, because a refused request still held its business key.
    /// That key is free now.
    Repeat,
}

/// One request and its answer.
pub struct Exchange<DB: Backend> {
    pub(super) pool: Arc<GatedPool<DB>>,
    pub(super) received: Received,
    pub(super) keys: OnceLock<RequestKeys>,
    /// The in-memory lock that lets only one request run for each business key, or for each idempotency key if there is
    /// none. It is held until `conclude` has stored the outcome, so that the next such request finds that outcome.
    pub(super) turn: Mutex<Option<Pass>>,
}

impl<DB: Backend> Exchange<DB> {
    /// Creates an exchange. Its handler starts no call to a provider that `deadline` could cut off.
    #[must_use]
    pub fn new(pool: Pool<DB>, gate: Box<dyn Gate>, deadline: Option<Arc<dyn Deadline>>) -> Self {
        let received = Received::new([]);
        received.trail().deadline = deadline;
        received.trail().http = Some(Box::default());
        Self {
            pool: Arc::new(GatedPool { pool, gate }),
            received,
            keys: OnceLock::new(),
            turn: Mutex::default(),
        }
    }

    /// Decides what the client may be told, and stores what its next request has to find.
    ///
    /// # Errors
    ///
    /// If the database fails. The handler's answer must not be sent then, but the request can be repeated.
    pub async fn conclude(&self, ending: Ending) -> Result<Conclusion, Error> {
        // Keep other requests for the same action waiting until this function has stored the outcome.
        let _turn = self.turn.lock().take();
        // Take the notes that the delivery made. Without keys, it stored nothing that has to be checked.
        let trail = self.received.trail().http.take().unwrap_or_default();
        let Some(keys) = self.keys.get() else {
            return Ok(Conclusion::Unchanged);
        };

        // A provider declined an earlier request with this key, so repeat that answer.
        if let Some(answer) = &trail.declined {
            return Ok(Conclusion::Declined(answer.clone()));
        }

        // A provider declined this request. Store the answer for its repetitions.
        if let (Ending::Declined(answer), Some(ledger)) = (&ending, &trail.ledger) {
            self.run(&keys.decline(&ledger.content, answer)).await?;
            return Ok(Conclusion::Unchanged);
        }

        // The remaining checks are about the business key, which requests of different clients may share.
        if keys.business.is_none() {
            return Ok(Conclusion::Unchanged);
        }

        let conclusion = if trail.has_met_other_client {
            other_client(keys)
        } else {
            match ending {
                // If the response is a stored one, make sure that it belongs to this client.
                Ending::Success => self.check_replay(keys, &trail).await?,
                // The handler returned an error status, but its call to a provider may have charged the client. Keep
                // the business key claimed, or a request with a new idempotency key could charge the client again.
                Ending::Refusal if self.has_called(keys, &trail).await? => self.check_replay(keys, &trail).await?,
                // Nothing was charged, so free the business key for another try.
                Ending::Refusal | Ending::PaymentRequired => self.end_refusal(keys, &trail).await?,
                // Either this client reused its key, or another client used the business key for other content.
                Ending::Mismatch => self.explain_mismatch(keys, &trail).await?,
                // The business key was taken, but no response was found. It may have been freed in between.
                Ending::Failure if trail.has_new_claim && trail.replayed.is_none() => {
                    self.explain_silence(keys).await?
                }
                Ending::Declined(_) | Ending::Failure => Conclusion::Unchanged,
            }
        };

        // Delete the row that reserved the key for this request's content. If the request may still be repeated, keep
        // the row as long as a call to a provider may have taken effect. Ignore a failure, because the pruner removes
        // the row later.
        if let Some(ledger) = &trail.ledger
            && trail.has_reservation
        {
            let is_over = matches!(ending, Ending::Success | Ending::Refusal | Ending::PaymentRequired)
                || matches!(conclusion, Conclusion::OtherClient { .. });
            let end = if is_over {
                keys.end_reservation(&ledger.content)
            } else {
                keys.end_unused_reservation(&ledger.content)
            };
            timeout(CLEANUP_TIMEOUT, self.run(&end)).await.ok();
        }
        Ok(conclusion)
    }

    /// Whether a call to an external provider is recorded for the request's action (its business key, or else its own
    /// key), and may have taken effect.
    async fn has_called(&self, keys: &RequestKeys, trail: &HttpTrail) -> Result<bool, Error> {
        Ok(trail.ledger.is_some() && !self.run(&keys.open_calls()).await?.rows.is_empty())
    }

    /// If the request was answered with a stored response, checks that the response belongs to this client. Concludes
    /// `OtherClient` if it does not.
    async fn check_replay(&self, keys: &RequestKeys, trail: &HttpTrail) -> Result<Conclusion, Error> {
        let Some(response) = &trail.replayed else {
            return Ok(Conclusion::Unchanged);
        };
        let is_own = self.response(&keys.own_response()).await?.as_ref() == Some(response);
        if is_own || self.is_clients_action(keys, trail, response).await? {
            return Ok(Conclusion::Unchanged);
        }
        if trail.has_new_claim {
            self.run(&keys.forget_own()).await?;
        }
        Ok(other_client(keys))
    }

    /// Deletes the claim of the business key after a response with an error status, so that the client can try again.
    /// The delivery has committed that claim, because only its caller can read the status of the handler's value. If
    /// the process dies between that commit and this cleanup, the next request with the business key deletes the claim.
    async fn end_refusal(&self, keys: &RequestKeys, trail: &HttpTrail) -> Result<Conclusion, Error> {
        match &trail.replayed {
            // The handler ran for this request. Free the business key, if it still holds this request's response.
            None => {
                let response = self.response(&keys.own_response()).await?;
                self.free_action(keys, trail, response.as_deref()).await?;
                Ok(Conclusion::Unchanged)
            }
            // This request has a new key, but got the stored error response of an earlier request that still held the
            // business key. Delete both claims, and tell the client to repeat the request.
            Some(response) if trail.has_new_claim => {
                // Keep the business key claimed if an earlier release of idem recorded a call to a provider under it.
                // Those releases kept the key after an error response, and a program may have relied on that to prevent
                // a second charge.
                if trail.ledger.is_some() && !self.run(&keys.calls_without_client()).await?.rows.is_empty() {
                    return self.check_replay(keys, trail).await;
                }
                self.run(&keys.forget_own()).await?;
                self.free_action(keys, trail, Some(response)).await?;
                Ok(Conclusion::Repeat)
            }
            // This request repeats an earlier one. Send the stored response, if it belongs to this client.
            Some(_) => self.check_replay(keys, trail).await,
        }
    }

    /// Finds the cause of a fingerprint mismatch: either this client reused its key, or another client used the same
    /// business key for other content.
    async fn explain_mismatch(&self, keys: &RequestKeys, trail: &HttpTrail) -> Result<Conclusion, Error> {
        if self.run(&keys.own_response()).await?.rows.is_empty()
            && let Some(response) = self.response(&keys.action_response()).await?
            && !self.is_clients_action(keys, trail, &response).await?
        {
            return Ok(other_client(keys));
        }
        Ok(Conclusion::Unchanged)
    }

    /// Handles a duplicate that found no stored response. A refused request may have freed the business key between
    /// this request's claim and its read of the response. In that case, the client has to repeat the request.
    async fn explain_silence(&self, keys: &RequestKeys) -> Result<Conclusion, Error> {
        if let Some(claim) = self.run(&keys.action_response()).await?.rows.pop()
            && claim.optional_bytes(0).map_err(Error::at_claim)?.is_none()
        {
            return Ok(Conclusion::Unchanged);
        }
        self.run(&keys.forget_own()).await?;
        Ok(Conclusion::Repeat)
    }

    /// Whether this client made the request that claimed the business key. That is so if a provider was called for this
    /// client, or if one of the client's idempotency keys stores the same response. The second test also covers rows
    /// that earlier releases wrote, but only until that idempotency key is pruned.
    async fn is_clients_action(&self, keys: &RequestKeys, trail: &HttpTrail, response: &str) -> Result<bool, Error> {
        if keys.scope().is_empty() {
            return Ok(true);
        }
        if let Some(ledger) = &trail.ledger
            && !self.run(&keys.calls_for(&ledger.client)).await?.rows.is_empty()
        {
            return Ok(true);
        }
        let found = self.run(&keys.keys_with_response(response)).await?;
        for row in &found.rows {
            if scope_of(&row.text(0).map_err(Error::at_claim)?) == keys.scope() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes the business key's claim if it still stores this response. It then marks the provider calls under that
    /// key as undone, so that the next request makes new ones.
    async fn free_action(&self, keys: &RequestKeys, trail: &HttpTrail, response: Option<&str>) -> Result<(), Error> {
        let mut guard = self.connect().await?;
        let nesting = autonomous::begin(&mut guard).await?;
        let mut changed = DB::query(guard.connection(), keys.free_action(response)).await;
        if trail.ledger.is_some() && changed.as_ref().is_ok_and(|result| result.changed > 0) {
            changed = DB::query(guard.connection(), keys.retire_calls()).await;
        }
        autonomous::end(&mut guard, nesting, changed.map(drop).map_err(Error::at_letters)).await
    }

    async fn response(&self, select: &str) -> Result<Option<String>, Error> {
        match self.run(select).await?.rows.pop() {
            Some(row) => row.optional_text(0).map_err(Error::at_claim),
            None => Ok(None),
        }
    }

    async fn run(&self, statement: impl Into<Statement>) -> Result<QueryResult, Error> {
        let mut guard = self.connect().await?;
        autonomous::run(&mut guard, statement).await
    }

    pub(super) async fn connect<'c>(&self) -> Result<ConnectionGuard<'c, DB>, Error> {
        Arc::clone(&self.pool).lend(false).await
    }
}

fn other_client(keys: &RequestKeys) -> Conclusion {
    Conclusion::OtherClient {
        consumer: keys.consumer.clone(),
    }
}
