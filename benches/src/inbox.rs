//! Measures a service on the inbox against the usual job loop with `SKIP LOCKED`. SQL fills both queues.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use idem::{Event, idempotent};
use idem_consume::service::{Json, MessageId};
use idem_consume::{Inbox, Service};
use sqlx::{AssertSqlSafe, PgConnection, PgPool};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::database::{Pool, Scratch, Setup};
use crate::report::spread;
use crate::settings::setting;

const CONNECTIONS: u32 = 8;
/// So many that the messages of a group rarely share a row.
const ACCOUNTS: u32 = 100_000;

static BODIES: AtomicU32 = AtomicU32::new(0);
static BEGUN: Notify = Notify::const_new();

async fn credit(conn: &mut PgConnection, account: i32) -> sqlx::Result<()> {
    BODIES.fetch_add(1, Relaxed);
    BEGUN.notify_waiters();
    let update = sqlx::query("UPDATE accounts SET credits = credits + 1 WHERE id = $1");
    update.bind(account).execute(conn).await.map(drop)
}

#[idempotent(key = "id", consumer = "inbox", attempts = 5, retain = "forever")]
async fn alone(tx: &mut PgConnection, MessageId(id): MessageId, Json(account): Json<i32>) -> sqlx::Result<()> {
    credit(tx, account).await
}

#[idempotent(key = "id", consumer = "inbox-groups", attempts = 5, retain = "forever", coalesce)]
async fn grouped(tx: &mut PgConnection, MessageId(id): MessageId, Json(account): Json<i32>) -> sqlx::Result<()> {
    credit(tx, account).await
}

/// The job's row is its own claim.
async fn by_hand(pool: PgPool) -> sqlx::Result<()> {
    const TAKE: &str = "DELETE FROM jobs WHERE id = (SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED LIMIT 1) RETURNING account";
    loop {
        let mut tx = pool.begin().await?;
        let Some(account) = sqlx::query_scalar(TAKE).fetch_optional(&mut *tx).await? else {
            return Ok(());
        };
        credit(&mut tx, account).await?;
        tx.commit().await?;
    }
}

/// A name, whether the handler coalesces, the backlog as a multiple of the messages that are timed, and an expression for
/// each message's lane.
const LOADS: [(&str, bool, u32, &str); 4] = [
    ("the inbox", false, 2, "NULL"),
    ("with `coalesce`", true, 2, "NULL"),
    ("with `coalesce`, and ten times the backlog", true, 20, "NULL"),
    ("in order, with 1,000 keys", false, 2, "n % 1000"),
];

pub(crate) async fn run(scratch: &Scratch) -> Result<()> {
    let Pool::Postgres(admin) = &scratch.pool else {
        return Ok(());
    };
    let (Pool::Postgres(by_hand_pool), Pool::Postgres(pool)) = (
        scratch.connect(Setup::of(CONNECTIONS))?,
        scratch.connect(Setup::of(CONNECTIONS + 2))?,
    ) else {
        return Ok(());
    };
    let inbox = Inbox::new(&pool, "bench");
    inbox.migrate().await?;
    execute(
        admin,
        "CREATE TABLE jobs (id bigserial PRIMARY KEY, account integer NOT NULL)",
    )
    .await?;
    let accounts = format!("INSERT INTO accounts SELECT generate_series(0, {ACCOUNTS}), 0 ON CONFLICT DO NOTHING");
    execute(admin, &accounts).await?;
    let messages = setting("IDEM_BENCH_MESSAGES", 5000)?;
    let mut rates: [Vec<f64>; LOADS.len() + 1] = Default::default();
    for _ in 0..setting("IDEM_BENCH_ROUNDS", 7)? {
        let mut turns: Vec<usize> = (0..rates.len()).collect();
        fastrand::shuffle(&mut turns);
        for turn in turns {
            let rate = match LOADS.get(turn) {
                Some(&(_, coalesces, backlog, lane)) => {
                    fill(admin, messages * backlog, lane).await?;
                    serve(&pool, &inbox, coalesces, rate(messages)).await?
                }
                None => job_loop(admin, &by_hand_pool, messages).await?,
            };
            rates[turn].push(rate);
        }
    }
    let base = &rates[LOADS.len()];
    println!(
        "\n## inbox-postgres\n\n| load | ratio to the job loop, at {:.0}/s |\n|---|---|",
        spread(base.iter().copied())[1]
    );
    for ((name, ..), rates) in LOADS.iter().zip(&rates) {
        let [low, median, high] = spread(rates.iter().zip(base).map(|(rate, base)| rate / base));
        println!("| {name} | {median:.2} ({low:.2} to {high:.2}) |");
    }
    execute(admin, "TRUNCATE idem_inbox").await?;
    let [_, median, longest] = serve(&pool, &inbox, false, Box::pin(latencies(&pool, &inbox))).await??;
    println!("\nFrom commit to handler in an idle process: {median:.1} ms, at most {longest:.1} ms");
    let counts = "SELECT (SELECT sum(credits)::bigint FROM accounts) - (SELECT count(*) FROM processed_messages)";
    let by_jobs: i64 = sqlx::query_scalar(counts).fetch_one(admin).await?;
    ensure!(
        by_jobs == i64::from(2 * messages) * i64::try_from(base.len())?,
        "the credits differ from the messages"
    );
    Ok(())
}

async fn execute(pool: &PgPool, sql: &str) -> sqlx::Result<()> {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.map(drop)
}

async fn fill(pool: &PgPool, messages: u32, lane: &str) -> sqlx::Result<()> {
    let insert = format!(
        "TRUNCATE idem_inbox; \
         INSERT INTO idem_inbox (version, queue, handler, message_id, topic, lane, is_fresh, is_redelivered, state, attempt, \
           due_at, sent_at, waits_from, size, headers, payload) \
         SELECT 1, 'bench', '', id, 'credit', lane, 1, 0, 'ready', 1, now, now, now, 100, \
           convert_to('10:message-id' || length(id) || ':' || id || coalesce('9:event-key4:' || to_char(lane, 'FM0000'), ''), 'UTF8'), \
           convert_to((n * 61803 % {ACCOUNTS})::text, 'UTF8') \
         FROM (SELECT n, ({lane})::bigint AS lane, (extract(epoch FROM now()) * 1000)::bigint AS now, \
           extract(epoch FROM now()) || '-' || to_char(n, 'FM0000000') AS id FROM generate_series(1::bigint, {messages}) AS n) AS series"
    );
    execute(pool, &insert).await?;
    execute(pool, "VACUUM ANALYZE idem_inbox").await
}

/// The bodies per second, from the first until this many have begun.
async fn rate(messages: u32) -> f64 {
    BEGUN.notified().await;
    let start = Instant::now();
    let first = BODIES.load(Relaxed);
    while BODIES.load(Relaxed) - first < messages {
        sleep(Duration::from_millis(2)).await;
    }
    f64::from(BODIES.load(Relaxed) - first) / start.elapsed().as_secs_f64()
}

async fn job_loop(admin: &PgPool, pool: &PgPool, messages: u32) -> Result<f64> {
    let jobs = format!(
        "SELECT n * 61803 % {ACCOUNTS} FROM generate_series(1::bigint, {}) AS n",
        2 * messages
    );
    execute(admin, &format!("TRUNCATE jobs; INSERT INTO jobs (account) {jobs}")).await?;
    execute(admin, "VACUUM ANALYZE jobs").await?;
    let tasks: JoinSet<_> = (0..CONNECTIONS).map(|_| by_hand(pool.clone())).collect();
    let rate = rate(messages).await;
    tasks.join_all().await.into_iter().collect::<sqlx::Result<()>>()?;
    Ok(rate)
}

/// Runs a service for as long as the measurement takes.
async fn serve<T>(
    pool: &PgPool,
    inbox: &Inbox<sqlx::Postgres>,
    coalesces: bool,
    measure: impl Future<Output = T>,
) -> Result<T> {
    let consumer = inbox.consumer();
    let routes = if coalesces {
        consumer.on("#", grouped)
    } else {
        consumer.on("#", alone)
    };
    let mut measured = None;
    let service = Service::new(pool, "bench").consume(routes).pruner(None);
    let stop = async { measured = Some(measure.await) };
    Box::pin(service.run_until(stop)).await?;
    measured.ok_or_else(|| anyhow::anyhow!("the service has ended early"))
}

/// The milliseconds from the start of a commit to the body, each after the service has become idle.
async fn latencies(pool: &PgPool, inbox: &Inbox<sqlx::Postgres>) -> Result<[f64; 3]> {
    let mut times = Vec::new();
    for number in 0..21 {
        sleep(Duration::from_millis(fastrand::u64(600..850))).await;
        let mut tx = pool.begin().await?;
        inbox
            .send(&mut tx, &format!("idle-{number}"), Event::new("credit", &1))
            .await?;
        let begun = BEGUN.notified();
        let start = Instant::now();
        tx.commit().await?;
        begun.await;
        times.push(start.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(spread(times.into_iter()))
}
