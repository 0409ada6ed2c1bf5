//! What an effect has to check before it is called for an HTTP request.

use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::backend::Backend;
use crate::backend::ledger::CLIENT;
use crate::backend::transactions::next_nonce;
use crate::effects::effect::Failed;
use crate::effects::record::{REQUEST, Record, State, digest};
use crate::error::Error;
use crate::message::fingerprint;
use crate::protocol::autonomous;
use crate::protocol::http::keys::RequestKeys;
use crate::protocol::request::MessageRequest;
use crate::protocol::slot::ConnectionSlot;
use crate::verdict::http_trail::RequestDigests;

/// For how long after a decline a copy of the request waits for the first to store its answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The HTTP request for which an effect is resolved.
pub(crate) struct HttpRequest {
    keys: RequestKeys,
    digests: RequestDigests,
    /// The word that names the request's key in the ledger.
    word: String,
}

impl HttpRequest {
    /// Returns `None` unless the delivery is an endpoint's. Notes for the answer that the handler uses the ledger.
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

    /// The words that a call's fingerprint starts with.
    pub(super) fn origin(&self) -> Vec<String> {
        vec![self.digests.client.clone(), self.word.clone()]
    }

    pub(super) fn has_business_key(&self) -> bool {
        self.keys.business.is_some()
    }

    /// Fails if the request's key is reserved for other content, or its call has been declined. Without a business key,
    /// the effect's own row binds the key, so nothing has to be written.
    pub(super) async fn reserve<DB: Backend>(
        &self,
        slot: &mut ConnectionSlot<'_, DB>,
        effect: &str,
    ) -> Result<(), Error> {
        let nonce = next_nonce();
        let mut statements = DB::SYNTAX.read(&self.keys.read_reservation(nonce));
        if self.has_business_key() {
            let reserve = (DB::SYNTAX.committed)(&self.keys.reserve(&self.digests.content));
            statements = format!("{reserve}; {statements}");
        }
        let result = autonomous::send(slot.outside_transaction().await?, statements).await?;
        let Some(row) = result.rows.last() else {
            return Ok(());
        };
        if row.number(0).map_err(Error::at_letters)? != nonce {
            slot.close();
            return Err(Error::transaction_lost());
        }
        // A column of a fixed length pads the fingerprint.
        let content = row.optional_bytes(1).map_err(Error::at_letters)?;
        if !content.unwrap_or_default().starts_with(&self.digests.content) {
            return Err(Error::Mismatch);
        }
        let declined = row.optional_text(2).map_err(Error::at_letters)?;
        if declined.is_some() {
            slot.with_http(|trail| trail.declined = declined);
            return Err(Failed::declined("an earlier request with this key was declined").into_error(effect));
        }
        slot.with_http(|trail| trail.has_reservation = true);
        Ok(())
    }

    /// Fails if the call may have acted for another client. Earlier releases did not record the client.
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

    /// How long to wait if a copy of this request has just been declined. Calling again would give one key two answers.
    pub(super) fn wait_for_answer(&self, record: &Record) -> Option<Duration> {
        let is_declined = record.state == State::Declined && !record.is_skipped() && !record.is_undone();
        if is_declined && record.content.origin.contains(&self.word) {
            return ANSWER_TIMEOUT.checked_sub(record.quiet_for());
        }
        None
    }
}
