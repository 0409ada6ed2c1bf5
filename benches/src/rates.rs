//! Measures how long a message waits and what it costs the database at ordinary rates, between idleness and a backlog.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use axum::body::Body;
use axum::http::Request;
use idem::{Backend, Event, idempotent};
use idem_consume::Inbox;
use idem_consume::inbox::{Acceptance, Verified, Webhook};
use idem_consume::service::{MessageId, Router};
use sqlx::{ConnectOptions as _, MySqlConnection, MySqlPool, PgConnection, PgPool};
use tokio::time::{interval, sleep, timeout};
use tower::ServiceExt as _;

use crate::cpu::Threads;
use crate::database::{Pool, Scratch, Setup, on};
use crate::draining::{CONNECTIONS, RESERVE, serve, serve_with};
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
    /// A job from another process, for a worker that has its relay.
    TwoProcesses,
    Peer,
}

/// The variable that makes this program the sender of [`Contender::TwoProcesses`]. It has the database's URL.
pub(crate) const SENDER_URL: &str = "IDEM_BENCH_SENDER_URL";

/// One contender's milliseconds for a message, at one rate.
#[derive(Clone, Copy)]
struct Figures {
    /// The median time from sending to the body.
    wait: f64,
    /// The server's processor time.
    cost: f64,
}

/// The milliseconds that each message of the current rate has waited.
fn waits() -> MutexGuard<'static, Vec<f64>> {
    static WAITS: Mutex<Vec<f64>> = Mutex::new(Vec::new());
    WAITS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn now_in_ms() -> f64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64() * 1000.0
}

/// A message's id begins with the time at which it was sent.
fn note_wait(id: &str) {
    let sent = id.split('/').next().and_then(|time| time.parse::<f64>().ok());
    waits().extend(sent.map(|sent| now_in_ms() - sent));
}

#[idempotent(
    key = "id",
    consumer = "rates",
    allow_shared_consumer,
    attempts = 5,
    retain = "forever"
)]
async fn on_postgres(tx: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    note_wait(&id);
    sqlx::query(CREDIT).execute(tx).await.map(drop)
}

#[idempotent(
    key = "id",
    consumer = "rates",
    allow_shared_consumer,
    attempts = 5,
    retain = "forever"
)]
async fn on_mysql(tx: &mut MySqlConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    note_wait(&id);
    sqlx::query(CREDIT).execute(tx).await.map(drop)
}

pub(crate) async fn run(scratch: &Scratch) -> Result<()> {
    let mut contenders = vec![Contender::Job, Contender::Webhook, Contender::TwoProcesses];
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
    println!("| | messages/s | median wait in ms | ratio to graphile-worker | server's ms for each | ratio |");
    println!("|---|---|---|---|---|---|");
    let peer = contenders.iter().position(|contender| *contender == Contender::Peer);
    for (contender, own) in contenders.iter().zip(&turns) {
        for (index, rate) in RATES.iter().enumerate() {
            let cells = |figure: fn(Figures) -> f64| {
                let median = spread(own.iter().map(|turn| figure(turn[index])))[1];
                let ratio = peer.map(|peer| {
                    let pairs = own.iter().zip(&turns[peer]);
                    let [low, median, high] = spread(pairs.map(|(own, peer)| figure(own[index]) / figure(peer[index])));
                    format!("{median:.2} ({low:.2} to {high:.2})")
                });
                format!("{median:.1} | {}", ratio.unwrap_or_default())
            };
            println!(
                "| {contender:?} | {rate} | {} | {} |",
                cells(|all| all.wait),
                cells(|all| all.cost)
            );
        }
    }
    Ok(())
}

async fn turn(scratch: &Scratch, contender: Contender) -> Result<Vec<Figures>> {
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
) -> Result<Vec<Figures>> {
    inbox.migrate().await?;
    let pool = inbox.pool();
    if contender == Contender::TwoProcesses {
        let mut sender = Command::new(std::env::current_exe()?);
        sender.env(SENDER_URL, pool.connect_options().to_url_lossy().as_str());
        if let Pool::Postgres(pool) = &scratch.pool {
            sender.env("PGOPTIONS", pool.connect_options().get_options().unwrap_or_default());
        }
        let measuring = Box::pin(measure_process(scratch, sender.stdin(Stdio::piped()).spawn()?));
        let figures = serve_with(pool, router, |service| service.publish_to(inbox.clone()), measuring).await;
        pool.close().await;
        return figures;
    }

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
            send_job(inbox, &id).await?;
        }
        Ok(())
    };
    let figures = serve(pool, router, Box::pin(measure(scratch, send))).await;
    pool.close().await;
    figures
}

async fn send_job<DB: Backend>(inbox: &Inbox<DB>, id: &str) -> Result<()> {
    let mut tx = inbox.pool().begin().await?;
    inbox.send(&mut tx, id, Event::new("credit", id)).await?;
    Ok(tx.commit().await?)
}

/// Sends a job for each id on the standard input.
pub(crate) async fn run_sender(url: &str) -> Result<()> {
    async fn send_all<DB: Backend>(pool: sqlx::Pool<DB>) -> Result<()> {
        let inbox = Inbox::new(&pool, "rates");
        for id in std::io::stdin().lines() {
            send_job(&inbox, &id?).await?;
        }
        Ok(())
    }

    if url.starts_with("postgres") {
        send_all(PgPool::connect(url).await?).await
    } else {
        send_all(MySqlPool::connect(url).await?).await
    }
}

async fn peer(scratch: &Scratch, schema: &str) -> Result<Vec<Figures>> {
    let mut process = Command::new("node")
        .args([PEER_SCRIPT, PEER_PREFIX, schema])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot start `node`")?;
    let output = BufReader::new(process.stdout.take().context("the peer has no output")?);
    std::thread::spawn(move || {
        for wait in output.lines().map_while(Result::ok) {
            waits().extend(wait.parse::<f64>());
        }
    });
    measure_process(scratch, process).await
}

/// Measures the jobs of a process that sends one for each id on its input.
async fn measure_process(scratch: &Scratch, mut process: Child) -> Result<Vec<Figures>> {
    let mut input = process.stdin.take().context("the sender has no input")?;
    // The process exits when the closure drops its input.
    let figures = measure(scratch, async move |id| Ok(writeln!(input, "{id}")?)).await;
    process.wait()?;
    figures
}

/// Returns the figures for each of the rates.
async fn measure(scratch: &Scratch, mut send: impl AsyncFnMut(String) -> Result<()>) -> Result<Vec<Figures>> {
    let new_id = || format!("{}/{}", now_in_ms(), fastrand::u32(..));
    for _ in 0..WARM_UP {
        send(new_id()).await?;
    }
    take_credits(scratch, WARM_UP).await?;

    let mut figures = Vec::new();
    for rate in RATES {
        let messages = rate * setting("IDEM_BENCH_SECONDS", 10)?;
        waits().clear();
        let before = Threads::of_server(scratch.pool.server_processes());
        let mut ticks = interval(Duration::from_secs(1) / rate);
        ticks.tick().await;
        for _ in 0..messages {
            send(new_id()).await?;
            ticks.tick().await;
        }
        let time = Threads::of_server(scratch.pool.server_processes()).since(&before);
        take_credits(scratch, messages).await?;
        figures.push(Figures {
            wait: spread(waits().iter().copied())[1],
            cost: time.as_secs_f64() * 1000.0 / f64::from(messages),
        });
    }
    Ok(figures)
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
