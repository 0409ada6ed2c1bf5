//! Attempts, dead letters in each state, and the claims of their messages.

use idem::error::Marked;
use idem::failures::{Filter, On};
use idem::{DeadLetters, Outcome, Received, Tx, idempotent};
use sqlx::Pool;

use crate::program::Db;

/// How a handler's body ends.
#[derive(Clone, Copy)]
pub(crate) enum Body {
    Succeeds,
    Fails,
    FailsForNow,
}

impl Body {
    fn end(self) -> anyhow::Result<()> {
        match self {
            Self::Succeeds => Ok(()),
            Self::Fails => anyhow::bail!("no account 404"),
            Self::FailsForNow => Err(Marked::transient("the bank is busy").into()),
        }
    }
}

#[idempotent(key = "id", consumer = "letters", fingerprint = "id", attempts = 3)]
async fn plain<DB: Db>(_: &mut Tx<'_, DB>, id: &str, body: Body) -> anyhow::Result<()> {
    body.end()
}

#[idempotent(key = "id", consumer = "letters.actions", business_key = "(id, 1)", attempts = 3)]
async fn action<DB: Db>(_: &mut Tx<'_, DB>, id: &str, body: Body) -> anyhow::Result<()> {
    body.end()
}

#[idempotent(
    key = "order",
    consumer = "letters.versions",
    version = "number",
    gapless,
    attempts = 3
)]
async fn version<DB: Db>(_: &mut Tx<'_, DB>, order: &str, number: i64, body: Body) -> anyhow::Result<()> {
    body.end()
}

/// Passes a message to its handler. The payload is a version, `action`, or a key.
pub(crate) async fn handle<DB: Db>(source: On<&Pool<DB>>, payload: &[u8], body: Body) -> anyhow::Result<Outcome<()>> {
    let id = str::from_utf8(payload)?;
    match id.parse() {
        Ok(number) => version(source, "order-1", number, body).await,
        Err(_) if id == "action" => action(source, id, body).await,
        Err(_) => plain(source, id, body).await,
    }
}

/// The headers of every message.
pub(crate) const HEADERS: [(&str, &[u8]); 2] = [("tenant", b"acme"), ("binary", &[0, 255, b'\n'])];

pub(crate) async fn deliver<DB: Db>(pool: &Pool<DB>, payload: &str, body: Body) -> anyhow::Result<Outcome<()>> {
    let mut received = Received::new(payload).correlation("request-1");
    for (name, value) in HEADERS {
        received = received.header(name, value);
    }
    handle(received.on(pool), payload.as_bytes(), body).await
}

/// The payloads of the messages that are given up, in the order of their letters.
pub(crate) const GIVEN_UP: [&str; 8] = [
    "dead",
    "marked",
    "corrected",
    "archived",
    "action",
    "2",
    "3",
    "discarded",
];

pub(crate) async fn write<DB: Db>(pool: &Pool<DB>) {
    assert!(deliver(pool, "1", Body::Succeeds).await.unwrap().is_processed());
    for payload in GIVEN_UP {
        deliver(pool, payload, Body::Fails).await.unwrap_err();
    }
    for _ in 0..2 {
        deliver(pool, "failing", Body::FailsForNow).await.unwrap_err();
    }
    let (letters, of) = (DeadLetters::new(pool), |key| Filter::all().key(key));
    let unreadable = Received::new("no key");
    let put = letters.put_without_key("letters", &unreadable, "not JSON");
    let _ = put.await.unwrap();
    assert_eq!(letters.replay_at(&of("marked"), 1000).await.unwrap(), 1);
    let corrected = letters.list(&of("corrected"), 1).await.unwrap()[0].id;
    assert!(letters.replay_corrected(corrected, b"corrected").await.unwrap());
    assert_eq!(letters.archive(&of("archived")).await.unwrap().letters, 1);
    assert_eq!(letters.discard(&of("discarded")).await.unwrap().letters, 1);
}
