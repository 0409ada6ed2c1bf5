//! What the generated handlers use: parameters that report their drops, and the loop that runs each shape.
#![allow(dead_code, unused_macros, reason = "each program uses a part of this file")]

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};

use idem::effects::{EffectKey, Provider};
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous};
use sqlx::{Connection, SqliteConnection, SqlitePool};

pub type Answer = sqlx::Result<u32>;

/// What has happened in the current shape, and whether that was after COMMIT.
static EVENTS: Mutex<Vec<(String, bool)>> = Mutex::new(Vec::new());

static HAS_PLAIN_BODY_ENDED: AtomicBool = AtomicBool::new(false);

/// A second connection, which sees a claim once it is committed.
static OBSERVER: OnceLock<Mutex<SqliteConnection>> = OnceLock::new();

/// The first variable of a plain function. It is dropped after the body's variables and before the parameters, which is
/// where a hand-written function commits.
pub struct Commit;

impl Drop for Commit {
    fn drop(&mut self) {
        HAS_PLAIN_BODY_ENDED.store(true, Ordering::SeqCst);
    }
}

fn note(event: String) {
    let mut observer = OBSERVER.get().unwrap().lock().unwrap();
    let claim = sqlx::query("SELECT 1 FROM processed_messages").fetch_all(&mut *observer);
    let has_claim = !futures_executor::block_on(claim).unwrap().is_empty();
    let is_committed = has_claim || HAS_PLAIN_BODY_ENDED.load(Ordering::SeqCst);
    EVENTS.lock().unwrap().push((event, is_committed));
}

/// Stands for the guard of a lock.
#[derive(Debug)]
pub struct Guard(pub &'static str);

impl Drop for Guard {
    fn drop(&mut self) {
        note(self.0.to_owned());
    }
}

/// Reports only the order of its drop. Before the edition 2024, a temporary of the last expression outlives [`Commit`].
pub struct Temporary(pub u32);

impl Drop for Temporary {
    fn drop(&mut self) {
        EVENTS.lock().unwrap().push(("temporary".to_owned(), false));
    }
}

/// Has the method of a `Cell`, but is `Sync`.
#[derive(Debug, Default)]
pub struct Counter(u32);

impl Counter {
    pub fn get(&self) -> u32 {
        self.0
    }
}

pub trait Message {
    fn number(&self) -> u32;
}

macro_rules! message {
    ($name:ident, $visits:ty) => {
        #[derive(Debug)]
        pub struct $name {
            pub id: u32,
            pub account: String,
            pub note: Option<String>,
            pub seq: Option<u32>,
            pub done: bool,
            pub visits: $visits,
            pub pool: SqlitePool,
            pub lock: Guard,
        }

        impl $name {
            pub fn new(pool: &SqlitePool) -> Self {
                Self {
                    id: 7,
                    account: "account".to_owned(),
                    note: Some("note".to_owned()),
                    seq: Some(1),
                    done: false,
                    visits: Default::default(),
                    pool: pool.clone(),
                    lock: Guard(stringify!($name)),
                }
            }

            pub fn into_id(self) -> u32 {
                self.id
            }

            pub fn db(&self) -> &SqlitePool {
                &self.pool
            }
        }

        impl Message for $name {
            fn number(&self) -> u32 {
                self.id
            }
        }
    };
}

message!(Order, Counter);
// Is `Send`, but not `Sync`.
message!(Request, Cell<u32>);
// Has a destructor, which reads a `Copy` field.
message!(Ticket, Counter);

impl Drop for Ticket {
    fn drop(&mut self) {
        note(format!("done={}", self.done));
    }
}

macro_rules! leave_with {
    ($value:expr) => {
        if is_true() {
            return $value;
        }
    };
}

macro_rules! show {
    ($value:expr) => {
        look(&$value)
    };
}

macro_rules! rebind {
    ($name:ident) => {
        let $name = 0..1;
    };
}

macro_rules! in_closure {
    ($body:expr) => {
        (|| $body)()
    };
}

pub fn is_true() -> bool {
    true
}

pub fn look<T: ?Sized>(_: &T) {}

pub fn consume<T>(_: T) {}

pub fn failure() -> Answer {
    Err(sqlx::Error::RowNotFound)
}

pub fn work(conn: &mut SqliteConnection) -> Pin<Box<dyn Future<Output = sqlx::Result<()>> + Send + '_>> {
    Box::pin(conn.ping())
}

pub const PROVIDER: Provider = Provider::once();

pub async fn charge(_: &EffectKey, amount: u32) -> std::io::Result<Cell<u32>> {
    Ok(Cell::new(amount))
}

/// A shape's call. It has to be `Send`, as for `tokio::spawn`, and returns its result as text.
pub type Call = Pin<Box<dyn Future<Output = String> + Send>>;

/// Runs each shape, and prints a line with its number, its result and its drops.
#[tokio::main(flavor = "current_thread")]
pub async fn run(shapes: &[(u32, fn(SqlitePool) -> Call)]) {
    let options = SqliteConnectOptions::new()
        .filename("shapes.db")
        .create_if_missing(true)
        .journal_mode(SqliteJournalMode::Wal)
        .synchronous(SqliteSynchronous::Off);
    let pool = SqlitePool::connect_with(options.clone()).await.unwrap();
    idem::migrate(&pool).await.unwrap();
    idem::effects::set_namespace("shapes");
    let observer = SqliteConnection::connect_with(&options).await.unwrap();
    OBSERVER.set(Mutex::new(observer)).unwrap();

    for (number, shape) in shapes {
        let forget = sqlx::query("DELETE FROM processed_messages");
        forget.execute(&pool).await.unwrap();
        HAS_PLAIN_BODY_ENDED.store(false, Ordering::SeqCst);

        let result = tokio::spawn(shape(pool.clone())).await;
        let result = result.unwrap_or_else(|_| "panic".to_owned());
        println!("{number} {result}; {}", drops(&result));
    }
}

/// Lists the drops before COMMIT in their order, and the others by name.
fn drops(result: &str) -> String {
    let has_committed = result.starts_with("Ok");
    let mut early = Vec::new();
    let mut late = Vec::new();
    for (event, is_after_commit) in EVENTS.lock().unwrap().drain(..) {
        if has_committed && !is_after_commit {
            early.push(event);
        } else {
            late.push(event);
        }
    }
    // After a failure, the order does not matter. sqlx also rolls a plain function back only after it has returned.
    early.push(if has_committed { "COMMIT" } else { "ROLLBACK" }.to_owned());
    late.sort();
    [early, late].concat().join(" ")
}
