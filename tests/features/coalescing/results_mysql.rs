// What could change a result in a group on MySQL and MariaDB.

const ACCOUNTS: &str = "CREATE TABLE accounts (id int PRIMARY KEY, n int); INSERT INTO accounts VALUES (1, 0), (2, 0)";

impl World {
    /// Waits until a session has been in a statement with the comment `waits` for a while.
    async fn until_blocked(&self) {
        let select = "SELECT info FROM information_schema.processlist \
            WHERE db = DATABASE() AND info LIKE '%/* waits */%' AND id <> CONNECTION_ID() AND time >= 1";
        idem_tests::consuming::until("a wait for a lock", async || !self.texts(select).await.is_empty()).await;
    }
}

/// With a shared snapshot, the last seat would be sold twice.
#[tokio::test]
async fn p18_transactions_are_not_shared_under_repeatable_read() {
    let mut world = World::with(ACCOUNTS).await;
    world.reconnect(options(&world.fixture, 1, LEVELS[1]));
    let book = |show: u8, comment: &str| {
        format!(
            "SELECT {comment} n FROM accounts WHERE id = {show} FOR UPDATE; \
             SELECT count(*) INTO @sold FROM effects WHERE id = '{show}'; \
             INSERT INTO effects SELECT '{show}' FROM DUAL WHERE @sold = 0"
        )
    };
    let mut rival = world.observer.begin().await.unwrap();
    run(&mut rival, book(2, "")).await.unwrap();
    let commit = async {
        world.until_blocked().await;
        rival.commit().await.unwrap();
    };
    let scripts = [&*book(1, ""), &*book(2, "/* waits */")];
    let ((_, page), ()) = tokio::join!(world.scripts(&scripts), commit);
    assert_eq!(world.effects().await, ["1", "2"]);
    world.assert_refused(&page, "isolation", "snapshot").await;
}

/// With this setting, MariaDB refuses a row that has changed since the transaction began, which for a later member is
/// before its own turn. MySQL lacks the setting.
#[tokio::test]
async fn p18_under_snapshot_isolation_a_row_that_changed_during_an_earlier_members_turn_fails_no_call() {
    const SESSION: &str = "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE; \
        SET @unused = 0 /*M!100618 , innodb_snapshot_isolation = ON */";
    let mut world = World::with(ACCOUNTS).await;
    world.reconnect(options(&world.fixture, 1, SESSION));
    let mut rival = world.observer.begin().await.unwrap();
    let change = "SELECT n FROM accounts WHERE id = 1 FOR UPDATE; UPDATE accounts SET n = 5 WHERE id = 2";
    run(&mut rival, change).await.unwrap();
    let commit = async {
        world.until_blocked().await;
        rival.commit().await.unwrap();
    };
    let scripts = [
        "INSERT /* waits */ INTO effects SELECT n FROM accounts WHERE id = 1",
        "INSERT INTO effects SELECT n FROM accounts WHERE id = 2",
    ];
    let ((results, page), ()) = tokio::join!(world.scripts(&scripts), commit);
    assert_eq!(results, [true, true]);
    assert_eq!(world.effects().await, ["0", "5"]);
    assert_eq!(total(&page, "idem_group_size_sum"), 2, "{page}");
}

#[tokio::test]
async fn p18_a_shared_transaction_does_not_deadlock_with_a_transfer_that_locks_rows_in_order() {
    let world = World::with(ACCOUNTS).await;
    let mut transfer = world.observer.begin().await.unwrap();
    run(&mut transfer, "UPDATE accounts SET n = n - 5 WHERE id = 1")
        .await
        .unwrap();
    let finish = async {
        world.until_blocked().await;
        run(&mut transfer, "UPDATE accounts SET n = n + 5 WHERE id = 2")
            .await
            .unwrap();
        transfer.commit().await.unwrap();
    };
    let calls = [
        script(&world.pool, 2, 2, "UPDATE accounts SET n = n + 1 WHERE id = 2"),
        script(
            &world.pool,
            1,
            1,
            "UPDATE /* waits */ accounts SET n = n + 1 WHERE id = 1",
        ),
    ];
    tokio::join!(world.at_once(calls), finish);
    assert_eq!(world.texts("SELECT n FROM accounts ORDER BY id").await, ["-4", "6"]);
}

#[tokio::test]
async fn p18_in_a_shared_transaction_a_handler_that_ignores_errors_still_waits_for_a_locked_row() {
    #[idempotent(key = "id", consumer = "scripts", allow_shared_consumer, coalesce = "lane")]
    async fn careless(#[tx] tx: &mut Conn, id: u8, lane: u8, sql: &str) -> anyhow::Result<bool> {
        Ok(run(tx, sql).await.is_ok())
    }
    let world = World::with(ACCOUNTS).await;
    for sql in [
        "UPDATE /* waits */ accounts SET n = 2",
        "SELECT /* waits */ n FROM accounts WHERE id = 1 FOR UPDATE",
    ] {
        world.clear().await;
        let mut holder = world.observer.begin().await.unwrap();
        run(&mut holder, "UPDATE accounts SET n = 1").await.unwrap();
        let release = async {
            world.until_blocked().await;
            holder.commit().await.unwrap();
        };
        let calls = [(0, "DO 0"), (1, sql)].map(async |(id, sql)| {
            assert_eq!(
                careless(&world.pool, id, 0, sql).await.unwrap(),
                Outcome::Processed(true)
            );
        });
        tokio::join!(world.at_once(calls), release);
    }
}

#[tokio::test]
async fn p18_a_rolled_back_shared_transaction_leaves_no_session_variables_behind() {
    let count = "SET @runs = COALESCE(@runs, 0) + 1; INSERT INTO effects VALUES (@runs)";
    assert_same("DO 0", &[count, "SELECT nonsense"]).await;
}

#[tokio::test]
async fn p18_a_myisam_table_is_written_once_even_if_another_queued_message_fails() {
    // With GTIDs, MySQL itself refuses such a write in a transaction.
    let scripts = [
        "/*M!100000 INSERT INTO effects VALUES ('a') *//*!50720 DO 0 */",
        "SELECT nonsense",
    ];
    let (world, page) = assert_same("ALTER TABLE effects ENGINE = MyISAM", &scripts).await;
    world.assert_refused(&page, "engine", "effects").await;
}

/// Only MariaDB has system-versioned tables.
#[tokio::test]
async fn p18_a_system_versioned_table_gets_the_same_row_versions_with_and_without_coalesce() {
    for stamp in ["bigint unsigned", "timestamp(6)"] {
        let schema = format!(
            "CREATE TABLE prices (n int /*M!100304 , since {stamp} AS ROW START, till {stamp} AS ROW END, \
             PERIOD FOR SYSTEM_TIME (since, till) */) /*M!100304 WITH SYSTEM VERSIONING */; INSERT INTO prices (n) VALUES (0)"
        );
        let sql = "UPDATE prices SET n = n + 1; INSERT INTO effects SELECT count(*) FROM prices /*M!100304 FOR SYSTEM_TIME ALL */";
        assert_same(&schema, &[sql; 3]).await;
    }
}

/// With a lock timeout of zero, MariaDB 10.11 answers SKIP LOCKED by rolling back the transaction, but keeps its savepoints.
#[tokio::test]
async fn p18_skip_locked_in_one_handler_does_not_lose_the_shared_transactions_other_writes() {
    let world = World::with(ACCOUNTS).await;
    let mut holder = world.observer.begin().await.unwrap();
    run(&mut holder, "UPDATE accounts SET n = 1 WHERE id = 1")
        .await
        .unwrap();
    let acts = [
        Act::Pay,
        Act::Sql("SELECT n FROM accounts FOR UPDATE SKIP LOCKED"),
        Act::Pay,
    ];
    let results = world.together(&acts).await;
    world.assert_done(&NINE[..3], results).await;
}

#[tokio::test]
async fn p18_transactions_are_not_shared_if_a_pool_hook_switches_the_database() {
    let tenant = World::new(1).await;
    let mut world = World::new(1).await;
    let session = format!("{}; USE {}", LEVELS[0], tenant.fixture.name());
    world.reconnect(options(&world.fixture, 1, session.leak()));
    let (_, page) = world.scripts(&["DO 0"; 2]).await;
    world.assert_refused(&page, "session", "USE").await;
}
