//! Limits how many bytes of unacknowledged messages a consumer holds in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::sync::watch;

/// The most bytes in one fetch. Larger fetches would fill the client's buffers and delay the acknowledgements behind
/// them, and NATS cuts a connection that has 64 MB pending.
const LARGEST_FETCH: usize = 16 << 20;
/// The value of `fetch_share` at which fetches have their full size.
const WHOLE: usize = 1024;

/// How many bytes of messages a consumer may have in the process. The budget outlives sessions, as running deliveries
/// do.
///
/// A session reserves each message's size when the message arrives, and asks its broker only for what still fits. A
/// message larger than the whole budget is still delivered, since a session may ask for one while any room is left.
#[derive(Clone)]
pub(crate) struct Budget(Arc<Account>);

struct Account {
    limit: usize,
    used: watch::Sender<usize>,
    /// The size of the largest recent message. Zero before the first one.
    largest: AtomicUsize,
    /// The current size of fetches, in units of `1 / WHOLE` of the full size. It is stored here because a failed fetch
    /// ends the connection to the broker, and the next connection must fetch less.
    fetch_share: AtomicUsize,
}

impl Budget {
    pub(crate) const DEFAULT: usize = 64 << 20;
    /// The size that is assumed for a message until the first one arrives.
    const UNKNOWN_SIZE: usize = 1 << 20;

    pub(crate) fn new(limit: usize) -> Self {
        Self(Arc::new(Account {
            limit: limit.max(1),
            used: watch::Sender::new(0),
            largest: AtomicUsize::new(0),
            fetch_share: AtomicUsize::new(WHOLE),
        }))
    }

    pub(crate) fn limit(&self) -> usize {
        self.0.limit
    }

    /// Adds a received message's size to the bytes in use, even if that exceeds the limit. Dropping the result frees
    /// them.
    pub(crate) fn reserve(&self, payload: &[u8], headers: &[(String, Vec<u8>)]) -> Reservation {
        let header_bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        let bytes = payload.len() + header_bytes;
        // Let the estimate of the largest size decay, so that one large message is eventually forgotten. It halves
        // within about 700 smaller messages.
        let decayed = |largest: usize| Some(bytes.max(largest - largest / 1024).max(1));
        self.0.largest.try_update(Relaxed, Relaxed, decayed).ok();

        // Return `false` to skip the notification: waiters only care when room is freed.
        self.0.used.send_if_modified(|used| {
            *used += bytes;
            false
        });
        let budget = self.clone();
        Reservation { budget, bytes }
    }

    /// How many more bytes fit.
    pub(crate) fn room(&self) -> usize {
        self.0.limit.saturating_sub(*self.0.used.borrow())
    }

    /// Waits until there is any room.
    pub(crate) async fn wait_for_room(&self) {
        let mut used = self.0.used.subscribe();
        used.wait_for(|used| *used < self.0.limit).await.ok();
    }

    /// Estimates how many messages fit into `bytes`, from the size of recent messages, but returns at least one. This
    /// is for brokers that limit a fetch only by count.
    pub(crate) fn messages_in(&self, bytes: usize) -> usize {
        let largest = self.0.largest.load(Relaxed);
        let message_size = if largest == 0 { Self::UNKNOWN_SIZE } else { largest };
        (bytes / message_size).max(1)
    }
}

/// How much one fetch asks for: what fits into the budget, and less after a failure.
impl Budget {
    /// The most bytes of a fetch, however much room there is.
    pub(crate) fn largest_fetch(&self) -> usize {
        self.scale(self.limit().min(LARGEST_FETCH))
    }

    /// How many bytes the next fetch may bring. Its first message may be larger.
    pub(crate) fn fetch_bytes(&self) -> usize {
        self.largest_fetch().min(self.room()).max(1)
    }

    /// How many messages the next fetch may bring, judging by the size of the recent ones.
    pub(crate) fn fetch_messages(&self, prefetch: usize) -> usize {
        self.scale(prefetch).min(self.messages_in(self.fetch_bytes()))
    }

    /// Reduces fetches to a quarter of their size, after a failure. A fetch that is too large for the network or the
    /// server would otherwise fail forever.
    pub(crate) fn shrink_fetches(&self) {
        let shrunk = |share: usize| Some((share / 4).max(1));
        self.0.fetch_share.try_update(Relaxed, Relaxed, shrunk).ok();
    }

    /// Increases the size of fetches by a sixteenth, after a success. The growth is slow, so that many fetches succeed
    /// before one is too large again.
    pub(crate) fn grow_fetches(&self) {
        let grown = |share: usize| Some((share + share.div_ceil(16)).min(WHOLE));
        self.0.fetch_share.try_update(Relaxed, Relaxed, grown).ok();
    }

    /// Scales a fetch's full size, in bytes or messages, down to the current share.
    fn scale(&self, full: usize) -> usize {
        (full.saturating_mul(self.0.fetch_share.load(Relaxed)) / WHOLE).max(1)
    }
}

/// One message's share of the budget, until it is dropped.
pub(crate) struct Reservation {
    budget: Budget,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let Account { limit, used, .. } = &*self.budget.0;
        used.send_if_modified(|used| {
            let was_full = *used >= *limit;
            *used -= self.bytes;
            was_full
        });
    }
}
