//! Makes the messages of each key take effect, and be settled, one after the other.
//!
//! The messages of one key form a *lane*, in which each waits until its predecessor is settled. But while the
//! predecessor waits in a handler's queue for a shared transaction, the message may *follow* it into that queue, where
//! the runtime keeps their order. `tests/stress/model` has a model of the protocol.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use idem::coalescing::{Link, Position};
use tokio::sync::watch;

/// What a message tells its successor through a `watch` channel: the address of the handler whose queue it entered
/// last, and the link to that call. The channel closes when the message is settled.
type QueueNotice = Option<(usize, Arc<Link>)>;

/// The last message that has joined each key's lane.
#[derive(Default)]
pub(crate) struct Lanes {
    last: HashMap<Vec<u8>, watch::Receiver<QueueNotice>>,
    /// The size of `last` at which the keys whose messages are all settled are removed.
    sweep_at: usize,
}

impl Lanes {
    /// Appends a message to its key's lane.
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

/// A message's position in its lane. Dropping it lets the next message of the key start.
pub(crate) struct KeyPermit {
    pub(crate) key: Vec<u8>,
    hash: u64,
    arrived: Instant,
    before: Option<watch::Receiver<QueueNotice>>,
    own: watch::Sender<QueueNotice>,
}

impl KeyPermit {
    /// Waits until the predecessor is settled.
    pub(crate) async fn wait(&mut self) {
        if let Some(settled) = self.settled_predecessor() {
            settled.await;
        }
        self.before = None;
    }

    /// Completes once the predecessor is settled. Returns `None` if there is none.
    pub(crate) fn settled_predecessor(&self) -> Option<impl Future<Output = ()> + use<>> {
        let mut before = self.before.clone()?;
        Some(async move { while before.changed().await.is_ok() {} })
    }

    /// Waits until the predecessor enters this handler's queue, or enters it again, and returns the link to its call.
    /// Returns `None` if the predecessor is settled, or is for another handler.
    pub(crate) async fn until_queued(&mut self, handler: usize) -> Option<Arc<Link>> {
        let before = self.before.as_mut()?;
        before.changed().await.ok()?;
        before.has_changed().ok()?;
        let (queued_for, link) = before.borrow_and_update().clone()?;
        if queued_for == handler { Some(link) } else { None }
    }

    /// Describes the message's place in its key's order to the runtime. `before` links to the predecessor's call if
    /// this call follows it, and is `None` if the predecessor is settled.
    pub(crate) fn position(&self, before: Option<Arc<Link>>) -> Position {
        Position {
            key: self.hash,
            arrived: self.arrived,
            before,
        }
    }

    /// Returns the handle with which a call of this handler lets the key's next message follow it into the queue.
    pub(crate) fn invitation(&self, handler: usize) -> Invitation {
        Invitation {
            handler,
            successor: self.own.clone(),
        }
    }
}

/// Tells a key's next message that it may follow this message into a handler's queue.
pub(crate) struct Invitation {
    handler: usize,
    successor: watch::Sender<QueueNotice>,
}

impl Invitation {
    pub(crate) fn send(self, link: Arc<Link>) {
        self.successor.send_replace(Some((self.handler, link)));
    }
}
