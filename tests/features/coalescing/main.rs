//! `coalesce` on each database: the promises hold for every member of a group, whatever its neighbours do.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod limits;
mod mutable_results;
mod reruns;
mod service;

mod postgres {
    use idem_tests_macros::postgres as only_on;

    type Db = sqlx::Postgres;
    type Conn = sqlx::PgConnection;
    const WIRE: Option<idem_tests::Wire> = Some(idem_tests::Wire::Postgres);
    /// The request that is only a COMMIT, after the last byte of its length.
    const COMMIT: &str = "\x0bCOMMIT\0";
    /// What a body may run after its write, in addition to [`MISDEEDS`].
    const OWN_MISDEEDS: &[&str] = &[
        "ROLLBACK AND CHAIN",
        "COMMIT AND CHAIN",
        "CLOSE ALL",
        "SET LOCAL search_path = pg_catalog",
        "SET search_path = pg_catalog",
        "ROLLBACK; SET search_path = pg_catalog",
        "SET TRANSACTION READ ONLY",
    ];
    /// The statements that give a session each isolation level. Groups form at the first.
    const LEVELS: &[&str] = &[
        "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL READ COMMITTED",
        "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ",
        "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE",
    ];
    const DEFERRED: &str = "DEFERRABLE INITIALLY DEFERRED";
    const SLOW_QUERY: &str = "SELECT pg_sleep(1)";
    const LIMITS: &str = "SELECT concat(current_setting('lock_timeout'), current_setting('statement_timeout'))";
    include!("world.rs");
    include!("cases.rs");
    include!("programs.rs");
    include!("comparison.rs");
    include!("results.rs");
    include!("results_postgres.rs");

    #[tokio::test]
    async fn p1_a_manual_commit_in_a_shared_transaction_loses_none_of_the_other_messages() {
        let world = World::new(1).await;
        for act in [Act::Sql, Act::SqlThenPanic].map(|act| act("CLOSE ALL; COMMIT")) {
            world.clear().await;
            let results = world.together(&[Act::Pay, act, Act::Pay]).await;
            assert!(results.iter().all(Result::is_ok), "{results:?}");
            assert_eq!(world.effects().await, ["0", "1", "2"]);
            // The offender has committed before its event was written, as it would have alone.
            assert_eq!(
                world.texts("SELECT aggregateid FROM outbox ORDER BY 1").await,
                ["0", "2"]
            );
        }
    }

    #[tokio::test]
    async fn a_session_setting_committed_by_a_handler_does_not_affect_the_next_delivery() {
        let world = World::new(1).await;
        let commits = [
            "SET search_path = pg_catalog; COMMIT",
            "SET search_path = pg_catalog; COMMIT AND CHAIN",
        ];
        for act in commits.map(Act::Sql).into_iter().chain(commits.map(Act::SqlThenPanic)) {
            world.clear().await;
            assert!(world.deliver("0", act).await.is_err(), "{act:?}");
            let next = world.deliver("1", Act::Pay).await;
            assert!(is_processed(&next), "{act:?}: {next:?}");
        }
    }

    #[tokio::test]
    async fn p2_a_shared_transaction_undoes_a_change_that_a_local_setting_hid() {
        const HIDDEN_CHANGE: &str = "SELECT set_config('search_path', 'pg_catalog', false), \
            set_config('search_path', own, true) FROM current_setting('search_path') AS own";
        let world = World::new(1).await;
        let results = world.together(&[Act::Pay, Act::Sql(HIDDEN_CHANGE), Act::Pay]).await;
        for result in results {
            assert_eq!(
                result.unwrap(),
                Outcome::Processed(3),
                "the calls have formed one group"
            );
        }
        assert_eq!(world.deliver("1", Act::Pay).await.unwrap(), Outcome::Duplicate);
    }

    #[tokio::test]
    async fn waiting_calls_are_divided_evenly_among_the_connections() {
        #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, coalesce)]
        async fn transaction_of(#[tx] tx: &mut Conn, id: usize) -> anyhow::Result<i64> {
            Ok(sqlx::query_scalar("SELECT txid_current()").fetch_one(tx).await?)
        }
        let world = World::new(2).await;
        for ids in [0..22, 22..44] {
            let mut sizes = HashMap::<Option<i64>, usize>::new();
            for result in world.at_once(ids.map(|id| transaction_of(&world.pool, id))).await {
                *sizes.entry(result.unwrap().value()).or_default() += 1;
            }
            assert_eq!(sizes.values().max(), Some(&11), "{sizes:?}");
        }
    }

    #[tokio::test]
    async fn slow_calls_with_the_same_coalesce_key_fall_back_to_running_concurrently() {
        use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

        #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, coalesce = "world.lane")]
        async fn slow(#[tx] tx: &mut Conn, world: &World, id: usize, open: &AtomicUsize) -> anyhow::Result<usize> {
            let together = open.fetch_add(1, SeqCst) + 1;
            let slept = run(tx, "SELECT pg_sleep(0.2)").await;
            open.fetch_sub(1, SeqCst);
            Ok(slept.map(|()| together)?)
        }
        // The groups are either too slow, or ruled out.
        for level in &LEVELS[..2] {
            let mut world = World::new(1).await;
            let open = AtomicUsize::new(0);
            world.reconnect(options(&world.fixture, 4, level));
            set_turn_limit(&world.pool, Duration::from_secs(3));
            let results = join_all((0..40).map(|id| slow(&world.pool, &world, id, &open))).await;
            let most = results.into_iter().map(|result| result.unwrap().value().unwrap()).max();
            assert!(most > Some(1), "{level}");
        }
    }

    #[tokio::test]
    async fn queued_calls_run_oldest_first_even_if_they_share_a_coalesce_key() {
        #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, coalesce = "&id[..1]")]
        async fn append(#[tx] tx: &mut Conn, id: &str, order: &Mutex<Vec<String>>) -> anyhow::Result<()> {
            order.lock().unwrap().push(id.to_owned());
            Ok(run(tx, "SELECT 1").await?)
        }
        // At this level no groups form, once the first has found that out.
        let mut world = World::new(1).await;
        let order = Mutex::default();
        world.reconnect(options(&world.fixture, 1, LEVELS[1]));
        world
            .at_once(["x0", "y0"].map(|id| append(&world.pool, id, &order)))
            .await;
        let ids = ["a0", "a1", "a2", "b0", "c0"];
        world.at_once(ids.map(|id| append(&world.pool, id, &order))).await;
        assert_eq!(order.lock().unwrap()[2..], ids);
    }

    #[tokio::test]
    async fn metrics_count_each_delivery_once_when_a_shared_transaction_is_rolled_back() {
        let recorder = recorder();
        let world = World::new(1).await;
        let _recording = metrics::set_default_local_recorder(&recorder);
        world.together(&[Act::Pay, Act::Fail, Act::Pay]).await;
        let page = recorder.handle().render();
        for line in [
            r#"idem_group_size_sum{consumer="billing"} 3"#,
            r#"idem_group_size_count{consumer="billing"} 1"#,
            r#"idem_group_fallbacks_total{consumer="billing",reason="body"} 1"#,
            r#"idem_deliveries_total{consumer="billing",outcome="processed"} 2"#,
            r#"idem_deliveries_total{consumer="billing",outcome="failed"} 1"#,
        ] {
            assert!(page.lines().any(|actual| actual == line), "{line} is not in {page}");
        }
    }

    #[tokio::test]
    async fn p1_a_handler_that_ignores_a_lock_timeout_is_rerun_instead_of_committed() {
        let world = World::new(1).await;
        set_turn_limit(&world.pool, Duration::from_secs(2));
        let mut holder = world.observer.begin().await.unwrap();
        run(&mut holder, "LOCK effects").await.unwrap();
        let release = async {
            idem_tests::consuming::until("a run alone", async || world.runs("0") > 1).await;
            holder.rollback().await.unwrap();
        };
        let (results, ()) = tokio::join!(world.together(&[Act::Tolerant, Act::Tolerant]), release);
        assert!(results.iter().all(is_processed), "{results:?}");
        assert_eq!(world.effects().await, ["0", "1"]);
    }
}

mod mysql {
    use idem_tests_macros::mysql as only_on;

    type Db = sqlx::MySql;
    type Conn = sqlx::MySqlConnection;
    const WIRE: Option<idem_tests::Wire> = Some(idem_tests::Wire::MySql);
    const COMMIT: &str = "XA COMMIT";
    const OWN_MISDEEDS: &[&str] = &[
        "CREATE TABLE IF NOT EXISTS more (n int)",
        "START TRANSACTION",
        "SET autocommit = 1",
        "LOCK TABLES effects WRITE",
        "USE information_schema",
        "SET timestamp = 1000",
        "PREPARE back FROM 'ROLLBACK TO SAVEPOINT left_behind'; EXECUTE back",
        "BEGIN NOT ATOMIC ROLLBACK TO SAVEPOINT left_behind; END",
    ];
    const LEVELS: &[&str] = &[
        "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
        "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
        "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE",
    ];
    const DEFERRED: &str = "";
    const SLOW_QUERY: &str = "DO SLEEP(1)";
    const LIMITS: &str = "SELECT CAST(CONCAT(@@wait_timeout, @@innodb_lock_wait_timeout, @@autocommit) AS CHAR)";
    include!("world.rs");
    include!("cases.rs");
    include!("programs.rs");
    include!("comparison.rs");
    include!("results.rs");
    include!("results_mysql.rs");

    /// A group that begins with these acts. On MariaDB, only the first member waits for locks.
    fn led_by(act: Act, next: Act) -> [Act; 9] {
        let mut acts = [Act::Pay; 9];
        acts[..2].copy_from_slice(&[act, next]);
        acts
    }

    #[tokio::test]
    async fn p1_an_error_from_one_handlers_abandoned_statement_does_not_reach_the_next_handler() {
        let world = World::new(1).await;
        let mut acts = led_by(Act::Abandon("DO SLEEP(0.1); SELECT nonsense"), Act::Careless);
        acts.rotate_right(4);
        let results = world.together(&acts).await;
        assert!(results.iter().all(is_processed), "{results:?}");
        world.assert_done(&NINE, acts).await;
    }

    #[tokio::test]
    async fn p1_a_shared_transaction_is_rerun_if_a_handler_ignores_a_deadlock_error() {
        let world = World::new(1).await;
        let mut holder = world.observer.acquire().await.unwrap();
        // The server's victim is the transaction that has written less.
        let hold = format!(
            "CREATE TABLE locks (id int PRIMARY KEY, n int); INSERT INTO locks VALUES (1, 0), (2, 0); \
             CREATE TABLE ballast (n int); BEGIN; INSERT INTO ballast VALUES (0){}; UPDATE locks SET n = 1 WHERE id = 2",
            ", (0)".repeat(500)
        );
        run(&mut holder, hold).await.unwrap();
        let deadlock = async {
            let is_locked = async || {
                let lock = sqlx::raw_sql("SELECT n FROM locks WHERE id = 1 FOR UPDATE NOWAIT");
                lock.execute(&world.observer).await.is_err()
            };
            idem_tests::consuming::until("the body's lock", is_locked).await;
            let cross = "UPDATE locks SET n = 1 WHERE id = 1; ROLLBACK";
            run(&mut holder, cross).await.unwrap();
        };
        let both = "UPDATE locks SET n = 2 WHERE id = 1; UPDATE locks SET n = 2 WHERE id = 2";
        let acts = led_by(Act::Sql(both), Act::Careless);
        let (results, ()) = tokio::join!(world.together(&acts), deadlock);
        assert!(results.iter().all(is_processed), "{results:?}");
        assert_eq!(world.runs("0"), 2);
        world.assert_done(&NINE, acts).await;
    }

    #[tokio::test]
    async fn handlers_that_switch_the_sessions_database_can_still_share_a_large_transaction() {
        let world = World::new(1).await;
        let is_one_group = async || {
            world.delete_all().await;
            let results = world.together(&[Act::Sql("USE information_schema"); 9]).await;
            world.assert_done(&NINE, &results).await;
            results.iter().all(|result| matches!(result, Ok(Outcome::Processed(9))))
        };
        idem_tests::consuming::until("a group of nine", is_one_group).await;
    }
}

mod sqlite {
    use idem_tests_macros::sqlite as only_on;

    type Db = sqlx::Sqlite;
    type Conn = sqlx::SqliteConnection;
    const WIRE: Option<idem_tests::Wire> = None;
    const COMMIT: &str = "";
    const OWN_MISDEEDS: &[&str] = &["INSERT OR ROLLBACK INTO effects VALUES (NULL)"];
    const LEVELS: &[&str] = &["SELECT 1"];
    const DEFERRED: &str = "DEFERRABLE INITIALLY DEFERRED";
    const SLOW_QUERY: &str =
        "WITH RECURSIVE up (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM up WHERE n < 1000000) SELECT count(*) FROM up";
    const LIMITS: &str = "SELECT CAST(timeout AS text) FROM pragma_busy_timeout";
    include!("world.rs");
    include!("cases.rs");
    include!("programs.rs");
    include!("comparison.rs");
    include!("results.rs");
    include!("results_sqlite.rs");
}
