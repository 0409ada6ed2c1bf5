//! Measures how long payments wait beside another handler's backlog, and beside calls that never return.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use idem::{Event, idempotent};
use idem_consume::Inbox;
use idem_consume::service::{Json, MessageId};
use sqlx::{PgConnection, PgPool, Postgres};
use tokio::time::{interval, sleep};

use super::backlog::{self, Shape};
use crate::database::{Scratch, Setup};
use crate::draining::{CONNECTIONS, RESERVE, connect, serve};
use crate::settings::setting;

const JOB: Duration = Duration::from_millis(100);
const PAYMENTS_PER_SECOND: u32 = 10;

static JOBS_HANG: AtomicBool = AtomicBool::new(false);
static JOBS_STARTED: AtomicU32 = AtomicU32::new(0);
static PAYMENTS: Mutex<Vec<Payment>> = Mutex::new(Vec::new());

struct Payment {
    committed: Instant,
    waited: Option<Duration>,
}

fn payments() -> MutexGuard<'static, Vec<Payment>> {
    PAYMENTS.lock().unwrap_or_else(PoisonError::into_inner)
}

#[idempotent(key = "id", consumer = "jobs", attempts = 5, retain = "forever")]
async fn job(_: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    JOBS_STARTED.fetch_add(1, Relaxed);
    sleep(JOB).await;
    while JOBS_HANG.load(Relaxed) {
        sleep(JOB).await;
    }
    Ok(())
}

#[idempotent(key = "id", consumer = "payments", attempts = 5, retain = "forever")]
async fn pay(_: &mut PgConnection, MessageId(id): MessageId, Json(number): Json<usize>) -> sqlx::Result<()> {
    if let Some(payment) = payments().get_mut(number) {
        payment.waited = Some(payment.committed.elapsed());
    }
    Ok(())
}

pub(super) async fn run(scratch: &Scratch, admin: &PgPool) -> Result<()> {
    let pool = connect(scratch, Setup::of(CONNECTIONS + RESERVE)).await?;
    println!("\n## inbox: ten payments a second beside another handler\n");
    println!("| Beside | Payments started | Median, ms | 99th percentile, ms | Jobs/s |\n|---|---|---|---|---|");
    for (title, jobs, hangs) in [
        ("100,000 jobs of 100 ms", 100_000, false),
        ("a million jobs of 100 ms", 1_000_000, false),
        ("eight calls that never return", 8, true),
    ] {
        JOBS_HANG.store(hangs, Relaxed);
        JOBS_STARTED.store(0, Relaxed);
        payments().clear();
        let inbox = Inbox::new(&pool, backlog::fill(admin, &vec![0; jobs], Shape::Plain).await?);
        let router = inbox.consumer().on("credit", job).on("paid", pay);
        let row = serve(&pool, router, Box::pin(measure(admin, &inbox))).await?;
        println!("| {title} | {row} |");
    }
    Ok(())
}

/// Sends the payments once the first job has started, and returns the figures as cells of a table.
async fn measure(admin: &PgPool, inbox: &Inbox<Postgres>) -> Result<String> {
    while JOBS_STARTED.load(Relaxed) == 0 {
        sleep(Duration::from_millis(1)).await;
    }
    let began = Instant::now();
    let sent = (setting("IDEM_BENCH_SECONDS", 20)? * PAYMENTS_PER_SECOND) as usize;
    let mut ticks = interval(Duration::from_secs(1) / PAYMENTS_PER_SECOND);
    for number in 0..sent {
        ticks.tick().await;
        let mut tx = admin.begin().await?;
        let id = format!("{}-{number}", inbox.name());
        inbox.send(&mut tx, &id, Event::new("paid", &number)).await?;
        payments().push(Payment {
            committed: Instant::now(),
            waited: None,
        });
        tx.commit().await?;
    }

    // Give the last payment a second. One that has not started by then counts with the time that it has waited.
    sleep(Duration::from_secs(1)).await;
    let jobs_per_second = f64::from(JOBS_STARTED.load(Relaxed)) / began.elapsed().as_secs_f64();
    let payments = payments();
    let started = payments.iter().filter(|payment| payment.waited.is_some()).count();
    let wait = |payment: &Payment| payment.waited.unwrap_or_else(|| payment.committed.elapsed());
    let mut waits: Vec<Duration> = payments.iter().map(wait).collect();
    waits.sort();
    let percentile = |percent: usize| waits.get(sent * percent / 100).map_or(0, Duration::as_millis);

    JOBS_HANG.store(false, Relaxed);
    Ok(format!(
        "{started} of {sent} | {} | {} | {jobs_per_second:.1}",
        percentile(50),
        percentile(99)
    ))
}
