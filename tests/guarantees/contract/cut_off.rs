//! P5: a call that is dropped during a statement of its body ends that statement, and so releases its locks.
//!
//! Nothing else ends the statements here for as long as a test waits.

use std::time::Duration;

use idem::delivery::Workers;
use idem::{Unprepared, Worker};
use idem_tests::consuming::until;
use idem_tests::{Proxy, Wire};

use crate::contract::*;

const UPDATE: &str = "UPDATE conflicts SET n = n + 1 WHERE id = 1";
const UPDATES: &str = "SELECT n FROM conflicts WHERE id = 1";
const LOCK_OTHER_ROW: &str = "UPDATE conflicts SET n = n + 1 WHERE id = 2";

/// Updates a row, and then runs a statement that does not end, if there is one.
async fn work(tx: &mut Conn, blocker: Option<&str>) -> Result<(), Fail> {
    run(tx, UPDATE).await?;
    if let Some(blocker) = blocker {
        run(tx, db::WAIT_A_DAY).await?;
        run(tx, format!("{blocker} /* blocks */")).await?;
    }
    Ok(())
}

#[idempotent(key = "id", consumer = "plain", allow_shared_consumer)]
async fn plain(#[tx] tx: &mut Conn, id: &str, blocker: Option<&str>) -> Result<(), Fail> {
    work(tx, blocker).await
}

#[idempotent(key = "id", consumer = "transaction", allow_shared_consumer)]
async fn in_transaction(tx: &mut Transaction<'_, Db>, id: &str, blocker: Option<&str>) -> Result<(), Fail> {
    work(tx, blocker).await
}

#[idempotent(
    key = "id",
    consumer = "replay",
    allow_shared_consumer,
    replay,
    retries = 2,
    isolation = "read committed"
)]
async fn replayed(#[tx] tx: &mut Conn, id: &str, blocker: Option<&str>) -> Result<(), Fail> {
    work(tx, blocker).await
}

#[idempotent(key = "id", consumer = "version", version = "version")]
async fn versioned(#[tx] tx: &mut Conn, id: &str, version: i64, blocker: Option<&str>) -> Result<(), Fail> {
    work(tx, blocker).await
}

#[idempotent(key = "id", consumer = "batch", allow_shared_consumer, each = "id in ids")]
async fn batched(#[tx] tx: &mut Conn, ids: Vec<&str>, blocker: Option<&str>) -> Result<(), Fail> {
    assert_eq!(ids.len(), 1);
    work(tx, blocker).await
}

#[idempotent(key = "id", consumer = "group", allow_shared_consumer, coalesce)]
async fn coalesced(#[tx] tx: &mut Conn, id: &str, blocker: Option<&str>) -> Result<(), Fail> {
    work(tx, blocker).await
}

impl Test {
    async fn with_rows(connections: u32) -> Self {
        let test = Self::new(connections).await;
        sqlx::raw_sql(db::CONFLICTS).execute(&test.pool).await.unwrap();
        test
    }

    async fn until_blocked(&self, statements: i64) {
        let what = format!("{statements} blocked statements");
        until(&what, async || self.number(db::BLOCKED).await == statements).await;
    }

    /// Drops the call once its statement is blocked.
    async fn cut_off(&self, call: impl Future<Output = ()>) {
        tokio::select! {
            () = call => panic!("the call has ended"),
            () = self.until_blocked(1) => {}
        }
    }

    /// Calls with a statement that blocks, between two calls without one. The first of those lets idem take its shortcuts.
    async fn assert_statement_ends(&self, blocker: &str, mut call: impl AsyncFnMut(&str, Option<&str>)) {
        let before = self.number(UPDATES).await;
        call(&format!("first {before}"), None).await;
        let id = format!("second {before}");
        self.cut_off(call(&id, Some(blocker))).await;
        self.until_blocked(0).await;
        call(&id, None).await;
        assert_eq!(self.number(UPDATES).await, before + 2);
    }
}

fn assert_processed(result: Result<Outcome<()>, Fail>) {
    assert_eq!(result.unwrap(), Outcome::Processed(()));
}

#[tokio::test]
async fn p5_a_call_dropped_in_a_slow_query_or_a_lock_wait_ends_it_from_every_source() {
    let test = Test::with_rows(2).await;
    let mut holder = test.fixture.pool(1).await.begin().await.unwrap();
    run(&mut holder, LOCK_OTHER_ROW).await.unwrap();
    let pool = &test.pool;
    for blocker in [db::SLOW, LOCK_OTHER_ROW] {
        test.assert_statement_ends(blocker, async |id, blocker| {
            assert_processed(plain(pool, id, blocker).await);
        })
        .await;
    }
    test.assert_statement_ends(LOCK_OTHER_ROW, async |id, blocker| {
        assert_processed(plain(Unprepared(pool), id, blocker).await);
    })
    .await;
    let workers = Workers::new(pool, 1);
    test.assert_statement_ends(LOCK_OTHER_ROW, async |id, blocker| {
        assert_processed(plain(workers.clone(), id, blocker).await);
    })
    .await;
    let mut worker = Worker::new(pool);
    test.assert_statement_ends(LOCK_OTHER_ROW, async |id, blocker| {
        assert_processed(plain(&mut worker, id, blocker).await);
    })
    .await;
}

#[tokio::test]
async fn p5_a_call_dropped_in_a_slow_query_ends_it_with_every_kind_of_claim() {
    let test = Test::with_rows(2).await;
    let pool = &test.pool;
    for kind in ["transaction", "replay", "version", "batch", "group", "once"] {
        println!("{kind}");
        test.assert_statement_ends(db::SLOW, async |id, blocker| match kind {
            "transaction" => assert_processed(in_transaction(pool, id, blocker).await),
            "replay" => assert_processed(replayed(pool, id, blocker).await),
            "version" => assert_processed(versioned(pool, id, 1, blocker).await),
            "batch" => drop(batched(pool, vec![id], blocker).await.unwrap()),
            "group" => assert_processed(coalesced(pool, id, blocker).await),
            _ => assert_processed(db::once(pool, "once", id, async |tx: &mut Conn| work(tx, blocker).await).await),
        })
        .await;
    }
}

#[tokio::test]
async fn p5_thirty_dropped_calls_leave_no_query_behind_and_the_pool_of_ten_usable() {
    let test = Test::with_rows(10).await;
    for round in 0..3 {
        let calls = (0..10).map(|number| {
            let slow = async |tx: &mut Conn| run(tx, format!("{} /* blocks */", db::SLOW)).await;
            db::once(&test.pool, "slow", (round, number), slow)
        });
        let blocked_for_long = async {
            test.until_blocked(10).await;
            // After a second, a statement that cannot be ended would count against the pool.
            tokio::time::sleep(Duration::from_secs(1)).await;
        };
        tokio::select! {
            ended = futures_util::future::join_all(calls) => panic!("{ended:?}"),
            () = blocked_for_long => {}
        }
        test.until_blocked(0).await;
    }
    assert_processed(plain(&test.pool, "unrelated", None).await);
    test.assert_pool_is_clean("after the dropped calls").await;
}

async fn behind_proxy(wire: Wire) -> (Test, Proxy) {
    let mut test = Test::with_rows(1).await;
    let proxy = Proxy::start(wire, &test.fixture.url, Duration::from_millis(1)).await;
    let url = proxy.url(&test.fixture.url);
    test.pool = test.fixture.options(1).connect(&url).await.unwrap();
    (test, proxy)
}

/// The proxy makes the server look like PostgreSQL 13, which does not know the setting.
#[db::only_on(postgres)]
#[tokio::test]
async fn p5_a_server_without_the_connection_check_still_takes_deliveries() {
    let (test, proxy) = behind_proxy(Wire::Postgres).await;
    proxy.replace("client_connection_check_interval", "client_connection_check_unknown_");
    assert_processed(plain(&test.pool, "a", None).await);
    assert_processed(replayed(&test.pool, "a", None).await);
    let mut worker = Worker::new(&test.pool);
    for id in ["b", "c", "d"] {
        assert_processed(plain(&mut worker, id, None).await);
    }
    assert_eq!(test.number(UPDATES).await, 5);
}

#[db::only_on(mysql)]
#[tokio::test]
async fn p10_a_call_dropped_after_its_commit_was_sent_kills_nothing() {
    let (test, proxy) = behind_proxy(Wire::MySql).await;
    let mut call = Box::pin(plain(&test.pool, "a", None));
    until("the COMMIT", async || {
        // Look before each poll, so that the call never reads the answer.
        let has_committed = proxy.take().1.iter().any(|sql| sql.contains("; COMMIT"));
        if !has_committed {
            assert!(idem_tests::poll_times(1, &mut call).await.is_none());
        }
        has_committed
    })
    .await;
    drop(call);

    // The pool's only connection comes back once idem has dealt with the dropped one.
    drop(test.pool.acquire().await.unwrap());
    let (_, statements) = proxy.take();
    let tries_to_kill = |sql: &String| sql.contains("processlist") || sql.contains("KILL");
    assert!(!statements.iter().any(tries_to_kill), "{statements:#?}");
    assert_eq!(plain(&test.pool, "a", None).await.unwrap(), Outcome::Duplicate);
}

/// A server that has restarted numbers its sessions from the start, under the same name.
#[db::only_on(mysql)]
#[tokio::test]
async fn p10_a_dropped_call_does_not_kill_the_client_that_has_its_sessions_id_after_a_restart() {
    use idem_tests::own::{MariaDb, Settings};
    use sqlx::Connection as _;

    let mut server = MariaDb::start(Settings::default());
    let url = server.url("test");
    let connect = async || Conn::connect(&url).await.unwrap();
    let blocked = async || number(&mut connect().await, db::BLOCKED).await.unwrap();
    // Use up more ids than the restarted server will.
    for _ in 0..100 {
        connect().await.close().await.unwrap();
    }
    let pool = sqlx::pool::PoolOptions::<Db>::new().max_connections(1);
    let pool = pool.connect(&url).await.unwrap();
    db::migrate(&pool).await.unwrap();
    sqlx::raw_sql(db::CONFLICTS).execute(&pool).await.unwrap();
    let id = number(&mut pool.acquire().await.unwrap(), db::CONNECTION_ID)
        .await
        .unwrap();

    // The call is not polled during the restart, so it does not notice.
    let mut call = Box::pin(plain(&pool, "a", Some(db::SLOW)));
    tokio::select! {
        ended = &mut call => panic!("{ended:?}"),
        () = until("the statement", async || blocked().await == 1) => {}
    }
    server.restart_immediate();
    let mut stranger = loop {
        let mut conn = connect().await;
        let its_id = number(&mut conn, db::CONNECTION_ID).await.unwrap();
        assert!(its_id <= id);
        if its_id == id {
            break conn;
        }
    };

    let drop_the_call = async {
        until("the stranger's statement", async || blocked().await == 1).await;
        drop(call);
        drop(pool.acquire().await.unwrap());
        assert_eq!(blocked().await, 1);
    };
    tokio::select! {
        ended = run(&mut stranger, format!("{} /* blocks */", db::SLOW)) => panic!("{ended:?}"),
        () = drop_the_call => {}
    }
}
