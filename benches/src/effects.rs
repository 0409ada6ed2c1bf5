//! Compares an effect with the same call inside the transaction, where it holds a connection. The provider only sleeps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use idem::effects::Provider;
use idem::idempotent;
use tokio::task::JoinSet;

use crate::database::{Pool, Scratch, Setup};
use crate::report::spread;
use crate::settings::setting;

const LATENCY: Duration = Duration::from_millis(200);
const CONNECTIONS: u32 = 10;
const MESSAGES_OF_A_TASK: u32 = 4;
const BANK: Provider = Provider::once();

#[derive(Clone, Copy)]
enum Call {
    Inside,
    Effect,
}

pub(crate) async fn run(scratch: &Scratch) -> Result<()> {
    idem::effects::set_namespace("bench");
    let pool = scratch.connect(Setup::of(CONNECTIONS))?;
    // Opens the connections, and prepares their statements.
    turn(&pool, Call::Inside, CONNECTIONS).await?;
    println!("\n## effects-{}\n", scratch.kind.name());
    println!("| tasks | inside, messages/s | effect, messages/s | ratio (range) |\n|---|---|---|---|");
    for tasks in [10, 50, 200] {
        let mut rounds = Vec::new();
        for _ in 0..setting("IDEM_BENCH_ROUNDS", 7)?.max(1) {
            let mut order = [Call::Inside, Call::Effect];
            let mut rates = [0.0; 2];
            fastrand::shuffle(&mut order);
            for call in order {
                rates[call as usize] = turn(&pool, call, tasks).await?;
            }
            rounds.push(rates);
        }
        let [inside, effect] = [0, 1].map(|call| spread(rounds.iter().map(|rates| rates[call]))[1]);
        let [low, ratio, high] = spread(rounds.iter().map(|[inside, effect]| effect / inside));
        println!("| {tasks} | {inside:.0} | {effect:.0} | {ratio:.2} ({low:.2} to {high:.2}) |");
    }
    Ok(())
}

/// Returns the messages per second. Fails unless each message was called for and applied once.
async fn turn(pool: &Pool, call: Call, tasks: u32) -> Result<f64> {
    let credits = pool.credits().await?;
    let bank = Arc::new(Bank::default());
    let started = Instant::now();
    let mut running = JoinSet::new();
    for account in 0..i32::try_from(tasks)? {
        let pool = pool.clone();
        let bank = Arc::clone(&bank);
        running.spawn(async move {
            match &pool {
                Pool::Postgres(pool) => on_postgres(pool, call, &bank, account).await,
                Pool::MySql(pool) => on_mysql(pool, call, &bank, account).await,
                Pool::Sqlite(_) => bail!("SQLite has one writer, whatever the size of the pool"),
            }
        });
    }
    running.join_all().await.into_iter().collect::<Result<()>>()?;
    let time = started.elapsed();
    let messages = tasks * MESSAGES_OF_A_TASK;
    let calls = bank.calls.load(Ordering::Relaxed);
    let applied = pool.credits().await? - credits;
    ensure!(
        calls == messages && applied == i64::from(messages),
        "{calls} calls and {applied} credits for {messages} messages"
    );
    Ok(f64::from(messages) / time.as_secs_f64())
}

#[derive(Default)]
struct Bank {
    calls: AtomicU32,
}

impl Bank {
    async fn charge(&self) -> std::io::Result<i64> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(LATENCY).await;
        Ok(1)
    }
}

macro_rules! task {
    ($name:ident, $database:ty, $connection:ty, $credit:literal) => {
        async fn $name(pool: &sqlx::Pool<$database>, call: Call, bank: &Bank, account: i32) -> Result<()> {
            #[idempotent(key = id, consumer = "inside", allow_shared_consumer)]
            async fn inside(#[tx] tx: &mut $connection, id: u32, bank: &Bank, account: i32) -> Result<()> {
                let charge = bank.charge().await?;
                sqlx::query($credit)
                    .bind(charge)
                    .bind(account)
                    .execute(tx)
                    .await?;
                Ok(())
            }

            #[idempotent(key = id, consumer = "effect", allow_shared_consumer)]
            async fn effect(
                #[tx] tx: &mut $connection,
                id: u32,
                bank: &Bank,
                account: i32,
                #[effect(via = BANK, call = bank.charge())] charge: i64,
            ) -> Result<()> {
                sqlx::query($credit)
                    .bind(charge)
                    .bind(account)
                    .execute(tx)
                    .await?;
                Ok(())
            }

            for _ in 0..MESSAGES_OF_A_TASK {
                let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
                let _ = match call {
                    Call::Inside => Box::pin(inside(pool, id, bank, account)).await?,
                    Call::Effect => Box::pin(effect(pool, id, bank, account)).await?,
                };
            }
            Ok(())
        }
    };
}

static NEXT_ID: AtomicU32 = AtomicU32::new(0);

task!(
    on_postgres,
    sqlx::Postgres,
    sqlx::PgConnection,
    "UPDATE accounts SET credits = credits + $1 WHERE id = $2"
);
task!(
    on_mysql,
    sqlx::MySql,
    sqlx::MySqlConnection,
    "UPDATE accounts SET credits = credits + ? WHERE id = ?"
);
