//! Measures what a message costs the database at ordinary rates, between an idle service and a backlog.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use axum::body::Body;
use axum::http::Request;
use idem::{Backend, Event, idempotent};
use idem_consume::Inbox;
use idem_consume::inbox::{Acceptance, Verified, Webhook};
use idem_consume::service::{MessageId, Router};
use sqlx::{MySqlConnection, PgConnection};
use tokio::time::{interval, sleep, timeout};
use tower::ServiceExt as _;

use crate::cpu::Threads;
use crate::database::{Pool, Scratch, Setup, on};
use crate::draining::{CONNECTIONS, RESERVE, serve};
use crate::report::spread;
use crate::settings::setting;

/// Messages a second. The lowest rate comes last, so that its few messages are not charged for the work of a start.
const RATES: [u32; 3] = [40, 5, 1];
/// The messages that open the connections and fill their caches before a turn.
const WARM_UP: u32 = 100;

const CREDIT: &str = "UPDATE accounts SET credits = credits + 1 WHERE id = 1";
const PEER_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/peer_graphile_worker.mjs");
const PEER_PREFIX: &str = "target/graphile-worker";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Contender {
    Job,
    Webhook,
    Peer,
}

#[idempotent(key = "id", consumer = "rates", attempts = 5, retain = "forever")]
async fn on_postgres(tx: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    sqlx::query(CREDIT).execute(tx).await.map(drop)
}

#[idempotent(key = "id", consumer = "rates", attempts = 5, retain = "forever")]
async fn on_mysql(tx: &mut MySqlConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    sqlx::query(CREDIT).execute(tx).await.map(drop)
}

pub(crate) async fn run(scratch: &Scratch) -> Result<()> {
    let mut contenders = vec![Contender::Job, Contender::Webhook];
    match scratch.pool {
        Pool::Postgres(_) if Path::new(PEER_PREFIX).exists() => contenders.push(Contender::Peer),
        Pool::Postgres(_) => eprintln!("graphile-worker is not in {PEER_PREFIX}: see benches/README.md"),
        Pool::MySql(_) => {}
        Pool::Sqlite(_) => return Ok(()),
    }

    let mut turns = vec![Vec::new(); contenders.len()];
    let mut order: Vec<usize> = (0..contenders.len()).collect();
    for _ in 0..setting("IDEM_BENCH_ROUNDS", 3)?.max(1) {
        for &index in &order {
            turns[index].push(Box::pin(turn(scratch, contenders[index])).await?);
        }
        order.reverse();
    }

    println!("\n## rates: {}\n", scratch.kind.name());
    println!("| | messages/s | server's ms for each | ratio to graphile-worker |\n|---|---|---|---|");
    let peer = contenders.iter().position(|contender| *contender == Contender::Peer);
    for (contender, own) in contenders.iter().zip(&turns) {
        for (index, rate) in RATES.iter().enumerate() {
            let cost = spread(own.iter().map(|costs| costs[index]))[1];
            let ratio = peer.map(|peer| {
                let ratios = own.iter().zip(&turns[peer]).map(|(own, peer)| own[index] / peer[index]);
                let [low, median, high] = spread(ratios);
                format!("{median:.2} ({low:.2} to {high:.2})")
            });
            println!("| {contender:?} | {rate} | {cost:.1} | {} |", ratio.unwrap_or_default());
        }
    }
    Ok(())
}

async fn turn(scratch: &Scratch, contender: Contender) -> Result<Vec<f64>> {
    match scratch.connect(Setup::of(CONNECTIONS + RESERVE))? {
        Pool::Postgres(pool) if contender == Contender::Peer => {
            let schema: String = sqlx::query_scalar("SELECT current_schema()").fetch_one(&pool).await?;
            peer(scratch, &schema).await
        }
        Pool::Postgres(pool) => {
            let inbox = Inbox::new(&pool, "rates");
            service(scratch, &inbox, inbox.consumer().on("credit", on_postgres), contender).await
        }
        Pool::MySql(pool) => {
            let inbox = Inbox::new(&pool, "rates");
            service(scratch, &inbox, inbox.consumer().on("credit", on_mysql), contender).await
        }
        Pool::Sqlite(_) => Ok(Vec::new()),
    }
}

async fn service<DB: Backend>(
    scratch: &Scratch,
    inbox: &Inbox<DB>,
    router: Router<DB, ()>,
    contender: Contender,
) -> Result<Vec<f64>> {
    inbox.migrate().await?;
    let pool = inbox.pool();
    let accept = Webhook::from_fn(async |request| {
        let id = String::from_utf8_lossy(request.body());
        Ok(Acceptance::new([Verified::new(id, "credit")]))
    });
    let endpoint = inbox.webhook::<()>(accept);
    let send = async |id: String| {
        if contender == Contender::Webhook {
            let response = endpoint
                .clone()
                .oneshot(Request::post("/").body(Body::from(id))?)
                .await?;
            ensure!(response.status().is_success(), "the webhook was refused");
        } else {
            let mut tx = pool.begin().await?;
            inbox.send(&mut tx, &id, Event::new("credit", &id)).await?;
            tx.commit().await?;
        }
        Ok(())
    };
    let costs = serve(pool, router, Box::pin(measure(scratch, send))).await;
    pool.close().await;
    costs
}

async fn peer(scratch: &Scratch, schema: &str) -> Result<Vec<f64>> {
    let mut process = Command::new("node")
        .args([PEER_SCRIPT, PEER_PREFIX, schema])
        .stdin(Stdio::piped())
        .spawn()
        .context("cannot start `node`")?;
    let mut input = process.stdin.take().context("the peer has no input")?;
    // The peer exits when the closure drops its input.
    let costs = measure(scratch, async move |id| Ok(writeln!(input, "{id}")?)).await;
    process.wait()?;
    costs
}

/// Returns the server's milliseconds of processor time for a message, at each of the rates.
async fn measure(scratch: &Scratch, mut send: impl AsyncFnMut(String) -> Result<()>) -> Result<Vec<f64>> {
    let new_id = || fastrand::u64(..).to_string();
    for _ in 0..WARM_UP {
        send(new_id()).await?;
    }
    take_credits(scratch, WARM_UP).await?;

    let mut costs = Vec::new();
    for rate in RATES {
        let messages = rate * setting("IDEM_BENCH_SECONDS", 10)?;
        let before = Threads::of_server(scratch.pool.server_processes());
        let mut ticks = interval(Duration::from_secs(1) / rate);
        ticks.tick().await;
        for _ in 0..messages {
            send(new_id()).await?;
            ticks.tick().await;
        }
        let time = Threads::of_server(scratch.pool.server_processes()).since(&before);
        costs.push(time.as_secs_f64() * 1000.0 / f64::from(messages));
        take_credits(scratch, messages).await?;
    }
    Ok(costs)
}

/// Waits until the account has exactly this many credits, and resets it.
async fn take_credits(scratch: &Scratch, credits: u32) -> Result<()> {
    let reset = format!("UPDATE accounts SET credits = 0 WHERE id = 1 AND credits = {credits}");
    let taken = async {
        loop {
            let reset = sqlx::raw_sql(sqlx::AssertSqlSafe(reset.as_str()));
            if on!(&scratch.pool, |pool| reset.execute(pool).await?.rows_affected()) == 1 {
                return Ok(());
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    let taken = timeout(Duration::from_mins(1), taken).await;
    taken.context("not every message has taken effect once")?
}
