//! Makes the messages of each key take effect, and be settled, one after the other.
//!
//! A message waits until its predecessor is settled. But while the predecessor is in the queue of a group or a batch, the
//! message may *follow* it into that queue, where the runtime keeps their order. `tests/stress/model` has the protocol.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use idem::coalescing::{Link, Position};
use tokio::sync::watch;

/// The handler in whose queue a message has last been, by its address, and the link to that delivery. The channel closes
/// when the message is settled.
type Queued = Option<(usize, Arc<Link>)>;

/// The last message that has joined each key's lane.
#[derive(Default)]
pub(crate) struct Lanes {
    last: HashMap<Vec<u8>, watch::Receiver<Queued>>,
    sweep_at: usize,
}

impl Lanes {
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
    before: Option<watch::Receiver<Queued>>,
    own: watch::Sender<Queued>,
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

    /// Waits until the predecessor enters this handler's queue, or enters it again. Returns `None` if it is settled, or is
    /// for another handler.
    pub(crate) async fn until_queued(&mut self, handler: usize) -> Option<Arc<Link>> {
        let before = self.before.as_mut()?;
        before.changed().await.ok()?;
        before.has_changed().ok()?;
        let (queued_for, link) = before.borrow_and_update().clone()?;
        (queued_for == handler).then_some(link)
    }

    /// The message's position, for a call that follows this link or is made in its turn.
    pub(crate) fn position(&self, before: Option<Arc<Link>>) -> Position {
        let (key, arrived) = (self.hash, self.arrived);
        Position { key, arrived, before }
    }

    /// What lets the next message follow a call of this handler.
    pub(crate) fn invitation(&self, handler: usize) -> Invitation {
        Invitation(handler, self.own.clone())
    }
}

/// See [`KeyPermit::invitation`].
pub(crate) struct Invitation(usize, watch::Sender<Queued>);

impl Invitation {
    pub(crate) fn send(self, link: Arc<Link>) {
        self.1.send_replace(Some((self.0, link)));
    }
}
