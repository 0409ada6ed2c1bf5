//! Decides when a subscription searches for the messages of other processes, between its regular polls.
//!
//! There are two reasons to expect such a message: a [notification](super::notifications), which may come before its
//! sender's commit, and a message that nobody announced, whose sender may be about to send the next. Either starts searches
//! with pauses that double. They soon end, because another replica may have taken the row.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use event_listener::{Event, EventListener};
use parking_lot::Mutex;

const SHORTEST_PAUSE: Duration = Duration::from_millis(2);
/// For how long a message is expected.
const LONGEST_WAIT: Duration = Duration::from_millis(250);

static READERS: Mutex<Vec<Weak<Reader>>> = Mutex::new(Vec::new());

/// Names an inbox to other processes. Its JSON is the payload of a notification, so give each new field a default.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct InboxName {
    pub(super) inbox: String,
    pub(super) tenant: Option<String>,
}

impl InboxName {
    /// Whether both may be the same inbox. A sender such as the command line does not know the tenant's name.
    fn matches(&self, other: &Self) -> bool {
        self.inbox == other.inbox && (self.tenant == other.tenant || self.tenant.is_none() || other.tenant.is_none())
    }
}

/// What one subscription expects from other processes.
#[derive(Debug)]
pub(super) struct Reader {
    name: InboxName,
    wakeup: Event,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Whether the subscription has searched for messages. One that only reads copies never does.
    reads_messages: bool,
    /// When the last notification came, until a message is found.
    notified: Option<Instant>,
    /// When a message that nobody announced was last leased or settled.
    last_unannounced: Option<Instant>,
    /// The rows of such messages that are not settled yet.
    unannounced: BTreeSet<i64>,
}

impl Reader {
    pub(super) fn new(name: InboxName) -> Arc<Self> {
        let reader = Arc::new(Self {
            name,
            wakeup: Event::new(),
            state: Mutex::default(),
        });
        let mut readers = READERS.lock();
        readers.retain(|other| other.strong_count() > 0);
        readers.push(Arc::downgrade(&reader));
        reader
    }

    /// Completes at the next notification for this inbox.
    pub(super) fn listen(&self) -> EventListener {
        self.wakeup.listen()
    }

    /// Notes a search that began at `searched`, and the rows that it has leased although this process did not expect them.
    pub(super) fn note_search(&self, searched: Instant, unexpected: Vec<i64>) {
        let mut state = self.state.lock();
        state.reads_messages = true;
        if unexpected.is_empty() {
            return;
        }
        match state.notified {
            // The notification came during the search, and may be about another message.
            Some(notified) if notified > searched => {}
            Some(notified) if searched <= notified + LONGEST_WAIT => state.notified = None,
            _ => {
                state.unannounced.extend(unexpected);
                state.last_unannounced = Some(Instant::now());
            }
        }
    }

    /// Notes that a row is settled. Its sender may have been waiting for that to send the next message.
    pub(super) fn note_settled(&self, row: i64) {
        let mut state = self.state.lock();
        if state.unannounced.remove(&row) {
            state.last_unannounced = Some(Instant::now());
        }
    }

    /// Returns when to search next, if the last search began at `searched`.
    pub(super) fn next_search(&self, searched: Instant) -> Option<Instant> {
        let state = self.state.lock();
        let since = state.notified.max(state.last_unannounced)?;
        let Some(age) = searched.checked_duration_since(since) else {
            return Some(since);
        };
        let next = searched + age.max(SHORTEST_PAUSE);
        if next <= since + LONGEST_WAIT { Some(next) } else { None }
    }
}

/// Whether this process consumes the inbox.
pub(super) fn is_read_here(name: &InboxName) -> bool {
    !readers_of(name).is_empty()
}

/// Wakes the subscriptions that a notification's payload names.
pub(crate) fn note_notification(payload: &str) {
    let Ok(name) = serde_json::from_str(payload) else {
        return;
    };
    for reader in readers_of(&name) {
        reader.state.lock().notified = Some(Instant::now());
        reader.wakeup.notify(usize::MAX);
    }
}

fn readers_of(name: &InboxName) -> Vec<Arc<Reader>> {
    let readers = READERS.lock();
    let alive = readers.iter().filter_map(Weak::upgrade);
    alive
        .filter(|reader| reader.name.matches(name) && reader.state.lock().reads_messages)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(inbox: &str) -> Arc<Reader> {
        let reader = Reader::new(InboxName {
            inbox: inbox.to_owned(),
            tenant: Some("acme".to_owned()),
        });
        reader.note_search(Instant::now(), Vec::new());
        reader
    }

    #[test]
    fn a_notification_whose_message_never_appears_costs_eight_searches_at_doubling_times() {
        let reader = reader("lost");
        let before = Instant::now().checked_sub(LONGEST_WAIT);
        note_notification(r#"{"inbox": "lost"}"#);
        let searches: Vec<Instant> = std::iter::successors(before, |searched| reader.next_search(*searched))
            .skip(1)
            .collect();
        let times: Vec<u128> = searches.iter().map(|time| (*time - searches[0]).as_millis()).collect();
        assert_eq!(times, [0, 2, 4, 8, 16, 32, 64, 128]);
    }

    #[test]
    fn a_notification_for_another_inbox_or_tenant_or_with_another_payload_starts_no_search() {
        let reader = reader("own");
        let searched = Instant::now();
        for payload in [r#"{"inbox": "other"}"#, r#"{"inbox": "own", "tenant": "other"}"#, "own"] {
            note_notification(payload);
        }
        assert_eq!(reader.next_search(searched), None);
    }
}
