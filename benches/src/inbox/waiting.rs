//! Measures the ways in which a job waits: a delay, a snooze and a shared rate, each against a job loop that has it too.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use idem::error::Marked;
use idem::{Event, idempotent};
use idem_consume::service::{Json, MessageId};
use idem_consume::{Inbox, Service};
use sqlx::{PgConnection, PgPool, Postgres};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::database::{Scratch, Setup};
use crate::draining::work::{self, Audit, Payment, Work, execute};
use crate::draining::{CONNECTIONS, Line, RESERVE, clock, compare, connect, handlers, serve_with};

/// A delay or a snooze. It is over long before the backlog has drained.
const WAIT: Duration = Duration::from_millis(10);
/// Calls a second. No contender reaches this rate, so the row shows what it costs to ask for a turn.
const RATE: u32 = 100_000;

const TABLES: &str = "CREATE TABLE timed_jobs (id bigserial PRIMARY KEY, number integer, account integer, \
      run_at timestamptz NOT NULL DEFAULT now()); \
    CREATE INDEX ON timed_jobs (run_at); \
    CREATE TABLE rate AS SELECT now() AS next_start";
const FILL: &str = "INSERT INTO timed_jobs (number, account) SELECT unnest($1), unnest($2)";
const TAKE: &str = "DELETE FROM timed_jobs WHERE id = (SELECT id FROM timed_jobs WHERE run_at <= now() \
    ORDER BY run_at FOR UPDATE SKIP LOCKED LIMIT 1) RETURNING number, account";
const SNOOZE: &str = "INSERT INTO timed_jobs (number, account, run_at) VALUES ($1, $2, now() + $3)";
const ADMIT: &str = "UPDATE rate SET next_start = greatest(next_start, now()) + $1";

/// The numbers of the jobs that have snoozed in this turn.
static SNOOZED: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());

#[derive(Clone, Copy, PartialEq)]
enum Reason {
    Delay,
    Snooze,
    SharedRate,
}

/// Each job snoozes once.
fn has_to_snooze(payment: Payment) -> bool {
    clock::begin(0);
    let mut snoozed = SNOOZED.lock().unwrap_or_else(PoisonError::into_inner);
    snoozed.insert(payment.number)
}

#[idempotent(key = "id", consumer = "credit-later", attempts = 5, retain = "forever")]
async fn credit_later(tx: &mut PgConnection, MessageId(id): MessageId, Json(payment): Json<Payment>) -> Result<()> {
    if has_to_snooze(payment) {
        return Err(Marked::snooze("the payment has not settled", WAIT).into());
    }
    Ok(work::credit(tx, payment).await?)
}

pub(super) async fn run(scratch: &Scratch, admin: &PgPool, payments: &[Payment]) -> Result<()> {
    execute(admin, TABLES).await?;
    let own_pool = connect(scratch, Setup::of(CONNECTIONS)).await?;
    let pool = connect(scratch, Setup::of(CONNECTIONS + RESERVE)).await?;
    let messages = u32::try_from(payments.len())?;
    let lines = ["hand", "plain"].map(|name| Line {
        name: name.to_owned(),
        messages,
        rivals: Vec::new(),
    });

    for (title, reason) in [
        ("inbox: delayed jobs that are due", Reason::Delay),
        ("inbox: each job snoozes once", Reason::Snooze),
        ("inbox: under a shared rate", Reason::SharedRate),
    ] {
        compare(title, &[], &lines, async |_, index| {
            let audit = Audit::begin(admin).await?;
            SNOOZED.lock().unwrap_or_else(PoisonError::into_inner).clear();
            clock::reset(messages);
            let seconds = match index {
                0 => job_loop(admin, &own_pool, reason, payments).await?,
                _ => service(admin, &pool, reason, payments).await?,
            };
            audit.check(Work::Update, payments).await?;
            Ok(seconds)
        })
        .await?;
    }
    Ok(())
}

async fn service(admin: &PgPool, pool: &PgPool, reason: Reason, payments: &[Payment]) -> Result<f64> {
    execute(admin, "TRUNCATE idem_inbox").await?;
    // On a shared queue, a service would take the last turn's for another version, and hand messages over to it.
    let inbox = Inbox::new(pool, format!("{:016x}", fastrand::u64(..)));
    let jobs = payments.iter().map(|payment| {
        let job = Event::new("credit", payment);
        let job = if reason == Reason::Delay { job.delay(WAIT) } else { job };
        (format!("{:032x}", payment.number), job)
    });
    let mut tx = idem::begin(pool).await?;
    inbox.send_all(&mut tx, jobs.collect::<Vec<_>>()).await?;
    tx.commit().await?;
    execute(admin, "VACUUM ANALYZE idem_inbox").await?;

    let router = match reason {
        Reason::Snooze => inbox.consumer().on("#", credit_later),
        Reason::Delay | Reason::SharedRate => inbox.consumer().on("#", handlers::credit),
    };
    let settings = |service: Service<Postgres>| match reason {
        Reason::SharedRate => service
            .relay_elsewhere()
            .shared_rate_of(handlers::credit, RATE, Duration::from_secs(1)),
        Reason::Delay | Reason::Snooze => service.relay_elsewhere(),
    };
    let committed = clock::until_committed(admin, u32::try_from(payments.len())?);
    serve_with(pool, router, settings, committed).await
}

async fn job_loop(admin: &PgPool, pool: &PgPool, reason: Reason, payments: &[Payment]) -> Result<f64> {
    execute(admin, "TRUNCATE timed_jobs").await?;
    let numbers: Vec<i32> = payments.iter().map(|payment| payment.number).collect();
    let accounts: Vec<i32> = payments.iter().map(|payment| payment.account).collect();
    sqlx::query(FILL).bind(numbers).bind(accounts).execute(admin).await?;
    execute(admin, "VACUUM ANALYZE timed_jobs").await?;

    let tasks: JoinSet<_> = (0..CONNECTIONS).map(|_| by_hand(pool.clone(), reason)).collect();
    tasks.join_all().await.into_iter().collect::<sqlx::Result<()>>()?;
    Ok(clock::start()?.elapsed().as_secs_f64())
}

/// Runs jobs until the table is empty. The job's row is its own claim.
async fn by_hand(pool: PgPool, reason: Reason) -> sqlx::Result<()> {
    loop {
        if reason == Reason::SharedRate {
            let spacing = Duration::from_secs(1) / RATE;
            sqlx::query(ADMIT).bind(spacing).execute(&pool).await?;
        }

        let mut tx = pool.begin().await?;
        let Some((number, account)) = sqlx::query_as(TAKE).fetch_optional(&mut *tx).await? else {
            let any_left = sqlx::query("SELECT FROM timed_jobs LIMIT 1").fetch_optional(&mut *tx);
            if any_left.await?.is_none() {
                return Ok(());
            }
            sleep(WAIT).await;
            continue;
        };
        let payment = Payment { number, account };
        if reason == Reason::Snooze && has_to_snooze(payment) {
            let snooze = sqlx::query(SNOOZE).bind(number).bind(account).bind(WAIT);
            snooze.execute(&mut *tx).await?;
        } else {
            work::credit(&mut tx, payment).await?;
        }
        tx.commit().await?;
    }
}
