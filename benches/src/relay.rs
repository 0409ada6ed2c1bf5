//! Measures the relay with a broker's real confirms. SQL fills the outbox, so no handlers compete for the processors.

mod broker;

use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use idem::Outbox;
use idem::outbox::{Outgoing, PublishError, Publisher};
use sqlx::{AssertSqlSafe, PgPool};
use tokio::time::{interval, sleep};

use crate::cpu::Threads;
use crate::database::{Pool, Scratch};
use crate::settings::setting;
use broker::{Broker, NOWHERE, TOPIC};

/// Of 10,000 keys, the k-th has a share of 1/k, so the first has a tenth of all events.
/// The expression inverts the harmonic sum.
const ZIPF: &str = "ceil(exp(random() * 9.7876 - 0.5772) - 0.5)::int";
const UNIFORM: &str = "n % 10000";

const BLOCKED: u32 = 100_000;
const BACKLOG: u32 = 100_000;

/// The relay at its limit, and then at several rates, behind a blocked key and with an old snapshot open.
pub(crate) async fn under_strain(scratch: &Scratch) -> Result<()> {
    let Pool::Postgres(pool) = &scratch.pool else {
        return Ok(());
    };
    Outbox::new(pool).migrate().await?;
    let mut snapshot = pool.begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
    sqlx::raw_sql("SELECT 1").execute(&mut *snapshot).await?;
    insert(pool, BLOCKED + 1, "'blocked'", NOWHERE).await?;
    println!("\n## relay-postgres\n");
    println!(
        "| broker | load | events/s | server µs | client µs | median age ms | p99 age ms |\n|---|---|---|---|---|---|---|"
    );
    let seconds = setting("IDEM_BENCH_SECONDS", 5)?;
    for (name, rates) in [("NATS", [5000, 11_000, 15_000]), ("RabbitMQ", [2000, 5000, 11_000])] {
        let broker = Broker::start(name).await?;
        let measured = relaying(pool, &broker, async |timed| {
            // The relay has to get past the blocked key first.
            timed.measure(1000, insert(pool, 1000, UNIFORM, TOPIC)).await?;
            for (load, keys) in [("uniform", UNIFORM), ("Zipf", ZIPF)] {
                let figures = timed.measure(BACKLOG, insert(pool, BACKLOG, keys, TOPIC)).await?;
                println!("| {name} | a backlog, {load} | {} | | |", figures.costs);
            }
            for rate in rates {
                let figures = timed.measure(rate * seconds, offer(pool, rate, seconds)).await?;
                println!("| {name} | {rate}/s, Zipf | {} | {} |", figures.costs, figures.ages);
            }
            Ok(())
        });
        let measured = measured.await;
        broker.remove().await.and(measured)?;
    }
    let left: i64 = sqlx::query_scalar("SELECT count(*) FROM outbox")
        .fetch_one(pool)
        .await?;
    ensure!(left == i64::from(BLOCKED) + 1, "{left} events are left");
    Ok(snapshot.rollback().await?)
}

/// The relay's rate for the first events of ever larger tables.
pub(crate) async fn by_size(scratch: &Scratch) -> Result<()> {
    let Pool::Postgres(pool) = &scratch.pool else {
        return Ok(());
    };
    Outbox::new(pool).migrate().await?;
    println!("\n## backlog-postgres\n\n| rows | events/s | server µs | client µs |\n|---|---|---|---|");
    for rows in [10_000, 1_000_000, 10_000_000] {
        scratch.pool.run("TRUNCATE outbox".to_owned()).await?;
        insert(pool, rows, UNIFORM, TOPIC).await?;
        // Otherwise the server would do this during the measurement.
        scratch.pool.run("CHECKPOINT".to_owned()).await?;
        eprintln!("filled {rows} rows");
        let broker = Broker::start("NATS").await?;
        let first = async |timed: &Timed<'_>| timed.measure(rows.min(2 * BACKLOG), async { Ok(()) }).await;
        println!("| {rows} | {} |", relaying(pool, &broker, first).await?.costs);
    }
    Ok(())
}

/// Runs a relay with the default settings during the work.
async fn relaying<T>(pool: &PgPool, broker: &Broker, work: impl AsyncFnOnce(&Timed<'_>) -> Result<T>) -> Result<T> {
    let timed = Timed {
        broker,
        confirms: Mutex::default(),
    };
    let relay = Outbox::new(pool).relay(&timed);
    let (done, stop) = tokio::sync::oneshot::channel::<()>();
    let work = async {
        let result = work(&timed).await;
        drop(done);
        result
    };
    let (result, relayed) = tokio::join!(work, relay.run(async { drop(stop.await) }));
    relayed?;
    result
}

/// Notes when each event is confirmed, and how old it is by then.
struct Timed<'b> {
    broker: &'b Broker,
    confirms: Mutex<Vec<(Instant, Duration)>>,
}

/// Cells of a table.
struct Figures {
    costs: String,
    ages: String,
}

impl Publisher for Timed<'_> {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        self.broker.publish(event).await?;
        let age = event.published_at().elapsed().unwrap_or_default();
        self.confirms().push((Instant::now(), age));
        Ok(())
    }
}

impl Timed<'_> {
    /// The rate is that between the first confirm and the last. Processor times start with the first confirm, too.
    async fn measure(&self, count: u32, load: impl Future<Output = Result<()>>) -> Result<Figures> {
        let threads = || [Threads::of_server(&["postgres"]), Threads::of_client()];
        let watching = async {
            self.until(1).await?;
            let before = threads();
            self.until(count).await?;
            let after = threads();
            Ok([0, 1].map(|side| after[side].since(&before[side]).as_secs_f64() * 1e6 / f64::from(count)))
        };
        let ((), [server, client]) = tokio::try_join!(load, watching)?;
        let (times, mut ages): (Vec<_>, Vec<_>) = self.confirms().drain(..).take(count as usize).unzip();
        let rate = f64::from(count) / (times[times.len() - 1] - times[0]).as_secs_f64();
        ages.sort_unstable();
        let [median, p99] = [50, 99].map(|percent| ages[ages.len() * percent / 100].as_millis());
        Ok(Figures {
            costs: format!("{rate:.0} | {server:.0} | {client:.0}"),
            ages: format!("{median} | {p99}"),
        })
    }

    async fn until(&self, count: u32) -> Result<()> {
        let start = Instant::now();
        while self.confirms().len() < count as usize {
            if start.elapsed() > Duration::from_mins(5) {
                bail!("only {} of {count} events were confirmed", self.confirms().len());
            }
            sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    fn confirms(&self) -> std::sync::MutexGuard<'_, Vec<(Instant, Duration)>> {
        self.confirms.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Commits events a hundred times a second.
async fn offer(pool: &PgPool, rate: u32, seconds: u32) -> Result<()> {
    let mut ticks = interval(Duration::from_millis(10));
    for _ in 0..seconds * 100 {
        ticks.tick().await;
        insert(pool, rate / 100, ZIPF, TOPIC).await?;
    }
    Ok(())
}

/// Events with 100 bytes of payload. `key` is an expression, which may use the event's number `n`.
async fn insert(pool: &PgPool, count: u32, key: &str, topic: &str) -> Result<()> {
    let insert = format!(
        "INSERT INTO outbox (id, aggregatetype, aggregateid, type, payload, key_hash, headers, published_at) \
         SELECT gen_random_uuid(), '{topic}', key, 'credited', repeat('1', 100)::bytea, abs(hashtextextended(key, 0)), \
           '{{\"content-type\":\"application/json\",\"correlation-id\":\"request-1\"}}', \
           (SELECT (extract(epoch FROM now()) * 1000)::bigint) \
         FROM (SELECT ({key})::text AS key FROM generate_series(1, {count}) AS n) AS events"
    );
    sqlx::raw_sql(AssertSqlSafe(insert)).execute(pool).await?;
    idem::outbox::wake();
    Ok(())
}
