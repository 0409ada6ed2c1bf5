//! Lets all idle loops on a pool share one query a second.
//!
//! An idle loop stops running its own queries. Instead it asks a *question*: an SQL condition that is true if the loop
//! may have work. Each second, one statement evaluates the questions that are due. A loop goes back to its own queries if
//! its condition is true, but also if that statement fails or hangs. So errors are met, reported and retried where they
//! always are.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::select_all;
use parking_lot::Mutex;
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::pool::shared_by_pool;
use crate::backend::script::{Mode, Script};
use crate::error::Error;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::mailbox::Mailbox;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{sleep, spawn, timeout};
use crate::verdict::moment::Moment;

pub(crate) const TICK: Duration = Duration::from_secs(1);

/// A loop runs its own queries at least this often, for the changes that no question detects.
const LONGEST_REST: Duration = Duration::from_mins(15);

/// How late an answer may be, before the loop stops waiting for it.
const GRACE: Duration = Duration::from_secs(5);

/// After a poll has failed or was late, the loops poll by themselves for this long.
const FALLBACK: Duration = Duration::from_secs(10);

/// The most rows that [`count_differs`] reads.
pub(crate) const MOST_COUNTED: u64 = 1000;

/// A condition that an idle loop waits for.
#[derive(Clone)]
pub(crate) struct Question {
    /// The time between two evaluations, which is rounded down to whole ticks.
    pub(crate) every: Duration,
    pub(crate) condition: String,
    /// A statement that runs right before each evaluation, such as one that extends a lease. It must be safe to skip or
    /// repeat, and the condition has to detect that it had no effect.
    pub(crate) write: Option<String>,
}

impl Question {
    pub(crate) fn new(every: Duration, condition: String) -> Self {
        Self {
            every,
            condition,
            write: None,
        }
    }
}

/// Returns the condition that there are rows. `rows` is what follows FROM.
pub(crate) fn exists(rows: &str) -> String {
    format!("EXISTS (SELECT 1 FROM {rows})")
}

/// Returns the condition that the number of rows is no longer `count`. It misses changes beyond [`MOST_COUNTED`].
pub(crate) fn count_differs(rows: &str, count: u64) -> String {
    match count.min(MOST_COUNTED) {
        0 => exists(rows),
        count => format!("(SELECT count(*) FROM (SELECT 1 AS one FROM {rows} LIMIT {MOST_COUNTED}) AS c) <> {count}"),
    }
}

/// Waits until one of these conditions may be true.
pub(crate) async fn until<DB: Backend>(pool: &Pool<DB>, questions: &[Question]) {
    let repeat = |question| Box::pin(async move { while ask(pool, question).await.is_some() {} });
    if !questions.is_empty() {
        timeout(LONGEST_REST, select_all(questions.iter().map(repeat)))
            .await
            .ok();
    }
}

/// Waits until the question is due, and evaluates it. If its condition is false, returns when the query was sent.
/// Returns `None` if the condition is true, or if there is no answer.
pub(crate) async fn ask<DB: Backend>(pool: &Pool<DB>, question: &Question) -> Option<Moment> {
    let poller = shared_by_pool(pool, Mutex::<Poller>::default);
    let answered = async {
        let Some(mailbox) = enqueue(pool, &poller, question) else {
            sleep(question.every).await;
            return None;
        };
        let answer = timeout(question.every + GRACE, mailbox.receive()).await;
        if answer.is_err() {
            poller.lock().failed_at = Some(Instant::now());
        }
        answer.ok().flatten()
    };
    pool.close_event().do_until(answered).await.ok().flatten()
}

/// The questions that wait for their turn on one pool.
#[derive(Default)]
struct Poller {
    waiting: Vec<Waiter>,
    /// Alive for as long as a task polls, even if its runtime drops that task.
    task: Weak<()>,
    failed_at: Option<Instant>,
}

struct Waiter {
    question: Question,
    ticks_left: u64,
    /// Gets the time of the query if the condition is false, and is closed otherwise.
    mailbox: Weak<Mailbox<Moment>>,
}

/// Adds a question, and starts the task that polls unless it is running. Returns `None` shortly after a failure.
fn enqueue<DB: Backend>(
    pool: &Pool<DB>,
    poller: &Arc<Mutex<Poller>>,
    question: &Question,
) -> Option<Arc<Mailbox<Moment>>> {
    let mut state = poller.lock();
    if state.failed_at.is_some_and(|at| at.elapsed() < FALLBACK) {
        return None;
    }
    let mailbox = Arc::new(Mailbox::new());
    state.waiting.push(Waiter {
        question: question.clone(),
        ticks_left: question.every.as_secs(),
        mailbox: Arc::downgrade(&mailbox),
    });
    if state.task.strong_count() == 0 {
        let token = Arc::new(());
        state.task = Arc::downgrade(&token);
        drop(spawn(erased(run(pool.clone(), Arc::clone(poller), token))));
    }
    Some(mailbox)
}

/// Answers the due questions at each tick, until nobody waits any more.
async fn run<DB: Backend>(pool: Pool<DB>, poller: Arc<Mutex<Poller>>, _token: Arc<()>) {
    let mut took = Duration::ZERO;
    loop {
        sleep(TICK.saturating_sub(took).max(TICK / 2)).await;
        let Some(due) = tick(&poller) else { return };
        let sent_at = Moment::now();
        let results = evaluate(&pool, &due).await;
        took = sent_at.elapsed();
        if results.is_none() {
            poller.lock().failed_at = Some(Instant::now());
        }

        let mut results = results.into_iter().flatten();
        for waiter in due {
            let is_true = results.next().unwrap_or(true);
            match waiter.mailbox.upgrade() {
                Some(mailbox) if is_true => mailbox.close(),
                Some(mailbox) => mailbox.send(sent_at),
                None => None,
            };
        }
    }
}

/// Counts a tick, and takes the questions that are due. Returns `None`, which ends the task, if none is waiting.
fn tick(poller: &Mutex<Poller>) -> Option<Vec<Waiter>> {
    let mut state = poller.lock();
    state.waiting.retain(|waiter| waiter.mailbox.strong_count() > 0);
    if state.waiting.is_empty() {
        state.task = Weak::new();
        return None;
    }
    let is_due = |waiter: &mut Waiter| {
        waiter.ticks_left = waiter.ticks_left.saturating_sub(1);
        waiter.ticks_left == 0
    };
    Some(state.waiting.extract_if(.., is_due).collect())
}

/// Evaluates the conditions in one round trip. Returns `None` if that fails.
async fn evaluate<DB: Backend>(pool: &Pool<DB>, due: &[Waiter]) -> Option<Vec<bool>> {
    if due.is_empty() {
        return Some(Vec::new());
    }
    let mut writes = String::new();
    let mut conditions = BTreeSet::new();
    for Waiter { question, .. } in due {
        if let Some(write) = &question.write {
            let _ = write!(writes, "{write}; ");
        }
        conditions.insert(&question.condition);
    }
    let column = |condition| format!("({condition}){} AS q", DB::SYNTAX.as_number);
    let columns: Vec<String> = conditions.iter().map(column).collect();
    let mode = if writes.is_empty() {
        Mode::ReadingPoll
    } else {
        Mode::Poll
    };
    let statements = format!("{}{writes}SELECT {}", DB::SYNTAX.before_poll, columns.join(", "));
    let query = async {
        let mut guard = ConnectionGuard::acquire(pool).await?;
        autonomous::send(&mut guard, Script::new(mode, statements.into())).await
    };

    // SQLite gets no timeout: that would close the connection, and lose an in-memory database.
    let result: Result<_, Error> = if DB::SYNTAX.is_embedded {
        query.await
    } else {
        timeout(FALLBACK, query).await.ok()?
    };
    let row = result.ok()?.rows.pop()?;
    let answer = |waiter: &Waiter| {
        let column = conditions
            .iter()
            .position(|asked| **asked == waiter.question.condition)?;
        Some(row.number(column).ok()? != 0)
    };
    due.iter().map(answer).collect()
}
