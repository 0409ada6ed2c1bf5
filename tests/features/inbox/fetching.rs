//! The fetch loop beside users' transactions, other replicas and old snapshots.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use futures_util::future::{BoxFuture, join_all};
use idem::inbox::{Filter, Queue, State as Waits};
use idem::internal::{AwaitedHandler, Feed, Subscription, Taken, TimerGate, TimerWait, TypeGroup};
use idem::{Event, Pruner, Tenant};
use idem_consume::inbox::Waiting;
use idem_consume::{Inbox, Limit, Service};
use idem_tests::consuming::until;
use sqlx::{AssertSqlSafe, MySqlPool, PgPool, Pool, SqlitePool, Transaction};
use tokio::sync::Barrier;

use super::Db;
use super::world::{Fault, Running, World, book, numbered};

const DATABASE: &str = <Db as sqlx::Database>::NAME;

/// On SQLite, an open transaction that has written stops all other writers.
fn has_one_writer() -> bool {
    DATABASE == "SQLite"
}

/// 2020-01-01, an hour after the claims that the tests backdate.
const LONG_AGO: &str = "1577840400000";
/// 2100-01-01
const FAR_AHEAD: &str = "4102444800000";

fn reminder() -> Event {
    Event::new("mail", &()).not_before(SystemTime::now() + Duration::from_hours(72))
}

impl World {
    /// A user's transaction, which takes no connection from the services.
    async fn begin_elsewhere(&self) -> Transaction<'static, Db> {
        self.fixture.pool(1).await.begin().await.unwrap()
    }

    async fn send_reminders(&self, ids: &[String]) {
        let mut tx = self.pool.begin().await.unwrap();
        for id in ids {
            self.inbox.send(&mut tx, id, reminder()).await.unwrap();
        }
        tx.commit().await.unwrap();
    }

    async fn lock_row(&self, id: &str) -> Transaction<'static, Db> {
        let position = Filter::all().id(id).list(&self.pool, 1).await.unwrap()[0].position;
        let lock = format!("SELECT id FROM idem_inbox WHERE id = {position} FOR UPDATE");
        let mut tx = self.begin_elsewhere().await;
        sqlx::raw_sql(AssertSqlSafe(lock)).execute(&mut *tx).await.unwrap();
        tx
    }

    /// Inserts rows of the inbox `billing`, with these values of `handler, lane, list, state, due_at, waits_from`.
    async fn fill(&self, rows: u32, values: &str) {
        let digits: Vec<String> = (0..30).map(|digit| format!("SELECT {digit} AS n")).collect();
        let digits = digits.join(" UNION ALL ");
        let insert = format!(
            "INSERT INTO idem_inbox (version, queue, message_id, topic, is_redelivered, attempt, sent_at, size, \
               headers, payload, kind, is_started, handler, lane, list, state, due_at, waits_from) \
             SELECT 2, 'billing', 'filled', 'book', 0, 1, 0, 0, '', '', 'message', 0, {values} \
             FROM ({digits}) AS a, ({digits}) AS b, ({digits}) AS c LIMIT {rows}"
        );
        self.execute(&insert).await;
    }
}

/// Tells how much the database has read for a pool of one connection.
struct Meter {
    pool: Pool<Db>,
    sqlite_rows: Arc<AtomicI64>,
}

impl Meter {
    async fn new(world: &World) -> Self {
        let pool = world.fixture.pool(1).await;
        let sqlite_rows = Arc::<AtomicI64>::default();
        if let Some(pool) = (&pool as &dyn Any).downcast_ref::<SqlitePool>() {
            let rows = Arc::clone(&sqlite_rows);
            let mut conn = pool.acquire().await.unwrap();
            // SQLite only counts instructions, of which a row takes at least three.
            let count = move || rows.fetch_add(1, Relaxed) >= 0;
            conn.lock_handle().await.unwrap().set_progress_handler(3, count);
        }
        Self { pool, sqlite_rows }
    }

    async fn rows(&self) -> i64 {
        if let Some(pool) = (&self.pool as &dyn Any).downcast_ref::<MySqlPool>() {
            let show = "SHOW SESSION STATUS WHERE variable_name IN \
                ('Handler_read_next', 'Handler_read_prev', 'Handler_read_rnd_next', 'Handler_icp_attempts')";
            let counters: Vec<(String, String)> = sqlx::query_as(show).fetch_all(pool).await.unwrap();
            return counters.iter().map(|(_, rows)| rows.parse::<i64>().unwrap()).sum();
        }
        if has_one_writer() {
            return self.sqlite_rows.load(Relaxed);
        }
        self.sum_of_statistic("pg_stat_get_tuples_returned").await
    }

    /// One of PostgreSQL's counters, for the inbox and its indexes.
    async fn sum_of_statistic(&self, function: &str) -> i64 {
        let pool = (&self.pool as &dyn Any).downcast_ref::<PgPool>().unwrap();
        let flush = sqlx::raw_sql("SELECT pg_stat_force_next_flush()");
        flush.execute(pool).await.unwrap();
        let sum = format!(
            "SELECT sum({function}(oid))::int8 FROM pg_class \
             WHERE relname LIKE 'idem_inbox%' AND relnamespace = current_schema()::regnamespace"
        );
        sqlx::query_scalar(AssertSqlSafe(sum)).fetch_one(pool).await.unwrap()
    }
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p19_an_uncommitted_send_does_not_block_other_messages() {
    let world = World::new().await;
    let running = world.start();
    let mut open = world.begin_elsewhere().await;
    let late = Event::new("book", &());
    world.inbox.send(&mut open, "late", late).await.unwrap();
    // MariaDB prefers to scan a table that is small.
    for wave in 0..4 {
        world.send("book", numbered(&format!("{wave}-"), 10)).await;
        world.until_waiting(&[]).await;
    }
    assert_eq!(world.applied("").await.len(), 40);
    open.commit().await.unwrap();
    world.finish([running]).await;
    assert_eq!(world.applied("book late").await.len(), 1);
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p19_delayed_messages_with_an_uncommitted_cancel_do_not_block_other_messages() {
    let world = World::new().await;
    // These are more rows than one search returns.
    let cancelled = numbered("cancelled-", 60);
    let spared = numbered("spared-", 2);
    world.send_reminders(&cancelled).await;
    world.send_reminders(&spared).await;
    let fall_due = format!("UPDATE idem_inbox SET due_at = {LONG_AGO}");
    world.execute(&fall_due).await;
    let mut commits = world.begin_elsewhere().await;
    let mut rolls_back = world.begin_elsewhere().await;
    for (tx, ids) in [(&mut commits, &cancelled), (&mut rolls_back, &spared)] {
        for id in ids {
            assert!(world.inbox.cancel(tx, id).await.unwrap());
        }
    }
    let services = [world.start(), world.start()];
    world.send("book", numbered("", 20)).await;
    world.until_applied("book", 20).await;
    assert_eq!(world.script.count("mail"), 0);

    commits.commit().await.unwrap();
    rolls_back.rollback().await.unwrap();
    world.finish(services).await;
    assert_eq!(world.applied("mail spared").await.len(), 2);
    assert_eq!(world.script.count("mail cancelled"), 0);
}

/// The health check reports the lock.
#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p19_a_locked_inbox_row_blocks_only_the_messages_with_its_key() {
    let world = World::new().await;
    world.script.fail("book k/0", Fault::Hang);
    world.send("book", ["k/0", "k/1"]).await;
    let consumer = world.consumer(Waiting::new().lease(Duration::from_secs(1)));
    let consumer = consumer.stall_after(Duration::from_secs(2));
    let running = Running::start(world.service(consumer.on("book", book)));
    world
        .until_waiting(&[("k/0", Waits::Taken), ("k/1", Waits::Behind)])
        .await;
    let taken = world.lock_row("k/0").await;
    let asleep = world.lock_row("k/1").await;
    world.script.fix();
    running.until_health_says("keeps a row of the inbox locked").await;
    world.send("book", numbered("first-", 10)).await;
    world.until_applied("book first", 10).await;

    taken.rollback().await.unwrap();
    world.until_waiting(&[("k/1", Waits::Behind)]).await;
    world.send("book", numbered("second-", 10)).await;
    world.until_applied("book second", 10).await;
    assert_eq!(world.script.count("book k/"), 1);

    asleep.rollback().await.unwrap();
    world.finish([running]).await;
    assert_eq!(world.applied("book k/").await, ["book k/0", "book k/1"]);
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn concurrent_transactions_that_cancel_and_resend_different_ids_do_not_deadlock() {
    let world = World::new().await;
    let pool = world.fixture.pool(8).await;
    let have_cancelled = Barrier::new(8);
    let replace = async |id: String, was_sent: bool| {
        let mut tx = pool.begin().await.unwrap();
        assert_eq!(world.inbox.cancel(&mut tx, &id).await.unwrap(), was_sent);
        have_cancelled.wait().await;
        world.inbox.send(&mut tx, &id, reminder()).await.unwrap();
        tx.commit().await.unwrap();
    };
    for was_sent in [false, true] {
        join_all(numbered("remind-", 8).into_iter().map(|id| replace(id, was_sent))).await;
    }
    assert_eq!(world.entries().await.len(), 8);
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn cancel_removes_a_message_even_if_another_transaction_has_just_replaced_it() {
    let world = World::new().await;
    world.send_reminders(&["remind".to_owned()]).await;
    let mut slow = world.begin_elsewhere().await;
    let read = sqlx::raw_sql("SELECT count(*) FROM applied");
    read.execute(&mut *slow).await.unwrap();
    let mut quick = world.pool.begin().await.unwrap();
    assert!(world.inbox.cancel(&mut quick, "remind").await.unwrap());
    world.inbox.send(&mut quick, "remind", reminder()).await.unwrap();
    quick.commit().await.unwrap();

    world.inbox.cancel(&mut slow, "remind").await.unwrap();
    slow.commit().await.unwrap();
    assert_eq!(world.entries().await, []);
}

/// The caller has to run its transaction again, which then removes the message. MySQL lacks MariaDB's setting, so a trigger
/// gives the same error there.
#[super::only_on(mysql)]
#[tokio::test]
async fn under_snapshot_isolation_cancel_never_misses_a_message_that_another_transaction_has_just_replaced() {
    let world = World::new().await;
    world.send_reminders(&["remind".to_owned()]).await;
    let pool = world.fixture.pool(1).await;
    let trigger = "CREATE TRIGGER conflicts BEFORE DELETE ON idem_inbox FOR EACH ROW \
        IF @conflicts THEN SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1020; END IF";
    let set = "SET @conflicts = 1 /*M!100618 , @conflicts = 0, innodb_snapshot_isolation = ON */";
    for statement in [trigger, set] {
        sqlx::raw_sql(statement).execute(&pool).await.unwrap();
    }
    let mut slow = pool.begin().await.unwrap();
    let read = sqlx::raw_sql("SELECT count(*) FROM applied");
    read.execute(&mut *slow).await.unwrap();
    let mut quick = world.pool.begin().await.unwrap();
    assert!(world.inbox.cancel(&mut quick, "remind").await.unwrap());
    world.inbox.send(&mut quick, "remind", reminder()).await.unwrap();
    quick.commit().await.unwrap();

    let error = world.inbox.cancel(&mut slow, "remind").await.unwrap_err();
    assert!(
        error.is_transient() && format!("{error:?}").contains("1020"),
        "{error:?}"
    );
    slow.rollback().await.unwrap();

    sqlx::raw_sql("SET @conflicts = 0").execute(&pool).await.unwrap();
    let mut again = pool.begin().await.unwrap();
    assert!(world.inbox.cancel(&mut again, "remind").await.unwrap());
    again.commit().await.unwrap();
    assert_eq!(world.entries().await, []);
}

#[tokio::test]
async fn p19_a_replica_fetches_no_more_slow_messages_than_its_concurrency_limit() {
    let world = World::new().await;
    world.script.fail("book", Fault::Hang);
    world.send("book", numbered("", 48)).await;
    let mut replicas = Vec::new();
    // A handler that hangs in its transaction would keep a second replica from starting on SQLite.
    let (count, limit) = if has_one_writer() { (1, 1) } else { (3, 2) };
    for _ in 0..count {
        let pool = world.fixture.pool(5).await;
        let consumer = Inbox::new(&pool, "billing").consumer().limit(&Limit::new(limit));
        let service = Service::new(&pool, "tests").tenant(&Tenant::new(world.fixture.name()).unwrap());
        let service = service.state(world.script.clone()).consume(consumer.on("book", book));
        replicas.push(Running::start(service.pruner(None).waive("durability")));
    }
    until("a call in each place", async || {
        world.script.count("book") == count * limit
    })
    .await;
    let taken = Filter::all().state(Waits::Taken).list(&world.pool, 48).await.unwrap();
    assert_eq!(taken.len(), count * limit);
    world.script.fix();
    world.finish(replicas).await;
    assert_eq!(world.applied("").await.len(), 48);
}

/// The health check reports the snapshot.
#[super::only_on(postgres)]
#[tokio::test]
async fn p19_a_long_running_snapshot_does_not_make_fetching_from_the_inbox_more_expensive() {
    let world = World::new().await;
    let mut dump = world.begin_elsewhere().await;
    let snapshot = sqlx::raw_sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM applied");
    snapshot.execute(&mut *dump).await.unwrap();
    let done = format!("'', NULL, 'message', 'ready', {LONG_AGO}, {LONG_AGO}");
    world.fill(20_000, &done).await;
    world.execute("DELETE FROM idem_inbox; ANALYZE idem_inbox").await;

    // Other connections report their reads late, which can only raise a figure.
    let meter = Meter::new(&world).await;
    let mut subscription = Subscription::new(Queue::new(&meter.pool, "billing"), Duration::from_mins(1));
    let mut buffers = Vec::new();
    for id in numbered("key-", 20) {
        world.send("book", [format!("{id}/0")]).await;
        let before = meter.sum_of_statistic("pg_stat_get_blocks_fetched").await;
        until("the message", async || {
            let taken = subscription.take(&[("", 1)], true, 1000).await.unwrap().rows;
            let done: Vec<_> = taken.iter().map(|row| (row.position, None)).collect();
            subscription.settle(&done).await.unwrap();
            !done.is_empty()
        })
        .await;
        buffers.push(meter.sum_of_statistic("pg_stat_get_blocks_fetched").await - before);
    }
    // A search that starts at the beginning is still made now and then.
    assert!(buffers.iter().any(|buffers| *buffers < 100), "{buffers:?}");

    let running = Running::start(world.service(world.routes(Waiting::new().lease(Duration::from_secs(1)))));
    until("the warning", async || {
        running.monitor.health().findings.concat().contains("an old snapshot")
    })
    .await;
    // A transaction that commits late looks like this.
    world.send_reminders(&["woken".to_owned()]).await;
    let wake = format!("UPDATE idem_inbox SET due_at = {LONG_AGO}");
    world.execute(&wake).await;
    world.finish([running]).await;
    assert_eq!(world.applied("").await, ["mail woken"]);
}

#[tokio::test]
async fn p19_startup_does_not_scan_a_large_backlog_of_delayed_messages() {
    let world = World::new().await;
    let delayed = format!("'', a.n * 900 + b.n * 30 + c.n, 'delayed', 'delayed', {FAR_AHEAD}, {FAR_AHEAD}");
    world.fill(25_000, &delayed).await;
    world.send("book", ["a"]).await;
    let meter = Meter::new(&world).await;
    let queue = Queue::new(&meter.pool, "billing");
    let mut subscription = Subscription::new(queue.clone(), Duration::from_mins(1));

    let mut readings = vec![meter.rows().await];
    idem::doctor(&meter.pool).await.unwrap();
    readings.push(meter.rows().await);
    Pruner::new(&meter.pool).run_once().await.unwrap();
    readings.push(meter.rows().await);
    queue.handlers_with_copies().await.unwrap();
    readings.push(meter.rows().await);
    subscription.keep(&[""]).await.unwrap();
    assert_eq!(subscription.take(&[("", 8)], true, 1000).await.unwrap().rows.len(), 1);
    readings.push(meter.rows().await);
    let rows: Vec<i64> = readings.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(rows.iter().all(|rows| *rows < 20_000), "{rows:?}");
}

#[tokio::test]
async fn p22_finding_the_first_row_of_a_long_key_does_not_read_the_others() {
    let world = World::new().await;
    let lists = [
        ("", 1, "message"),
        ("", 1, "event"),
        ("", 2, "delayed"),
        ("books", 3, "copy"),
    ];
    for (handler, lane, list) in lists {
        let rows = format!("'{handler}', {lane}, '{list}', 'ready', {LONG_AGO}, {LONG_AGO}");
        world.fill(6000, &rows).await;
    }
    let meter = Meter::new(&world).await;
    let queue = Queue::new(&meter.pool, "billing");

    let mut readings = vec![meter.rows().await];
    for handler in ["", "books"] {
        let mut subscription = Subscription::new(queue.clone(), Duration::from_mins(1));
        let taken = subscription.take(&[(handler, 4)], true, 1000).await.unwrap().rows;
        assert_eq!(taken.len(), 1);
        subscription.settle(&[(taken[0].position, None)]).await.unwrap();
        readings.push(meter.rows().await);
    }
    assert_eq!(queue.look_up(&[3], &[]).await.unwrap().lanes.len(), 1);
    readings.push(meter.rows().await);
    assert_eq!(queue.read_lane(3, 0, 4).await.unwrap().len(), 4);
    readings.push(meter.rows().await);
    let rows: Vec<i64> = readings.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(rows.iter().all(|rows| *rows < 2000), "{rows:?}");
}

#[derive(Debug)]
struct ClosedGate;

impl TimerGate for ClosedGate {
    fn waits<'a>(&'a self, timers: &'a [Taken]) -> BoxFuture<'a, Vec<Result<Option<TimerWait>, String>>> {
        panic!("{} held timers were read", timers.len());
    }

    fn awaited_handlers(&self) -> Vec<AwaitedHandler> {
        vec![AwaitedHandler {
            queue: "billing".to_owned(),
            consumer: "books".to_owned(),
            is_paused: false,
        }]
    }

    fn inboxes(&self) -> Vec<String> {
        Vec::new()
    }

    fn feed(&self) -> Option<&Feed> {
        None
    }
}

#[tokio::test]
async fn p22_a_cycle_reads_one_page_of_the_held_timers_however_many_there_are() {
    let world = World::new().await;
    let copy = format!("'books', NULL, 'copy', 'failed', {FAR_AHEAD}, {LONG_AGO}");
    world.fill(1, &copy).await;
    let lane = "a.n * 900 + b.n * 30 + c.n";
    world
        .fill(25_000, &format!("'', {lane}, 'delayed', 'behind', NULL, {LONG_AGO}"))
        .await;
    world
        .execute("UPDATE idem_inbox SET awaited_row = 1 WHERE id > 1")
        .await;
    world.send("book", ["a"]).await;
    let meter = Meter::new(&world).await;
    let mut subscription = Subscription::new(Queue::new(&meter.pool, "billing"), Duration::from_mins(1));
    subscription.set_timer_gate(Box::new(ClosedGate));

    let before = meter.rows().await;
    subscription.keep(&[""]).await.unwrap();
    let taken = subscription.take(&[("", 8)], true, 1000).await.unwrap().rows;
    assert_eq!(Vec::from_iter(taken.iter().map(|row| &row.id)), ["a"]);
    let rows = meter.rows().await - before;
    assert!(rows < 20_000, "{rows}");
}

#[tokio::test]
async fn p23_counting_a_process_s_copies_does_not_read_those_of_other_handlers() {
    let world = World::new().await;
    for (handler, count) in [("absent", 25_000), ("mail", 3)] {
        let copy = format!("'{handler}', NULL, 'started', 'failed', {FAR_AHEAD}, {LONG_AGO}");
        world.fill(count, &copy).await;
    }
    let meter = Meter::new(&world).await;
    let queue = Queue::new(&meter.pool, "billing");

    let before = meter.rows().await;
    assert_eq!(queue.handlers_with_copies().await.unwrap(), ["absent", "mail"]);
    assert_eq!(queue.count_copies(&["mail".to_owned()]).await.unwrap(), 3);
    let rows = meter.rows().await - before;
    assert!(rows < 1000, "{rows}");
}

#[tokio::test]
async fn p19_a_message_without_a_due_time_is_found_without_scanning_the_whole_inbox_at_once() {
    let world = World::new().await;
    let first = format!("'', 7, 'started', 'failed', {FAR_AHEAD}, {LONG_AGO}");
    world.fill(1, &first).await;
    world
        .fill(25_000, &format!("'', 7, 'message', 'ready', NULL, {LONG_AGO}"))
        .await;
    world.send("book", ["k/0"]).await;
    world
        .execute("UPDATE idem_inbox SET due_at = NULL WHERE message_id = 'k/0'")
        .await;
    let meter = Meter::new(&world).await;
    let mut subscription = Subscription::new(Queue::new(&meter.pool, "billing"), Duration::from_mins(1));
    let before = meter.rows().await;
    subscription.keep(&[""]).await.unwrap();
    let rows = meter.rows().await - before;
    assert!(rows < 20_000, "{rows}");
    until("the sleeper", async || {
        subscription.keep(&[""]).await.unwrap();
        let taken = subscription.take(&[("", 8)], true, 1000).await.unwrap().rows;
        taken.iter().any(|row| row.id == "k/0")
    })
    .await;
    let report = idem::doctor(&world.pool).await.unwrap().to_string();
    assert!(report.contains("the inbox `billing` has at least"), "{report}");
}

#[tokio::test]
async fn p19_the_pruner_keeps_a_claim_while_an_older_message_in_any_state_is_in_the_inbox() {
    let world = World::new().await;
    world.send("book", ["a"]).await;
    world.finish([world.start()]).await;
    world
        .execute("UPDATE processed_messages SET processed_at = '2020-01-01 00:00:00'")
        .await;
    let pruner = Pruner::new(&world.pool);
    for kind in [
        format!("'', NULL, 'message', 'ready', {LONG_AGO}"),
        format!("'', NULL, 'started', 'failed', {FAR_AHEAD}"),
        format!("'', -7, 'started', 'ready', {FAR_AHEAD}"),
        format!("'', 7, 'unordered', 'failed', {FAR_AHEAD}"),
        "'', 7, 'message', 'ready', NULL".to_owned(),
        "'', 7, 'yielding', 'behind', NULL".to_owned(),
        format!("'books', NULL, 'copy', 'failed', {FAR_AHEAD}"),
    ] {
        world.fill(1, &format!("{kind}, {LONG_AGO}")).await;
        assert_eq!(pruner.run_once().await.unwrap().claims, 0, "{kind}");
        world.execute("DELETE FROM idem_inbox").await;
    }
    assert_eq!(pruner.run_once().await.unwrap().claims, 1);
}

#[tokio::test]
async fn a_send_error_does_not_suggest_migrating_when_the_table_exists() {
    let world = World::new().await;
    world
        .execute("CREATE UNIQUE INDEX one_row ON idem_inbox (version)")
        .await;
    world.send("book", ["a"]).await;
    let mut tx = world.pool.begin().await.unwrap();
    let error = world.inbox.send(&mut tx, "b", reminder()).await.unwrap_err();
    assert!(!error.to_string().contains("migrate"), "{error}");
}

/// Following that advice works, also with concurrent callers.
#[super::only_on(sqlite)]
#[tokio::test]
async fn a_sqlite_lock_error_on_send_recommends_idem_begin() {
    let world = World::new().await;
    let pool = Pool::<Db>::connect(&world.fixture.url).await.unwrap();
    let read = || sqlx::raw_sql("SELECT count(*) FROM applied");
    let writer = idem::begin(&pool).await.unwrap();
    let mut reader = pool.begin().await.unwrap();
    read().execute(&mut *reader).await.unwrap();
    let error = world.inbox.send(&mut reader, "a", reminder()).await.unwrap_err();
    let error = error.to_string();
    assert!(error.contains("`idem::begin`") && !error.contains("migrate"), "{error}");
    reader.rollback().await.unwrap();
    writer.rollback().await;

    let running = world.start();
    let requests = async |caller: String| {
        for id in numbered(&caller, 5) {
            let mut tx = idem::begin(&pool).await.unwrap();
            read().execute(&mut *tx).await.unwrap();
            world.inbox.send(&mut tx, &id, Event::new("book", &())).await.unwrap();
            tx.commit().await.unwrap();
        }
    };
    join_all(numbered("caller-", 8).into_iter().map(requests)).await;
    world.finish([running]).await;
    assert_eq!(world.applied("").await.len(), 40);
}

/// Searches for the messages of other types than `book`, and settles them, until one is found. Returns its id.
async fn next_beside_books(subscription: &mut Subscription<Db>) -> String {
    let topics = ["book".to_owned()].into();
    let books = [TypeGroup {
        id: 1,
        topics: &topics,
        room: 0,
    }];
    let mut found = Vec::new();
    until("a message of another type", async || {
        subscription.keep(&[""]).await.unwrap();
        found = subscription.take_by_type(&books, 1, true, 1000).await.unwrap().rows;
        !found.is_empty()
    })
    .await;
    subscription.settle(&[(found[0].position, None)]).await.unwrap();
    found.remove(0).id
}

/// All rows of the backlog have one due time, as after `idem inbox run`, so only their ids tell them apart.
#[tokio::test]
async fn p22_a_search_for_other_types_reads_past_a_backlog_only_once() {
    let world = World::new().await;
    let due = format!("'', NULL, 'message', 'ready', {LONG_AGO}, {LONG_AGO}");
    world.fill(27_000, &due).await;
    world.send("mail", ["between"]).await;
    let move_back = format!("UPDATE idem_inbox SET due_at = {LONG_AGO} WHERE message_id = 'between'");
    world.execute(&move_back).await;
    world.fill(27_000, &due).await;
    world.send("mail", ["k/0", "k/1"]).await;

    let meter = Meter::new(&world).await;
    let mut subscription = Subscription::new(Queue::new(&meter.pool, "billing"), Duration::from_mins(1));
    for id in ["between", "k/0", "k/1"] {
        assert_eq!(next_beside_books(&mut subscription).await, id);
    }
    let mut rows = Vec::new();
    for id in numbered("later-", 9) {
        world.send("mail", [&id]).await;
        let before = meter.rows().await;
        assert_eq!(next_beside_books(&mut subscription).await, id);
        rows.push(meter.rows().await - before);
    }
    // A sweep still reads a step of the backlog now and then.
    rows.sort_unstable();
    assert!(rows[4] < 2000, "{rows:?}");
}

#[tokio::test]
async fn p22_a_message_that_commits_late_is_found_beside_a_backlog() {
    let world = World::new().await;
    world
        .fill(2000, &format!("'', NULL, 'message', 'ready', {LONG_AGO}, {LONG_AGO}"))
        .await;
    world.send("mail", ["first"]).await;
    let mut subscription = Subscription::new(Queue::new(&world.pool, "billing"), Duration::from_mins(1));
    assert_eq!(next_beside_books(&mut subscription).await, "first");

    // A row that is due in the past looks like one whose transaction took that long.
    for (id, due_at) in [("late", "due_at - 5000"), ("released", LONG_AGO)] {
        let mut tx = idem::begin(&world.pool).await.unwrap();
        world.inbox.send(&mut tx, id, Event::new("mail", &())).await.unwrap();
        let move_back = format!("UPDATE idem_inbox SET due_at = {due_at} WHERE message_id = '{id}'");
        sqlx::raw_sql(AssertSqlSafe(move_back)).execute(&mut *tx).await.unwrap();
        tx.commit().await.unwrap();
        assert_eq!(next_beside_books(&mut subscription).await, id);
    }
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p22_a_locked_row_beside_a_backlog_is_passed_over_and_found_again() {
    let world = World::new().await;
    world
        .fill(2000, &format!("'', NULL, 'message', 'ready', {LONG_AGO}, {LONG_AGO}"))
        .await;
    world.send("mail", ["locked", "free"]).await;
    let lock = world.lock_row("locked").await;
    let mut subscription = Subscription::new(Queue::new(&world.pool, "billing"), Duration::from_mins(1));
    assert_eq!(next_beside_books(&mut subscription).await, "free");
    lock.rollback().await.unwrap();
    assert_eq!(next_beside_books(&mut subscription).await, "locked");
}

#[tokio::test]
async fn p22_a_message_that_commits_late_is_found_beside_a_backlog_soon_after_the_database_has_been_slow() {
    let world = World::new().await;
    world
        .fill(2000, &format!("'', NULL, 'message', 'ready', {LONG_AGO}, {LONG_AGO}"))
        .await;
    let pool = world.fixture.pool(1).await;
    let mut subscription = Subscription::new(Queue::new(&pool, "billing"), Duration::from_mins(1));
    world.send("mail", ["first"]).await;
    assert_eq!(next_beside_books(&mut subscription).await, "first");

    // Each of the three sweeps gets a turn that is slow, because it has to wait for the connection.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let topics = ["book".to_owned()].into();
    let books = [TypeGroup {
        id: 1,
        topics: &topics,
        room: 0,
    }];
    for _ in 0..3 {
        let connection = pool.acquire().await.unwrap();
        let release = async {
            tokio::time::sleep(Duration::from_secs(4)).await;
            drop(connection);
        };
        let (leased, ()) = tokio::join!(subscription.take_by_type(&books, 1, true, 1000), release);
        assert!(leased.unwrap().rows.is_empty());
    }

    world.send("mail", ["late"]).await;
    world
        .execute("UPDATE idem_inbox SET due_at = due_at - 20000 WHERE message_id = 'late'")
        .await;
    assert_eq!(next_beside_books(&mut subscription).await, "late");
}
