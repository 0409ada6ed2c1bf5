//! What the attribute alone sends and allocates on a pool, for a new message and for a duplicate.
//!
//! The files in `snapshots` list each round trip with its SQL. "Changing a delivery's SQL" in `tests/README.md` says
//! how to update them.

use std::fmt::{Debug, Write as _};
use std::sync::Mutex;
use std::time::Duration;

use idem::{Backend, Outcome, idempotent};
use idem_tests::{Fixture, Proxy, Server, Wire};
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{ConnectOptions as _, MySql, Pool, Postgres, Sqlite};
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

/// A database, with a handler whose body is one prepared statement.
trait Subject: Backend + Server<Db = Self> {
    /// The allocations for a new message and for a duplicate, including those of the body and of sqlx.
    const ALLOCATIONS: [u64; 2];

    async fn handle(pool: &Pool<Self>, key: &str) -> sqlx::Result<Outcome<()>>;
}

macro_rules! subject {
    ($db:ty, $connection:ty, $allocations:expr) => {
        impl Subject for $db {
            const ALLOCATIONS: [u64; 2] = $allocations;

            async fn handle(pool: &Pool<Self>, key: &str) -> sqlx::Result<Outcome<()>> {
                #[idempotent(key = "key", consumer = "billing", allow_shared_consumer)]
                async fn bill(#[tx] tx: &mut $connection, key: &str) -> sqlx::Result<()> {
                    sqlx::query("SELECT 1").execute(tx).await?;
                    Ok(())
                }
                bill(pool, key).await
            }
        }
    };
}

subject!(Postgres, sqlx::PgConnection, [79, 39]);
subject!(MySql, sqlx::MySqlConnection, [179, 117]);
subject!(Sqlite, sqlx::SqliteConnection, [52, 34]);

/// Delivers a message, waits until the pool has its only connection back, and returns whether the message was new.
async fn deliver<DB: Subject>(pool: &Pool<DB>, key: &str) -> bool {
    let outcome = DB::handle(pool, key).await.unwrap();
    while pool.num_idle() == 0 {
        tokio::task::yield_now().await;
    }
    outcome.is_processed()
}

/// Returns a fixture that has idem's tables.
async fn migrated<DB: Subject>() -> Fixture<DB> {
    let fixture = Fixture::<DB>::new().await;
    let pool = fixture.pool(1).await;
    idem::migrate(&pool).await.unwrap();
    pool.close().await;
    fixture
}

/// Lists the requests of a new message and of its duplicate, on a connection that has prepared its statements. `take`
/// returns the requests since its last call.
async fn transcript<DB: Subject>(pool: &Pool<DB>, take: impl Fn() -> Vec<String>) -> String {
    for key in ["first", "second", "second"] {
        deliver(pool, key).await;
    }
    let mut text = String::new();
    take();
    for (title, is_new) in [("A new message", true), ("A duplicate", false)] {
        assert_eq!(deliver(pool, "evt-1").await, is_new);
        writeln!(text, "# {title}").unwrap();
        for (number, request) in (1..).zip(take()) {
            writeln!(text, "{number}. {}", mask(&request).replace("; ", ";\n   ")).unwrap();
        }
        text.push('\n');
    }
    text.trim_end().to_owned() + "\n"
}

/// Replaces the nonces, which differ from run to run.
fn mask(request: &str) -> String {
    let mut masked = String::new();
    for run in request
        .as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit())
    {
        let run = str::from_utf8(run).unwrap();
        // Nonces count up from 2^32.
        let is_nonce = run.parse::<u64>().is_ok_and(|number| number >= 1 << 32);
        masked.push_str(if is_nonce { "{nonce}" } else { run });
    }
    masked
}

fn assert_snapshot(name: &str, transcript: &str) {
    let path = format!("{}/features/budget/snapshots/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("IDEM_OVERWRITE").is_some() {
        std::fs::write(&path, transcript).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).unwrap() == transcript,
        "a delivery no longer sends what {path} says; see \"Changing a delivery's SQL\" in tests/README.md\n{transcript}"
    );
}

async fn transcript_on_the_wire<DB: Subject>(wire: Wire) -> String {
    let fixture = migrated::<DB>().await;
    let proxy = Proxy::start(wire, &fixture.url, Duration::ZERO).await;
    proxy.record();
    let pool = fixture.options(1).connect(&proxy.url(&fixture.url)).await.unwrap();
    transcript(&pool, || proxy.take_recorded()).await
}

#[tokio::test]
async fn a_delivery_on_postgres_sends_what_its_snapshot_says() {
    assert_snapshot("postgres", &transcript_on_the_wire::<Postgres>(Wire::Postgres).await);
}

#[tokio::test]
async fn the_reference_shows_the_statements_that_a_delivery_on_postgres_sends() {
    let words = |sql: &str| sql.split_whitespace().collect::<Vec<_>>().join(" ");
    let page = include_str!("../../../idem-macros/statements.md");
    let blocks = page.split("```sql\n").skip(1);
    let shown: Vec<String> = blocks.map(|block| words(block.split("```").next().unwrap())).collect();

    let fixture = migrated::<Postgres>().await;
    let proxy = Proxy::start(Wire::Postgres, &fixture.url, Duration::ZERO).await;
    proxy.record();
    let pool = fixture.options(1).connect(&proxy.url(&fixture.url)).await.unwrap();
    deliver(&pool, "evt-1").await;
    let mut sent: Vec<String> = proxy.take_recorded().iter().map(|request| words(request)).collect();
    sent.retain(|request| !["(ping)", "(prepare)", "SELECT 1"].contains(&request.as_str()));
    assert_eq!(shown, sent);
}

#[tokio::test]
async fn a_delivery_on_mariadb_sends_what_its_snapshot_says() {
    assert_snapshot("mariadb", &transcript_on_the_wire::<MySql>(Wire::MySql).await);
}

/// Returns what the third delivery sends as text, on a connection that the caller holds.
async fn sent_on_a_held_connection<DB: Subject>(wire: Wire) -> String {
    let fixture = migrated::<DB>().await;
    let proxy = Proxy::start(wire, &fixture.url, Duration::ZERO).await;
    let pool = fixture.options(1).connect(&proxy.url(&fixture.url)).await.unwrap();
    let mut conn = pool.acquire().await.unwrap();
    for key in ["first", "second", "third"] {
        let _ = proxy.take();
        let body = async |_: &mut DB::Connection| Ok::<_, sqlx::Error>(());
        assert!(
            idem::once(&mut conn, "billing", key, body)
                .await
                .unwrap()
                .is_processed()
        );
    }
    proxy.take().1.join("\n")
}

#[tokio::test]
async fn a_held_connection_to_postgres_keeps_its_seal_prepared() {
    let sent = sent_on_a_held_connection::<Postgres>(Wire::Postgres).await;
    assert!(sent.ends_with("\nCOMMIT") && !sent.contains("txid"), "{sent}");
}

#[tokio::test]
async fn a_held_connection_to_a_standalone_mariadb_does_not_read_its_claim_back() {
    let sent = sent_on_a_held_connection::<MySql>(Wire::MySql).await;
    assert!(sent.contains("COMMIT") && !sent.contains("EXISTS"), "{sent}");
}

/// The statements that sqlx has logged at INFO. Only the pool of the next test uses that level.
static LOGGED: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct StatementLog;

impl<S: Subscriber> Layer<S> for StatementLog {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        // sqlx logs a summary first. The whole statement follows, unless the summary already has all of it.
        let mut statement = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            let text = format!("{value:?}").replace("\\n", "").replace('"', "");
            if matches!(field.name(), "summary" | "db.statement") && !text.is_empty() {
                statement = text;
            }
        });
        LOGGED.lock().unwrap().push(statement);
    }
}

/// SQLite has no wire, so this reads sqlx's log, which leaves out BEGIN, COMMIT and ROLLBACK.
#[tokio::test]
async fn a_delivery_on_sqlite_runs_what_its_snapshot_says() {
    // The subscriber is global, because sqlx logs on the connection's own thread.
    let statements = filter_fn(|event| event.target() == "sqlx::query" && *event.level() == Level::INFO);
    tracing_subscriber::registry()
        .with(statements)
        .with(StatementLog)
        .init();

    let fixture = migrated::<Sqlite>().await;
    let level = "info".parse().unwrap();
    let options: SqliteConnectOptions = fixture.url.parse().unwrap();
    let options = options.log_statements(level).log_slow_statements(level, Duration::MAX);
    let pool = fixture.options(1).connect_with(options).await.unwrap();
    let take = || std::mem::take(&mut *LOGGED.lock().unwrap());
    assert_snapshot("sqlite", &transcript(&pool, take).await);
}

/// Makes SQLite answer only after the caller has begun to wait, as a server does.
async fn delay_answers(pool: &Pool<Sqlite>) {
    let mut conn = pool.acquire().await.unwrap();
    conn.lock_handle().await.unwrap().set_progress_handler(1, || {
        std::thread::sleep(Duration::from_micros(100));
        true
    });
}

/// Fails if even the cheapest of many deliveries allocates 5% more than the recorded figure.
///
/// sqlx allocates each time that it has to wait for part of an answer, and the scheduler would decide how often that
/// is. So the runtime lets the whole answer arrive once it is woken, and the figure is for one wait per statement.
fn assert_allocations<DB: Subject>(prepare: impl AsyncFnOnce(&Pool<DB>)) {
    const SAMPLES: usize = 51;
    // Only this thread's allocations are counted, so everything has to run on it.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .on_thread_unpark(|| std::thread::sleep(Duration::from_millis(2)))
        .build()
        .unwrap();
    let fixture = runtime.block_on(migrated::<DB>());
    let pool = runtime.block_on(fixture.pool(1));
    runtime.block_on(prepare(&pool));
    let keys: Vec<String> = (0..SAMPLES).map(|number| format!("evt-{number}")).collect();
    let [new, duplicate] = [true, false].map(|is_new| {
        let count = |key: &String| {
            let delivery = || assert_eq!(runtime.block_on(deliver(&pool, key)), is_new);
            allocation_counter::measure(delivery).count_total
        };
        let mut counts: Vec<u64> = keys.iter().map(count).collect();
        counts.sort_unstable();
        counts
    });
    runtime.block_on(pool.close());

    let medians = [new[SAMPLES / 2], duplicate[SAMPLES / 2]];
    for (fewest, recorded) in [new[0], duplicate[0]].into_iter().zip(DB::ALLOCATIONS) {
        assert!(
            fewest * 100 <= recorded * 105,
            "a new message and a duplicate make {medians:?} allocations, and used to make {:?}",
            DB::ALLOCATIONS
        );
    }
}

#[test]
fn a_delivery_on_postgres_stays_within_its_budget_of_allocations() {
    assert_allocations::<Postgres>(async |_| {});
}

#[test]
fn a_delivery_on_mariadb_stays_within_its_budget_of_allocations() {
    assert_allocations::<MySql>(async |_| {});
}

#[test]
fn a_delivery_on_sqlite_stays_within_its_budget_of_allocations() {
    assert_allocations::<Sqlite>(delay_answers);
}

/// Delivers `IDEM_MESSAGES` new messages, and then `IDEM_DUPLICATES` copies of the first.
async fn deliver_many<DB: Subject>() {
    let count = |name| std::env::var(name).unwrap().parse::<u32>().unwrap();
    let fixture = migrated::<DB>().await;
    let pool = fixture.pool(1).await;
    for number in 0..count("IDEM_MESSAGES") {
        assert!(deliver(&pool, &format!("evt-{number}")).await);
    }
    for _ in 0..count("IDEM_DUPLICATES") {
        assert!(!deliver(&pool, "evt-0").await);
    }
    pool.close().await;
}

#[tokio::test]
#[ignore = "the client of benches/server_instructions.py"]
async fn many_deliveries_on_postgres() {
    deliver_many::<Postgres>().await;
}

#[tokio::test]
#[ignore = "the client of benches/server_instructions.py"]
async fn many_deliveries_on_mariadb() {
    deliver_many::<MySql>().await;
}
