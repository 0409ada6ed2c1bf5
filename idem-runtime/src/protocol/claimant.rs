//! The delivery that a rollback belongs to, for reporting a claim that its body has committed.

use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::error::committed::CommittedClaim;
use crate::verdict::received::Received;

/// The delivery whose body runs in a transaction, as far as it is needed to report a claim that the body has committed.
pub(crate) struct Claimant<'a, DB: Backend> {
    pub(crate) consumer: &'a str,
    /// `None` for a batch.
    pub(crate) key: Option<&'a str>,
    /// For a batch, whether each message is new.
    pub(crate) fresh: &'a [bool],
    /// For a batch, the keys of the new messages.
    pub(crate) fresh_keys: &'a [&'a str],
    pub(crate) received: Option<&'a Received>,
    /// The pool that the connection came from, unless the caller holds the connection.
    pub(crate) pool: Option<&'a Pool<DB>>,
}

/// How a rollback has ended.
pub(super) enum RolledBack {
    Done,
    Failed(sqlx::Error),
    /// The rollback came too late. Holds the error to return in place of the delivery's own.
    Committed(Error),
}

impl<DB: Backend> Claimant<'_, DB> {
    /// The key of the message, or of a batch's first new one.
    pub(super) fn first_key(&self) -> Option<&str> {
        self.key.or(self.fresh_keys.first().copied())
    }

    /// Notes the committed claims with the messages that they belong to, for their dead letters. Returns the error that
    /// reports them.
    pub(super) fn note_committed_claims(&self) -> Error {
        let with_key = |key: Option<&str>| CommittedClaim {
            consumer: self.consumer.to_owned(),
            key: key.map(str::to_owned),
        };
        let claim = with_key(self.key);
        if let Some(received) = self.received {
            received.note_committed_claim(claim.clone());
            let members = received.0.members.iter().zip(self.fresh);
            let fresh_members = members.filter(|(_, is_fresh)| **is_fresh);
            for ((member, _), key) in fresh_members.zip(self.fresh_keys) {
                member.note_committed_claim(with_key(Some(key)));
            }
        }
        claim.error()
    }
}
