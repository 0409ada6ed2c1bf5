//! What a large table adds to the cost of an operation. Each test counts rows, steps or bytes, and not time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use idem::inbox::Queue;
use idem::internal::Subscription;
use idem::operator::{Actions, InboxAction};
use idem::outbox::{Outgoing, PublishError, Publisher};
use idem::{Backend, DeadLetters, Event, Outbox, Received, failures, inbox};
use idem_tests::{Fixture, Server};
use sqlx::{AssertSqlSafe, Executor as _, PgPool, Pool, Postgres, Sqlite};

const ROWS: i64 = 20_000;

/// Returns a pool of one connection, whose inbox has `ROWS` messages of one key.
async fn with_messages<DB: Backend + Server<Db = DB>>(fixture: &Fixture<DB>) -> Pool<DB> {
    let pool = fixture.pool(1).await;
    let queue = Queue::new(&pool, "billing");
    queue.migrate().await.unwrap();
    let jobs = (0..ROWS).map(|number| (number.to_string(), Event::new("paid", &()).key("ann")));
    let mut tx = idem::begin(&pool).await.unwrap();
    queue.send_all(&mut tx, jobs).await.unwrap();
    tx.commit().await.unwrap();
    pool
}

/// Returns a pool of one connection, with `ROWS` dead letters that have keys, and one that only has the id `lost`.
async fn with_letters(fixture: &Fixture<Postgres>) -> PgPool {
    let pool = fixture.pool(1).await;
    idem::migrate(&pool).await.unwrap();
    let letters = DeadLetters::new(&pool);
    letters.migrate().await.unwrap();
    let received = Received::new("{}").header(failures::ID_HEADER, "lost");
    letters
        .put_without_key("orders", &received, "unreadable")
        .await
        .unwrap();
    let fill = format!(
        "INSERT INTO idem_dead_letters (consumer, message_id, state, first_at, last_at, error_group, headers) \
         SELECT 'billing', 'key-' || n, 'dead', 0, 0, 'group', '' FROM generate_series(1, {ROWS}) AS n; ANALYZE"
    );
    pool.execute(AssertSqlSafe(fill)).await.unwrap();
    pool
}

/// How many rows of this table have been read so far, by this pool's only session and by those that have ended.
async fn rows_read(pool: &PgPool, table: &str) -> i64 {
    pool.execute("SELECT pg_stat_force_next_flush()").await.unwrap();
    let select = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relid = $1::regclass";
    sqlx::query_scalar(select).bind(table).fetch_one(pool).await.unwrap()
}

#[tokio::test]
async fn sqlite_finds_the_next_message_of_a_key_without_sorting_the_others() {
    let fixture = Fixture::<Sqlite>::new().await;
    let pool = with_messages(&fixture).await;
    let as_copies = "UPDATE idem_inbox SET handler = 'books', kind = 'copy', list = 'copy'";
    pool.execute(as_copies).await.unwrap();
    let lane = sqlx::query_scalar("SELECT max(lane) FROM idem_inbox");
    let lane: i64 = lane.fetch_one(&pool).await.unwrap();
    let steps = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&steps);
    let count = move || counter.fetch_add(1, Relaxed) < u64::MAX;
    let mut conn = pool.acquire().await.unwrap();
    conn.lock_handle().await.unwrap().set_progress_handler(1, count);
    drop(conn);

    let occupied = Queue::new(&pool, "billing").look_up(&[lane], &[]).await.unwrap();
    assert_eq!(occupied.lanes[0].1.position, 1);
    let steps = steps.load(Relaxed);
    assert!((1..1000).contains(&steps), "{steps} steps");
}

#[tokio::test]
async fn postgres_finds_the_next_message_of_a_key_without_reading_the_old_index_entries_of_the_others() {
    const PAGES: &str =
        "SELECT idx_blks_hit + idx_blks_read FROM pg_statio_user_tables WHERE relid = 'idem_inbox'::regclass";
    let fixture = Fixture::<Postgres>::new().await;
    let pool = with_messages(&fixture).await;
    // Every search reads the last second's entries.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let mut subscription = Subscription::new(Queue::new(&pool, "billing"), Duration::from_hours(1));
    let mut take = async || subscription.take(&[("", 8)], true, usize::MAX).await.unwrap();
    while take().await.has_more[0] {}
    let pages = async || -> i64 {
        pool.execute("SELECT pg_stat_force_next_flush()").await.unwrap();
        sqlx::query_scalar(PAGES).fetch_one(&pool).await.unwrap()
    };

    // Now and then a search reads everything, so take the cheapest one.
    let mut fewest = i64::MAX;
    for position in 1..20 {
        subscription.settle(&[(position, None)]).await.unwrap();
        subscription.keep(&[]).await.unwrap();
        let before = pages().await;
        let leased = subscription.take(&[("", 8)], true, usize::MAX).await.unwrap();
        fewest = fewest.min(pages().await - before);
        let positions: Vec<i64> = leased.rows.iter().map(|row| row.position).collect();
        assert_eq!(positions, [position + 1]);
    }
    assert!((1..50).contains(&fewest), "{fewest} pages");
}

#[tokio::test]
async fn the_doctor_checks_a_bounded_number_of_dead_letters() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = with_letters(&fixture).await;
    let before = rows_read(&pool, "idem_dead_letters").await;
    let report = idem::doctor(&pool).await.unwrap().to_string();
    let read = rows_read(&pool, "idem_dead_letters").await - before;
    assert!(read < ROWS / 2, "{read} rows were read");
    assert!(report.contains("has at least 1000 dead letters"), "{report}");
}

#[tokio::test]
async fn the_dead_letters_of_a_key_are_found_without_reading_the_others() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = with_letters(&fixture).await;
    let before = rows_read(&pool, "idem_dead_letters").await;
    for (key, expected) in [("key-19000", 1), ("lost", 1), ("unknown", 0)] {
        let filter = failures::Filter::all().key(key);
        let letters = DeadLetters::new(&pool).list(&filter, 50).await.unwrap();
        assert_eq!(letters.len(), expected, "{key}");
    }
    let read = rows_read(&pool, "idem_dead_letters").await - before;
    assert!(read < 100, "{read} rows were read");
}

#[test]
fn a_plan_for_the_whole_inbox_keeps_only_a_page_of_its_rows_in_memory() {
    // Only this thread's allocations are counted, so everything has to run on it.
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    let fixture = runtime.block_on(Fixture::<Postgres>::new());
    let pool = runtime.block_on(with_messages(&fixture));
    let actions = Actions::new(&pool, "a test");
    let peak = |limit: i64| {
        let limit = usize::try_from(limit).unwrap();
        let counted = allocation_counter::measure(|| {
            let all = inbox::Filter::all();
            let plan = runtime.block_on(actions.plan_inbox(InboxAction::Drop, &all, limit));
            assert_eq!(plan.unwrap().rows.len(), limit);
        });
        counted.bytes_max
    };
    let quarter = peak(ROWS / 4);
    let whole = peak(ROWS);
    assert!(
        whole < 2 * quarter,
        "{whole} bytes for all rows, {quarter} for a quarter"
    );
    runtime.block_on(async { drop((actions, pool, fixture)) });
}

/// A broker that is down, and counts the calls that it gets.
struct Down(Arc<AtomicU64>);

impl Publisher for Down {
    async fn publish(&self, _: &Outgoing) -> Result<(), PublishError> {
        tokio::time::sleep(Duration::from_millis(30)).await;
        self.0.fetch_add(1, Relaxed);
        Err(PublishError::unavailable("the connection was refused"))
    }
}

#[tokio::test]
async fn a_relay_whose_broker_is_down_does_not_rescan_its_postponed_events() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(1).await;
    let outbox = Outbox::new(&pool);
    outbox.migrate().await.unwrap();
    let fill = format!(
        "INSERT INTO outbox (id, published_at, aggregatetype, type, aggregateid, payload, key_hash, headers) \
         SELECT gen_random_uuid(), extract(epoch FROM now()) * 1000, 'paid', 'paid', n, '', n, '{{}}' \
         FROM generate_series(1, {ROWS}) AS n; \
         INSERT INTO idem_outbox_blocks (position, key_hash, holds, due_at, error) \
         SELECT position, key_hash, key_hash, position, 'down' FROM outbox; ANALYZE"
    );
    pool.execute(AssertSqlSafe(fill)).await.unwrap();

    let calls = Arc::new(AtomicU64::new(0));
    let relay = outbox.relay(Down(Arc::clone(&calls))).concurrency(16);
    let relay = relay.timeout(Duration::from_millis(100)).without_notifications();
    let enough = async {
        while calls.load(Relaxed) < 600 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    relay.on_error(|_| {}).run(enough).await.unwrap();

    pool.execute("SELECT pg_stat_force_next_flush()").await.unwrap();
    let select = "SELECT idx_tup_read FROM pg_stat_user_indexes WHERE indexrelid = 'idem_outbox_blocks_due'::regclass";
    let read: i64 = sqlx::query_scalar(select).fetch_one(&pool).await.unwrap();
    assert!((1..5 * ROWS).contains(&read), "{read} rows were read");
}
