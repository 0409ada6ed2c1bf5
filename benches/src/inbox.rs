//! Measures a service on the inbox against the usual job loop with `SKIP LOCKED`, and against two peers.

mod backlog;
mod fairness;
mod graphile;
mod pg_boss;
mod waiting;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use idem::Event;
use idem_consume::service::Router;
use idem_consume::{Consumer, Inbox, Service};
use sqlx::{PgPool, Postgres};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::backlog::Shape;
use self::pg_boss::PgBoss;
use crate::database::{Pool, Scratch, Setup};
use crate::draining::work::{self, ACCOUNTS, Audit, Payment, Work, create_tables, execute};
use crate::draining::{
    CONNECTIONS, Line, RESERVE, Routes, Settings, clock, compare, connect, handlers, is_chosen, keeping, scaled, serve,
    serve_with,
};
use crate::report::spread;

/// The word that selects and names each contender, the length of its backlog, and how it works. The backlogs are many
/// times longer than what a contender fetches before its first body.
const CONTENDERS: &[(&str, u32, Way)] = &[
    ("hand", 4000, Way::ByHand),
    (
        "plain",
        4000,
        Way::Service(Shape::Plain, |consumer| consumer.on("#", handlers::credit)),
    ),
    (
        "keeping",
        4000,
        Way::Keeping(|consumer| consumer.on("#", handlers::credit)),
    ),
    (
        "beside-idle",
        4000,
        Way::Service(Shape::Plain, |consumer| {
            consumer.on("credit", handlers::credit).on("never", handlers::record)
        }),
    ),
    (
        "ordered",
        4000,
        Way::Service(Shape::Keys(1000), |consumer| consumer.on("#", handlers::credit)),
    ),
    (
        "one-key",
        200,
        Way::Service(Shape::Keys(1), |consumer| consumer.on("#", handlers::credit)),
    ),
    ("types", 4000, Way::Service(Shape::Types(TYPES), each_type)),
    (
        "large",
        4000,
        Way::Service(Shape::Padded(10_000), |consumer| consumer.on("#", handlers::credit)),
    ),
    (
        "coalesce",
        20_000,
        Way::Service(Shape::Plain, |consumer| consumer.on("#", handlers::credit_in_groups)),
    ),
    (
        "each",
        20_000,
        Way::Service(Shape::Plain, |consumer| consumer.on("#", handlers::credit_each)),
    ),
    (GRAPHILE, 4000, Way::Graphile),
    (PG_BOSS, 20_000, Way::PgBoss),
];

const TYPES: i64 = 20;
const GRAPHILE: &str = "graphile_worker";
const PG_BOSS: &str = "pg-boss";
/// The word that selects the time from a commit to the handler.
const LATENCY: &str = "latency";
/// The word that selects that time beside another handler's backlog.
const FAIRNESS: &str = "fairness";
/// The word that selects delays, snoozes and a shared rate.
const WAITING: &str = "waiting";

#[derive(Clone, Copy)]
enum Way {
    ByHand,
    Service(Shape, Routes),
    /// A service that keeps its finished messages.
    Keeping(Routes),
    Graphile,
    PgBoss,
}

fn each_type(consumer: Consumer) -> Router<Postgres, ()> {
    let first = consumer.on("credit.0", handlers::credit);
    (1..TYPES).fold(first, |router, number| {
        router.on(&format!("credit.{number}"), handlers::credit)
    })
}

pub(crate) fn words() -> impl Iterator<Item = &'static str> {
    CONTENDERS
        .iter()
        .map(|(word, ..)| *word)
        .chain([WAITING, LATENCY, FAIRNESS])
}

pub(crate) async fn run(scratch: &Scratch, chosen: &[String]) -> Result<()> {
    let Pool::Postgres(admin) = &scratch.pool else {
        return Ok(());
    };
    create_tables(admin).await?;
    Inbox::new(admin, "bench").migrate().await?;
    execute(
        admin,
        "CREATE TABLE jobs (id bigserial PRIMARY KEY, account integer NOT NULL)",
    )
    .await?;
    if CONTENDERS.iter().any(|(word, ..)| is_chosen(word, words(), chosen)) {
        for delay in [Duration::ZERO, Duration::from_millis(1)] {
            Box::pin(rates(scratch, admin, chosen, delay)).await?;
        }
    }
    if is_chosen(WAITING, words(), chosen) {
        Box::pin(waiting::run(scratch, admin, &payments(scaled(4000)?))).await?;
    }
    if is_chosen(LATENCY, words(), chosen) {
        let pool = connect(scratch, Setup::of(CONNECTIONS + RESERVE)).await?;
        execute(admin, "TRUNCATE idem_inbox").await?;
        let inbox = Inbox::new(&pool, "idle");
        let router = inbox.consumer().on("#", handlers::credit);
        let [_, median, longest] = serve(&pool, router, Box::pin(latencies(&pool, &inbox))).await?;
        println!("\nFrom commit to handler in an idle process: {median:.1} ms, at most {longest:.1} ms");
    }
    if is_chosen(FAIRNESS, words(), chosen) {
        Box::pin(fairness::run(scratch, admin)).await?;
    }
    Ok(())
}

/// Compares the contenders over a link that adds `delay` to each round trip. pg-boss only takes part without one.
async fn rates(scratch: &Scratch, admin: &PgPool, chosen: &[String], delay: Duration) -> Result<()> {
    let mut peer = None;
    if delay.is_zero() && is_chosen(PG_BOSS, words(), chosen) {
        peer = PgBoss::start(admin).await?;
    }
    let mut lines = Vec::new();
    let mut entrants = Vec::new();
    for &(word, messages, way) in CONTENDERS {
        let connections = match way {
            Way::ByHand => CONNECTIONS,
            Way::Graphile => CONNECTIONS + RESERVE,
            Way::Service(..) | Way::Keeping(_) if is_chosen(word, words(), chosen) => CONNECTIONS + RESERVE,
            // The peer has a pool of its own.
            Way::PgBoss if peer.is_some() => 1,
            _ => continue,
        };
        let setup = Setup {
            delay,
            ..Setup::of(connections)
        };
        entrants.push((way, connect(scratch, setup).await?));
        lines.push(Line {
            name: word.to_owned(),
            messages: scaled(messages)?,
            rivals: Vec::new(),
        });
    }
    let peers = [GRAPHILE, PG_BOSS];
    let rivals = peers.map(|peer| lines.iter().position(|line| line.name == peer));
    for line in &mut lines {
        line.rivals = rivals.to_vec();
    }
    let title = format!(
        "inbox: one UPDATE, with {} ms more for each round trip",
        delay.as_millis()
    );
    compare(&title, &peers, &lines, async |_, index| {
        let (way, pool) = &entrants[index];
        let messages = lines[index].messages;
        let payments = payments(messages);
        let accounts: Vec<i32> = payments.iter().map(|payment| payment.account).collect();
        let audit = Audit::begin(admin).await?;
        clock::reset(messages);
        let seconds = match *way {
            Way::ByHand => job_loop(admin, pool, &accounts).await?,
            Way::Service(shape, routes) => {
                service(admin, pool, routes, Service::relay_elsewhere, &accounts, shape).await?
            }
            Way::Keeping(routes) => service(admin, pool, routes, keeping, &accounts, Shape::Plain).await?,
            Way::Graphile => graphile::drain(admin, pool, &payments).await?,
            Way::PgBoss => peer.as_mut().context("pg-boss is not running")?.drain(&accounts)?,
        };
        audit.check(Work::Update, &payments).await?;
        Ok(seconds)
    })
    .await?;
    for (_, pool) in entrants {
        pool.close().await;
    }
    Ok(())
}

/// Payments that are scattered over all accounts. An account recurs only after all others, so batches do not deadlock.
fn payments(messages: u32) -> Vec<Payment> {
    let accounts = std::iter::successors(Some(0), |account| Some((account + 61_803) % ACCOUNTS));
    let payments = (0..).zip(accounts).map(|(number, account)| Payment { number, account });
    payments.take(messages as usize).collect()
}

/// Times a service on a new queue.
async fn service(
    admin: &PgPool,
    pool: &PgPool,
    routes: Routes,
    settings: Settings,
    accounts: &[i32],
    shape: Shape,
) -> Result<f64> {
    let queue = backlog::fill(admin, accounts, shape).await?;
    let committed = clock::until_committed(admin, u32::try_from(accounts.len())?);
    serve_with(pool, routes(Inbox::new(pool, queue).consumer()), settings, committed).await
}

async fn job_loop(admin: &PgPool, pool: &PgPool, accounts: &[i32]) -> Result<f64> {
    execute(admin, "TRUNCATE jobs").await?;
    let fill = sqlx::query("INSERT INTO jobs (account) SELECT unnest($1)");
    fill.bind(accounts).execute(admin).await?;
    execute(admin, "VACUUM ANALYZE jobs").await?;
    let tasks: JoinSet<_> = (0..CONNECTIONS).map(|_| by_hand(pool.clone())).collect();
    tasks.join_all().await.into_iter().collect::<sqlx::Result<()>>()?;
    Ok(clock::start()?.elapsed().as_secs_f64())
}

/// The job's row is its own claim.
async fn by_hand(pool: PgPool) -> sqlx::Result<()> {
    const TAKE: &str = "DELETE FROM jobs WHERE id = (SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED LIMIT 1) RETURNING account";
    loop {
        let mut tx = pool.begin().await?;
        let Some(account) = sqlx::query_scalar(TAKE).fetch_optional(&mut *tx).await? else {
            return Ok(());
        };
        work::credit(&mut tx, Payment { number: 0, account }).await?;
        tx.commit().await?;
    }
}

/// The milliseconds from the start of a commit to the body, each after the service has become idle.
async fn latencies(pool: &PgPool, inbox: &Inbox<Postgres>) -> Result<[f64; 3]> {
    let mut times = Vec::new();
    for payment in payments(21) {
        sleep(Duration::from_millis(fastrand::u64(600..850))).await;
        let mut tx = pool.begin().await?;
        let id = format!("idle-{}", payment.number);
        inbox.send(&mut tx, &id, Event::new("credit", &payment)).await?;
        clock::reset(1);
        let start = Instant::now();
        tx.commit().await?;
        clock::all_begun().await;
        times.push(clock::start()?.duration_since(start).as_secs_f64() * 1000.0);
    }
    Ok(spread(times.into_iter()))
}
