//! The events in memory. Each key has a lane, of which only the first event is with the broker: if a second were on its
//! way while the first is refused, it would overtake it.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::stream::{FuturesUnordered, StreamExt as _};

use crate::database::dialect::BoxFuture;
use crate::outbox::publisher::Publisher;
use crate::outbox::relay::calls::Calls;
use crate::outbox::relay::send::{Fate, Queued, send};
use crate::outbox::relay::settings::Settings;

type Sender<'r> = Box<dyn Fn(Queued) -> BoxFuture<'r, (Queued, Fate)> + Send + 'r>;

pub(super) struct Lanes<'r> {
    send: Sender<'r>,
    concurrency: usize,
    /// By position, all events that were read and are not yet recorded.
    pub(super) known: BTreeMap<i64, Known>,
    /// For each key whose first event is ready or being sent, the events behind it.
    behind: HashMap<i64, VecDeque<Queued>>,
    /// By position: the oldest goes first.
    ready: BTreeMap<i64, Queued>,
    sending: FuturesUnordered<BoxFuture<'r, (Queued, Fate)>>,
    /// Keys that take no events until their failure is recorded.
    pub(super) stopped: HashSet<i64>,
    pub(super) ended: Vec<(Queued, Fate)>,
}

#[derive(Clone, Copy)]
pub(super) struct Known {
    pub(super) key_hash: i64,
    pub(super) is_blocked: bool,
}

impl<'r> Lanes<'r> {
    pub(super) fn new(publisher: &'r impl Publisher, settings: &'r Settings) -> Self {
        let calls = Arc::new(Calls::default());
        Self {
            send: Box::new(move |queued| Box::pin(send(publisher, settings, Arc::clone(&calls), queued))),
            concurrency: settings.concurrency,
            known: BTreeMap::new(),
            behind: HashMap::new(),
            ready: BTreeMap::new(),
            sending: FuturesUnordered::new(),
            stopped: HashSet::new(),
            ended: Vec::new(),
        }
    }

    /// Takes an event to send, or one whose fate is already clear.
    pub(super) fn push(&mut self, queued: Queued, fate: Option<Fate>) {
        if !queued.is_blocked && self.stopped.contains(&queued.key_hash) {
            return;
        }
        let (key_hash, is_blocked) = (queued.key_hash, queued.is_blocked);
        self.known.insert(queued.position, Known { key_hash, is_blocked });
        match (fate, self.behind.entry(queued.key_hash)) {
            (Some(fate), _) => self.ended.push((queued, fate)),
            _ if queued.is_blocked => drop(self.ready.insert(queued.position, queued)),
            (None, Entry::Occupied(mut lane)) => lane.get_mut().push_back(queued),
            (None, Entry::Vacant(lane)) => {
                lane.insert(VecDeque::new());
                self.ready.insert(queued.position, queued);
            }
        }
    }

    /// The positions beyond this one that a read has to leave out.
    pub(super) fn known_after(&self, position: i64, is_wanted: impl Fn(Known) -> bool) -> impl Iterator<Item = i64> {
        let later = self.known.range(position + 1..);
        later.filter_map(move |(position, known)| is_wanted(*known).then_some(*position))
    }

    /// How many events wait in the key's lane.
    pub(super) fn length(&self, key_hash: i64) -> usize {
        self.behind.get(&key_hash).map_or(0, VecDeque::len)
    }

    /// Sends events until the other work is done.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            self.advance(context);
            work.as_mut().poll(context)
        })
        .await
    }

    /// Sends events until the condition holds, or the wait is over.
    pub(super) async fn until(&mut self, condition: fn(&Self) -> bool, wait: impl Future) {
        let mut wait = pin!(wait);
        poll_fn(|context| {
            self.advance(context);
            if condition(self) {
                return Poll::Ready(());
            }
            wait.as_mut().poll(context).map(drop)
        })
        .await;
    }

    /// Waits for the events that are with the broker, and forgets all that have not ended.
    pub(super) async fn drain(&mut self, patience: impl Future) {
        self.behind.clear();
        self.ready.clear();
        self.until(|lanes| lanes.sending.is_empty(), patience).await;
        self.sending.clear();
        let ended: HashSet<i64> = self.ended.iter().map(|(queued, _)| queued.position).collect();
        self.known.retain(|position, _| ended.contains(position));
    }

    fn advance(&mut self, context: &mut Context<'_>) {
        loop {
            while self.sending.len() < self.concurrency
                && let Some((_, queued)) = self.ready.pop_first()
            {
                self.sending.push((self.send)(queued));
            }
            let Poll::Ready(Some((queued, fate))) = self.sending.poll_next_unpin(context) else {
                return;
            };
            if !queued.is_blocked {
                self.move_up(queued.key_hash, &fate);
            }
            self.ended.push((queued, fate));
        }
    }

    fn move_up(&mut self, key_hash: i64, fate: &Fate) {
        if !matches!(fate, Fate::Confirmed) {
            self.stopped.insert(key_hash);
            for queued in self.behind.remove(&key_hash).into_iter().flatten() {
                self.known.remove(&queued.position);
            }
        } else if let Some(next) = self.behind.get_mut(&key_hash).and_then(VecDeque::pop_front) {
            self.ready.insert(next.position, next);
        } else {
            self.behind.remove(&key_hash);
        }
    }
}
