//! Checks that the way in which a handler's message ids are read (its `Id`) has not changed unsafely, for a handler
//! that has no row in `idem_declarations`.
//!
//! Earlier releases stored the time from which an id applies as the version of one claim per handler. Such a claim is read
//! until the handler has a record, and only a service that cannot use the tables of declarations still writes one.

use std::time::UNIX_EPOCH;

use idem::doctor::Severity;
use idem::operator::{Claim, Operator, Table};
use idem::{Backend, Claimed, Delivery};
use sqlx::Pool;

use crate::error::Error;
use crate::health::finding::Finding;
use crate::message::id::Id;
use crate::message::reader::Reader;

const NEVER: i64 = i64::MAX;

/// States that one handler's messages get another id from a certain time on: their envelope's id, or the id of
/// `switch_id`. The change is stored as a special row among the handler's claims, with the time as its version, so that
/// later starts can check it.
pub(super) struct IdChange {
    pub(super) consumer: &'static str,
    key: String,
    /// When the new id takes effect, in seconds since 1970, or [`NEVER`].
    from: i64,
}

impl IdChange {
    /// Describes the ids that a handler gets. `name` is the name of the `Consumer`, and `consumer` is the handler's.
    /// Returns `None` for routes without an envelope, for which nothing is recorded.
    pub(super) fn new(name: &str, reader: &Reader, consumer: &'static str) -> Option<Self> {
        let (id, from) = match &reader.switch {
            Some(switch) => (&switch.id, switch.from),
            None if reader.id.needs_envelope() => (&reader.id, 0),
            // The consumer uses an id other than the envelope's. Store nothing for it, since it may have been in use
            // before idem stored these changes. `NEVER` still makes `examine` notice a consumer that goes back from the
            // envelope's id to this one.
            None => (&Id::Envelope, NEVER),
        };
        #[allow(clippy::question_mark, reason = "`?` would hide that this is a condition")]
        if reader.envelope.is_none() {
            return None;
        }
        Some(Self {
            consumer,
            // idem escapes `|` and `\` in the keys that it stores. Replace both, so that `stored` can look the row up
            // by this exact text.
            key: format!("idem-id:{name}:{}", id.stored_name()).replace(['|', '\\'], "_"),
            from,
        })
    }

    /// Returns a finding if existing messages may have been processed under another id, and so could take effect twice.
    pub(super) async fn examine<DB: Backend>(&self, pool: &Pool<DB>) -> Result<Option<Finding>, Error> {
        // Check for processed messages first, and read the stored id change second. Another replica that is starting
        // stores the change before it processes a message. In this order, we never see its messages without the change,
        // which would look unsafe.
        let has_claims = self.has_claims(&Operator::new(pool)).await.map_err(Error::at_check)?;
        let recorded = self.stored(pool).await?.and_then(|claim| claim.version);

        // `recorded` and `self.from` are the times from which the stored and the current settings use the new id. A
        // difference is unsafe once the earlier of the two has passed, if any message was processed.
        let first_affected = recorded.map_or(self.from, |recorded| recorded.min(self.from));
        let is_unsafe = has_claims && recorded != Some(self.from) && first_affected <= now();
        if !is_unsafe {
            return Ok(None);
        }

        let what = format!(
            "the source `{}` has claims from before its `Id` or `switch_id` was changed. A redelivered message could \
             get a different id, and take effect twice",
            self.consumer
        );
        let remedy = "keep the earlier settings, and change the ids with `switch_id` and a time in the future. If no \
            key changes, or no earlier message can be redelivered, you can waive this check for one start";
        Ok(Some(Finding::new(Severity::Error, "id-change", what, remedy)))
    }

    /// Stores the change, so that later starts accept it.
    pub(super) async fn record<DB: Backend>(&self, pool: &Pool<DB>) -> Result<(), Error> {
        let is_outdated = |claim: &Claim| match self.from {
            // This program does not switch ids. Remove a stored switch only if its time has passed: a future one was
            // stored by the newer replicas of a rolling deploy.
            NEVER => claim.version <= Some(now()),
            // Remove a stored switch with a later time than ours. The time is stored as the row's version, which the
            // write below can raise but not lower.
            from => claim.version > Some(from),
        };
        if let Some(outdated) = self.stored(pool).await?.filter(is_outdated) {
            Operator::new(pool).forget(&outdated).await.map_err(Error::at_check)?;
        }
        if self.from == NEVER {
            return Ok(());
        }
        let delivery = Delivery::of(self.consumer, &self.key).version(self.from);
        if let Claimed::Fresh(claim) = delivery.claim(pool).await.map_err(Error::Database)? {
            claim.commit().await.map_err(Error::Database)?;
        }
        Ok(())
    }

    async fn stored<DB: Backend>(&self, pool: &Pool<DB>) -> Result<Option<Claim>, Error> {
        let claims = Operator::new(pool).find(Table::Plain, self.consumer, &self.key).await;
        Ok(claims.map_err(Error::at_check)?.pop())
    }

    async fn has_claims<DB: Backend>(&self, operator: &Operator<DB>) -> sqlx::Result<bool> {
        for table in operator.shape().await?.tables() {
            if operator
                .consumers(table, usize::MAX)
                .await?
                .iter()
                .any(|name| name == self.consumer)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn now() -> i64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed()
}
