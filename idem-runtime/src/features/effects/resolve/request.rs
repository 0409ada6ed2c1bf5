//! What an effect has to check before it is called for an HTTP request.

use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::backend::Backend;
use crate::backend::ledger::CLIENT;
use crate::backend::script::Script;
use crate::backend::transactions::next_nonce;
use crate::error::Error;
use crate::features::effects::effect::Failed;
use crate::features::effects::record::{LedgerState, REQUEST, Record, digest};
use crate::features::http::keys::RequestKeys;
use crate::message::fingerprint;
use crate::protocol::autonomous;
use crate::protocol::request::MessageRequest;
use crate::protocol::slot::ConnectionSlot;
use crate::verdict::http_trail::RequestDigests;

/// After a call was declined, a repeated HTTP request waits this long for the first request to store its response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The HTTP request for which an effect is resolved.
pub(crate) struct HttpRequest {
    keys: RequestKeys,
    digests: RequestDigests,
    /// The digest of the request's idempotency key, as it is stored in the column `fingerprint` of `idem_effects`.
    word: String,
}

impl HttpRequest {
    /// Returns the HTTP request of this delivery, or `None` if the handler is not an endpoint. Also tells the code that
    /// builds the response that the handler uses `idem_effects`.
    pub(crate) fn find<DB: Backend>(slot: &ConnectionSlot<'_, DB>, message: &MessageRequest<'_>) -> Option<Self> {
        slot.with_http(|trail| {
            let keys = RequestKeys::new(DB::SYNTAX, message)?;
            let hash = Sha256::new().chain_update(message.fingerprint?.bytes);
            let hash = hash.chain_update(keys.action()).finalize();
            let mut content = fingerprint::Bytes::default();
            for (byte, hashed) in content.iter_mut().zip(&hash) {
                *byte = *hashed;
            }

            let client = format!("{CLIENT}{}", digest(keys.scope().as_bytes()));
            let word = format!("{REQUEST}{}", digest(keys.own.as_bytes()));
            let digests = RequestDigests { client, content };
            trail.ledger = Some(digests.clone());
            Some(Self { keys, digests, word })
        })?
    }

    /// Returns the digests of the client and of the idempotency key, with which the column `fingerprint` of
    /// `idem_effects` starts.
    pub(super) fn origin(&self) -> Vec<String> {
        vec![self.digests.client.clone(), self.word.clone()]
    }

    pub(super) fn has_business_key(&self) -> bool {
        self.keys.business.is_some()
    }

    /// Reserves the request's idempotency key for its content. Fails if the key is reserved for other content, or if
    /// its call was declined. Without a business key, this only reads, because the effect's own row binds the key.
    pub(super) async fn reserve<DB: Backend>(
        &self,
        slot: &mut ConnectionSlot<'_, DB>,
        effect: &str,
    ) -> Result<(), Error> {
        // The query returns the nonce, a number used only once, and then the reservation's content and declined answer.
        let nonce = next_nonce();
        let mut script = Script::read(self.keys.read_reservation(nonce));
        if self.has_business_key() {
            script = Script::committed(self.keys.reserve(&self.digests.content)).then(script);
        }

        let result = autonomous::send(slot.outside_transaction().await?, script).await?;
        let Some(row) = result.rows.last() else {
            // The key is not reserved.
            return Ok(());
        };

        // Another number means that the connection returned the answer to another statement.
        if row.number(0).map_err(Error::at_letters)? != nonce {
            slot.close();
            return Err(Error::transaction_lost());
        }

        // Fail if the idempotency key is reserved for a request with different content. Compare only the start of the
        // stored digest, because a fixed-length column pads it.
        let content = row.optional_bytes(1).map_err(Error::at_letters)?;
        if !content.unwrap_or_default().starts_with(&self.digests.content) {
            return Err(Error::Mismatch);
        }

        // Leave the stored answer of a declined request for the endpoint to send again.
        let declined = row.optional_text(2).map_err(Error::at_letters)?;
        if declined.is_some() {
            slot.with_http(|trail| trail.declined = declined);
            return Err(Failed::declined("an earlier request with this key was declined").into_error(effect));
        }
        slot.with_http(|trail| trail.has_reservation = true);
        Ok(())
    }

    /// Fails if the stored call may have taken effect for another HTTP client, which must not share its result. Rows
    /// from earlier releases name no client, and pass.
    pub(super) fn check_client<DB: Backend>(
        &self,
        slot: &ConnectionSlot<'_, DB>,
        record: &Record,
    ) -> Result<(), Error> {
        let origin = &record.content.origin;
        if record.state.may_have_acted() && !origin.is_empty() && !origin.contains(&self.digests.client) {
            slot.with_http(|trail| trail.has_met_other_client = true);
            return Err(Error::Mismatch);
        }
        Ok(())
    }

    /// If the call was just declined for another request with the same idempotency key, returns how long to wait for
    /// that request's response. Calling again could give one key two different responses.
    pub(super) fn wait_for_answer(&self, record: &Record) -> Option<Duration> {
        let is_declined = record.state == LedgerState::Declined && !record.is_skipped() && !record.is_undone();
        if is_declined && record.content.origin.contains(&self.word) {
            return ANSWER_TIMEOUT.checked_sub(record.quiet_for());
        }
        None
    }
}
