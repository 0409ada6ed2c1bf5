//! A publisher that keeps what it is given, and answers by a rule.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::outbox::{Outgoing, PublishError, Publisher};
use tokio::sync::watch;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    Confirm,
    Refuse,
    Unavailable,
    Panic,
    /// The event is on its way until the rule changes.
    Delay,
    /// The event is stored, and its confirm never arrives.
    Swallow,
}

type Rule = Box<dyn Fn(&str) -> Answer + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Broker {
    stored: Arc<Mutex<Vec<Outgoing>>>,
    tried: Arc<Mutex<Vec<String>>>,
    rule: watch::Sender<Rule>,
    /// The bytes of the payloads in this connection's open calls: now, and at most.
    bytes: Arc<Mutex<(usize, usize)>>,
}

/// Counts a payload's bytes until its call ends or is dropped.
struct Open<'b>(&'b Broker, usize);

impl<'b> Open<'b> {
    fn new(broker: &'b Broker, bytes: usize) -> Self {
        let (now, peak) = &mut *broker.bytes.lock().unwrap();
        *now += bytes;
        *peak = (*peak).max(*now);
        Self(broker, bytes)
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.bytes.lock().unwrap().0 -= self.1;
    }
}

impl Broker {
    pub(crate) fn new() -> Self {
        Self {
            stored: Arc::default(),
            tried: Arc::default(),
            bytes: Arc::default(),
            rule: watch::Sender::new(Box::new(|_| Answer::Confirm)),
        }
    }

    /// Another connection to the same broker, with its own rule.
    pub(crate) fn connect(&self) -> Self {
        Self {
            stored: self.stored.clone(),
            ..Self::new()
        }
    }

    /// The rule gets the event's payload.
    pub(crate) fn answer(&self, rule: impl Fn(&str) -> Answer + Send + Sync + 'static) {
        self.rule.send_modify(|old| *old = Box::new(rule));
    }

    /// Confirms all other events.
    pub(crate) fn answer_to(&self, payload: &'static str, answer: Answer) {
        self.answer(move |found| if found == payload { answer } else { Answer::Confirm });
    }

    pub(crate) fn confirm_all(&self) {
        self.answer(|_| Answer::Confirm);
    }

    pub(crate) fn events(&self) -> Vec<Outgoing> {
        self.stored.lock().unwrap().clone()
    }

    pub(crate) fn peak_bytes(&self) -> usize {
        self.bytes.lock().unwrap().1
    }

    pub(crate) fn count(&self) -> usize {
        self.stored.lock().unwrap().len()
    }

    /// The payloads with this prefix, as they arrived.
    pub(crate) fn got(&self, prefix: &str) -> Vec<String> {
        let events = self.stored.lock().unwrap();
        events
            .iter()
            .map(text)
            .filter(|text| text.starts_with(prefix))
            .collect()
    }

    /// What a receiver that drops duplicates makes of them.
    pub(crate) fn firsts(&self, prefix: &str) -> Vec<String> {
        let events = self.events();
        let mut ids = HashSet::new();
        let firsts = events.iter().filter(|event| ids.insert(event.id()));
        firsts.map(text).filter(|text| text.starts_with(prefix)).collect()
    }

    /// The payloads with this prefix that were offered on this connection.
    pub(crate) fn tried(&self, prefix: &str) -> Vec<String> {
        let tried = self.tried.lock().unwrap();
        tried.iter().filter(|text| text.starts_with(prefix)).cloned().collect()
    }

    pub(crate) async fn receives(&self, payload: &str) {
        until(payload, async || !self.got(payload).is_empty()).await;
    }
}

impl Publisher for Broker {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        let payload = text(event);
        let _open = Open::new(self, event.payload().len());
        self.tried.lock().unwrap().push(payload.clone());
        let mut rule = self.rule.subscribe();
        let mut answer = Answer::Delay;
        // A real broker never answers at once.
        tokio::task::yield_now().await;
        let decided = rule.wait_for(|rule| {
            answer = rule(&payload);
            answer != Answer::Delay
        });
        decided.await.map(drop).unwrap();
        match answer {
            Answer::Refuse => return Err(PublishError::refused("no queue takes it")),
            Answer::Unavailable => return Err(PublishError::unavailable("connection refused")),
            Answer::Panic => panic!("a bug in the publisher"),
            _ => self.stored.lock().unwrap().push(event.clone()),
        }
        if answer == Answer::Swallow {
            std::future::pending::<()>().await;
        }
        Ok(())
    }
}

fn text(event: &Outgoing) -> String {
    String::from_utf8_lossy(event.payload()).into_owned()
}

/// An event whose payload is this text, and whose key is the text's first letter.
pub(crate) fn event(text: &str) -> idem::Event {
    idem::Event::bytes("noted", "text/plain", text).key(&text[..1])
}

pub(crate) async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_mins(2), waiting).await;
    waited.unwrap_or_else(|_| panic!("waited for {what}"));
}
