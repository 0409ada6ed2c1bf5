//! Makes the messages with the same ordering key take effect, and be acknowledged, one after the other.
//!
//! The messages of one key form a queue, called a *lane*, in which each waits until the previous one has been
//! acknowledged or returned. There is one exception. While the previous message waits in a handler's queue for a shared
//! transaction, the next one may *follow* it into that queue, where the runtime keeps their order. `tests/stress/model`
//! has a model of the protocol.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use idem::internal::{Link, Position};
use tokio::sync::watch;

/// What a message tells the next message of its key through a `watch` channel: the address of the handler in whose
/// queue it waits for a shared transaction, and a link to that call. The channel closes when the message is finished.
type QueueNotice = Option<(usize, Arc<Link>)>;

/// A queue of messages for each ordering key. Only the last message of each queue is stored here, because each message
/// watches the one before it.
#[derive(Default)]
pub(crate) struct Lanes {
    last: HashMap<Vec<u8>, watch::Receiver<QueueNotice>>,
    /// When `last` reaches this size, the keys whose messages have all finished are removed from it.
    sweep_at: usize,
}

impl Lanes {
    /// Appends a message to the queue of its ordering key, and returns the permit with which it waits for the previous
    /// message.
    pub(crate) fn join(&mut self, key: Vec<u8>, hash: u64) -> KeyPermit {
        if self.last.len() >= self.sweep_at {
            self.last.retain(|_, last| last.has_changed().is_ok());
            self.sweep_at = 2 * self.last.len() + 1024;
        }
        let (own, receiver) = watch::channel(None);
        let before = self.last.insert(key.clone(), receiver);
        KeyPermit {
            key,
            hash,
            arrived: Instant::now(),
            before,
            own,
        }
    }
}

/// A message's position in the queue of its ordering key. Dropping it lets the next message of the key start.
pub(crate) struct KeyPermit {
    pub(crate) key: Vec<u8>,
    hash: u64,
    arrived: Instant,
    before: Option<watch::Receiver<QueueNotice>>,
    own: watch::Sender<QueueNotice>,
}

impl KeyPermit {
    /// Waits until the previous message of the key has finished, which it shows by dropping its permit.
    pub(crate) async fn wait(&mut self) {
        if let Some(settled) = self.settled_predecessor() {
            settled.await;
        }
        self.before = None;
    }

    pub(crate) fn arrived(&self) -> Instant {
        self.arrived
    }

    /// Whether the previous message of the key has not finished.
    pub(crate) fn is_behind(&self) -> bool {
        self.before.as_ref().is_some_and(|before| before.has_changed().is_ok())
    }

    /// Returns a future that completes once the previous message of the key has finished, or `None` if there is no
    /// previous message.
    pub(crate) fn settled_predecessor(&self) -> Option<impl Future<Output = ()> + use<>> {
        let mut before = self.before.clone()?;
        Some(async move { while before.changed().await.is_ok() {} })
    }

    /// Waits until the previous message of the key starts, or starts again, to wait for a shared transaction of this
    /// handler, and returns a link to its call. Returns `None` if that message has finished, or is for another handler.
    pub(crate) async fn until_queued(&mut self, handler: usize) -> Option<Arc<Link>> {
        let before = self.before.as_mut()?;
        before.changed().await.ok()?;
        before.has_changed().ok()?;
        let (queued_for, link) = before.borrow_and_update().clone()?;
        if queued_for == handler { Some(link) } else { None }
    }

    /// Returns what the runtime needs to keep this message in its key's order within a shared transaction. `before`
    /// links to the call of the previous message, or is `None` if that message has already finished.
    pub(crate) fn position(&self, before: Option<Arc<Link>>) -> Position {
        Position {
            key: self.hash,
            arrived: self.arrived,
            before,
        }
    }

    /// Returns a handle that tells the key's next message when this message is waiting for a shared transaction of
    /// `handler`, so that the next message can join it.
    pub(crate) fn invitation(&self, handler: usize) -> Invitation {
        Invitation {
            handler,
            successor: self.own.clone(),
        }
    }
}

/// Tells the next message of a key that it may queue behind this message for a handler's shared transaction.
pub(crate) struct Invitation {
    handler: usize,
    successor: watch::Sender<QueueNotice>,
}

impl Invitation {
    pub(crate) fn send(self, link: Arc<Link>) {
        self.successor.send_replace(Some((self.handler, link)));
    }
}
