//! Stores a message in the database so that a handler gets it later: as a row in the inbox, or as a dead letter that is
//! marked for replay.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use idem::failures::ID_HEADER;
use idem::inbox::Queue;
use idem::internal::{FirstCopy, NewRow, lane};
use idem::{Backend, DeadLetters, Received};
use sqlx::Pool;

use crate::delivery::replicas::Recipient;
use crate::delivery::state::{Wait, WaitReason};
use crate::delivery::store::{Parcel, Purpose, Search, Store, Watch};
use crate::error::{Error, describe};
use crate::inbox::waits::{Waits, stored_form};
use crate::message::origin;

const NOT_FAILED: &str = "the message has not failed; it waits until a process can run its handler";

type Headers = [(String, Vec<u8>)];

/// Stores one consumer's messages in the database for handlers that have to be retried, are paused, or belong to
/// another version of the service.
pub(crate) struct DatabaseStore<DB: Backend> {
    pub(crate) pool: Pool<DB>,
    pub(crate) consumer: String,
    /// Whether the consumer's broker is itself an inbox. A row that is stored for a retry then continues the wait of
    /// the original row, for which the pruner has been keeping claims.
    pub(crate) reads_inbox: bool,
    /// `None` if the consumer's messages do not wait in the inbox.
    pub(crate) waits: Option<Arc<Waits<DB>>>,
}

impl<DB: Backend> DatabaseStore<DB> {
    /// Builds the inbox row that holds the message for this handler.
    fn copy(&self, parcel: &Parcel<'_>, handler: &str, headers: &Headers, wait: idem::internal::Wait) -> NewRow {
        let shown = [ID_HEADER, origin::TOPIC].map(|name| origin::text(parcel.message, name).unwrap_or_default());
        let content = (parcel.message.payload(), headers, parcel.sent);
        let lane = lane(&self.consumer, handler, &parcel.lane_key());
        let copy = NewRow::copy(handler, shown, content, Some(lane), wait);
        copy.with_key(parcel.key).has_waited(self.reads_inbox)
    }

    /// Like [`copy`](Self::copy), for one of this consumer's own handlers. Fails if the row is too large.
    fn own_copy(&self, parcel: &Parcel<'_>, handler: &str, wait: idem::internal::Wait) -> Result<NewRow, String> {
        let copy = self.copy(parcel, handler, parcel.message.headers(), wait);
        if !self.fits(&copy) {
            return Err("the message is too large to wait in the inbox".to_owned());
        }
        Ok(copy)
    }

    /// Whether this row is small enough for the inbox. A message that came from the inbox has been stored there once,
    /// so it always fits again.
    fn fits(&self, copy: &NewRow) -> bool {
        self.reads_inbox || copy.bytes() <= NewRow::MAX_BYTES
    }

    /// Stores the message for a handler that this process does not call: as an inbox row if the handler has an inbox
    /// and the message fits, and otherwise as a dead letter that is marked for replay.
    async fn hand_over(&self, parcel: &Parcel<'_>, recipient: &Recipient) -> Result<(), idem::Error> {
        let mut headers = parcel.message.headers().to_vec();
        if let Some(reading) = recipient.offered_to.as_deref() {
            // The message is for a version of the service that reads messages differently. Remove the id that this
            // version found, so that the other version reads the id in its own way.
            headers.retain(|(name, _)| name != ID_HEADER);
            headers.push((origin::OFFERED_TO.to_owned(), reading.into()));
        }
        if recipient.has_inbox {
            let wait = stored_form(Wait::ready(Duration::ZERO, 1), None);
            let copy = self.copy(parcel, &recipient.handler, &headers, wait);
            if self.fits(&copy) {
                return Queue::new(&self.pool, &self.consumer).store(vec![copy]).await;
            }
        }

        // Name the consumer that received the message, and have the replay call every function of the handler.
        let mut letter = Received::new(parcel.message.payload()).read_from_database(self.reads_inbox);
        for (name, value) in headers {
            letter = letter.header(name, value);
        }
        let letter = letter
            .header(origin::LOOP, self.consumer.as_str())
            .header(origin::HANDLER, origin::ANY_FUNCTION)
            .header(origin::HANDED_OVER, "true");
        let letters = DeadLetters::new(&self.pool);
        letters.hand_over(&recipient.handler, &letter, NOT_FAILED).await
    }

    fn waits(&self) -> Result<&Waits<DB>, String> {
        let waits = self.waits.as_deref();
        waits.ok_or_else(|| "the source has no inbox".to_owned())
    }
}

impl<DB: Backend> Store for DatabaseStore<DB> {
    fn put<'a>(&'a self, parcel: Parcel<'a>) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            match &parcel.purpose {
                Purpose::Wait(copies) => {
                    let mut rows = Vec::new();
                    for copy in copies {
                        let wait = stored_form(copy.wait, copy.error.as_deref());
                        rows.push(self.own_copy(&parcel, copy.handler, wait)?);
                    }
                    let reason = copies.first().map_or(WaitReason::Ready, |first| first.wait.reason);
                    let waits = self.waits()?;
                    waits.store(rows, reason).await?;
                    if copies.iter().any(|copy| copy.wait.reason == WaitReason::Sibling) {
                        waits.may_have_siblings.notify_one();
                    }
                    Ok(())
                }
                Purpose::Running { call, attempt } => {
                    let wait = stored_form(Wait::ready(Duration::ZERO, *attempt), None);
                    let row = self.own_copy(&parcel, call.declared.consumer, wait)?;
                    self.waits()?.store_running(row, call.clone()).await
                }
                Purpose::HandOver(recipient) => {
                    let stored = self.hand_over(&parcel, recipient).await;
                    stored.map_err(|error| describe(&Error::Database(error)))
                }
            }
        })
    }

    fn has_room_for_backlog(&self) -> bool {
        self.waits.as_ref().is_some_and(|waits| waits.has_room_for_backlog())
    }

    fn first_copies<'a>(
        &'a self,
        key: &'a [u8],
        handlers: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<FirstCopy>>, String>> {
        Box::pin(async move { self.waits()?.order.first_copies(key, handlers).await })
    }

    fn finds<'a>(&'a self, search: Search<'a>) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(async move { self.waits()?.order.finds(search).await })
    }

    fn next_messages<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Vec<Received>> {
        Box::pin(async move {
            match &self.waits {
                Some(waits) if self.reads_inbox => waits.order.next_messages(key).await,
                _ => Vec::new(),
            }
        })
    }

    fn watch(&self, position: i64, watch: Watch) {
        if let Some(waits) = &self.waits {
            waits.order.watch(position, watch);
        }
    }

    fn leave_to_others(&self, handler: &str, after: Duration) {
        if let Some(waits) = &self.waits {
            waits.leave_to_others(handler, after);
        }
    }
}
