//! The same handler with and without `coalesce`, under several loads, against unchecked code on the same pool.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use idem::delivery::Workers;
use idem::idempotent;
use sqlx::Connection as _;
use tokio::task::JoinSet;

use crate::database::{Kind, Pool, Scratch, Setup, on};
use crate::report::spread;
use crate::settings::setting;
use crate::statements::{CLAIM, EFFECT, MYSQL_CLAIM, MYSQL_EFFECT};

const CONNECTIONS: u32 = 8;
const ROWS: i32 = 100_000;

#[derive(Clone, Copy, PartialEq)]
enum Way {
    ByHand,
    Pool,
    Worker,
    Coalesced,
}

#[derive(Clone, Copy)]
#[allow(clippy::struct_excessive_bools, reason = "each is a trait of the load")]
struct Load {
    name: &'static str,
    /// The callers with `coalesce`. The other ways gain nothing from more callers than connections.
    callers: u32,
    rows: i32,
    is_skewed: bool,
    has_key: bool,
    has_poison: bool,
    is_slow: bool,
}

const INDEPENDENT: Load = Load {
    name: "100,000 rows",
    callers: 1000,
    rows: ROWS,
    is_skewed: false,
    has_key: false,
    has_poison: false,
    is_slow: false,
};

#[rustfmt::skip]
const LOADS: [Load; 11] = [
    INDEPENDENT,
    Load { name: "100,000 rows, with a key", has_key: true, ..INDEPENDENT },
    Load { name: "Zipf over 10,000 rows, with a key", rows: 10_000, is_skewed: true, has_key: true, ..INDEPENDENT },
    Load { name: "Zipf, without a key", rows: 10_000, is_skewed: true, ..INDEPENDENT },
    Load { name: "1,000 rows, without a key", rows: 1000, ..INDEPENDENT },
    Load { name: "one row, without a key", rows: 1, ..INDEPENDENT },
    Load { name: "1% poison", has_poison: true, ..INDEPENDENT },
    Load { name: "bodies of 5 ms", callers: 100, is_slow: true, ..INDEPENDENT },
    Load { name: "one caller", callers: 1, ..INDEPENDENT },
    Load { name: "100 callers", callers: 100, ..INDEPENDENT },
    Load { name: "10,000 callers", callers: 10_000, ..INDEPENDENT },
];

#[derive(Clone, Copy)]
struct Message {
    account: i32,
    is_poison: bool,
    is_slow: bool,
}

impl Load {
    #[allow(clippy::cast_possible_truncation, reason = "the power is at most the number of rows")]
    fn message(self) -> (String, Message) {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let account = if self.is_skewed {
            f64::from(self.rows).powf(fastrand::f64()) as i32 - 1
        } else {
            fastrand::i32(0..self.rows)
        };
        let message = Message {
            account,
            is_poison: self.has_poison && fastrand::u8(..100) == 0,
            is_slow: self.is_slow,
        };
        (format!("{:032}", NUMBER.fetch_add(1, Relaxed)), message)
    }
}

/// The workers have a pool of their own, whose connections they keep between turns.
type Pools<DB> = (sqlx::Pool<DB>, Workers<DB>);

#[derive(Clone)]
enum Sources {
    Postgres(Pools<sqlx::Postgres>),
    MySql(Pools<sqlx::MySql>),
    Sqlite(Pools<sqlx::Sqlite>),
}

impl Sources {
    fn new(scratch: &Scratch, pool: &Pool, connections: u32) -> Result<Self> {
        // Workers leave one connection to their pool.
        Ok(match (pool.clone(), scratch.connect(Setup::of(connections + 1))?) {
            (Pool::Postgres(pool), Pool::Postgres(own)) => Self::Postgres((pool, Workers::new(&own, connections))),
            (Pool::MySql(pool), Pool::MySql(own)) => Self::MySql((pool, Workers::new(&own, connections))),
            (Pool::Sqlite(pool), _) => Self::Sqlite((pool.clone(), Workers::new(&pool, connections))),
            _ => bail!("the pools are of different databases"),
        })
    }
}

/// Defines a caller, which delivers messages until the deadline and returns how many took effect.
macro_rules! caller {
    ($name:ident, $database:ty, $connection:ty, $begin:literal, $claim:expr, $effect:expr) => {
        async fn $name(way: Way, load: Load, (pool, workers): Pools<$database>, end: Instant) -> Result<u32> {
            async fn body(conn: &mut $connection, message: Message) -> Result<()> {
                sqlx::query($effect).bind(message.account).execute(conn).await?;
                if message.is_slow {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                ensure!(!message.is_poison, "poison");
                Ok(())
            }

            #[idempotent(key = id, consumer = "bench", allow_shared_consumer)]
            async fn single(#[tx] tx: &mut $connection, id: &str, message: Message) -> Result<()> {
                body(tx, message).await
            }

            // No group forms at the default isolation level of MariaDB.
            #[idempotent(key = id, consumer = "bench", allow_shared_consumer, coalesce, isolation = "read committed")]
            async fn coalesced(#[tx] tx: &mut $connection, id: &str, message: Message) -> Result<()> {
                body(tx, message).await
            }

            #[idempotent(key = id, consumer = "bench", allow_shared_consumer, coalesce = message.account, isolation = "read committed")]
            async fn by_key(#[tx] tx: &mut $connection, id: &str, message: Message) -> Result<()> {
                body(tx, message).await
            }

            async fn by_hand(pool: &sqlx::Pool<$database>, id: &str, message: Message) -> Result<()> {
                let mut conn = pool.acquire().await?;
                let mut tx = conn.begin_with($begin).await?;
                if sqlx::query($claim)
                    .bind(id)
                    .execute(&mut *tx)
                    .await?
                    .rows_affected()
                    == 1
                {
                    body(&mut tx, message).await?;
                }
                Ok(tx.commit().await?)
            }

            let mut done = 0;
            while Instant::now() < end {
                let (id, message) = load.message();
                let result = match way {
                    Way::ByHand => by_hand(&pool, &id, message).await,
                    Way::Pool => single(&pool, &id, message).await.map(drop),
                    Way::Worker => single(workers.clone(), &id, message).await.map(drop),
                    Way::Coalesced if load.has_key => by_key(&pool, &id, message).await.map(drop),
                    Way::Coalesced => coalesced(&pool, &id, message).await.map(drop),
                };
                if !message.is_poison {
                    result?;
                    done += 1;
                }
            }
            Ok(done)
        }
    };
}

caller!(on_postgres, sqlx::Postgres, sqlx::PgConnection, "BEGIN", CLAIM, EFFECT);
caller!(
    on_mysql,
    sqlx::MySql,
    sqlx::MySqlConnection,
    "BEGIN",
    MYSQL_CLAIM,
    MYSQL_EFFECT
);
caller!(
    on_sqlite,
    sqlx::Sqlite,
    sqlx::SqliteConnection,
    "BEGIN IMMEDIATE",
    CLAIM,
    EFFECT
);

/// The messages per second, from the first call until the last has returned.
async fn turn(way: Way, load: Load, sources: &Sources, length: Duration) -> Result<(f64, u32)> {
    let most = if way == Way::Coalesced { u32::MAX } else { CONNECTIONS };
    let start = Instant::now();
    let mut callers = JoinSet::new();
    for _ in 0..load.callers.min(most) {
        match sources.clone() {
            Sources::Postgres(pool) => callers.spawn(on_postgres(way, load, pool, start + length)),
            Sources::MySql(pool) => callers.spawn(on_mysql(way, load, pool, start + length)),
            Sources::Sqlite(pool) => callers.spawn(on_sqlite(way, load, pool, start + length)),
        };
    }
    let done: u32 = callers.join_all().await.into_iter().sum::<Result<_>>()?;
    Ok((f64::from(done) / start.elapsed().as_secs_f64(), done))
}

pub(crate) async fn run(scratch: &Scratch) -> Result<()> {
    let accounts: Vec<_> = (0..ROWS).map(|id| format!("({id}, 0)")).collect();
    let fill = format!(
        "DELETE FROM accounts; INSERT INTO accounts VALUES {}",
        accounts.join(", ")
    );
    scratch.pool.run(fill).await?;
    let loads = setting("IDEM_BENCH_LOADS", if scratch.kind == Kind::Postgres { 11 } else { 2 })?;
    println!("\n## coalesce-{}\n", scratch.kind.name());
    println!("| | by hand, messages/s | on the pool | on workers | with `coalesce` |\n|---|---|---|---|---|");
    for load in LOADS.into_iter().take(loads as usize) {
        Box::pin(compare(scratch, load)).await?;
    }
    Ok(())
}

/// Each round gives every way a turn, in random order. The first round only warms up.
async fn compare(scratch: &Scratch, load: Load) -> Result<()> {
    let length = Duration::from_millis(setting("IDEM_BENCH_TURN_MS", 300)?.into());
    // SQLite is fastest with its one writer on one connection.
    let connections = if scratch.kind == Kind::Sqlite { 1 } else { CONNECTIONS };
    let pool = scratch.connect(Setup::of(connections))?;
    let sources = Sources::new(scratch, &pool, connections)?;
    let mut rounds = Vec::new();
    let mut expected = pool.credits().await?;
    for _ in 0..=setting("IDEM_BENCH_ROUNDS", 7)?.max(1) {
        let mut order = [Way::ByHand, Way::Pool, Way::Worker, Way::Coalesced];
        let mut rates = [0.0; 4];
        fastrand::shuffle(&mut order);
        for way in order {
            let (rate, done) = turn(way, load, &sources, length).await?;
            (rates[way as usize], expected) = (rate, expected + i64::from(done));
        }
        rounds.push(rates);
    }
    ensure!(
        pool.credits().await? == expected,
        "{}: not each message took effect once",
        load.name
    );
    let findings = on!(&pool, |pool| idem::doctor(pool).await)?.findings;
    for finding in findings.iter().filter(|finding| finding.check == "coalesce") {
        eprintln!("{}: {finding}", load.name);
    }
    let rounds = || rounds.iter().skip(1);
    let [single, worker, coalesced] = [Way::Pool, Way::Worker, Way::Coalesced].map(|way| {
        let [low, ratio, high] = spread(rounds().map(|rates| rates[way as usize] / rates[0]));
        format!("{ratio:.2} ({low:.2} to {high:.2})")
    });
    let by_hand = spread(rounds().map(|rates| rates[0]))[1];
    println!("| {} | {by_hand:.0} | {single} | {worker} | {coalesced} |", load.name);
    on!(&pool, |pool| pool.close().await);
    Ok(())
}
