// What could change a result in a group on PostgreSQL.

#[tokio::test]
async fn p18_a_deferred_trigger_sees_the_tenant_setting_of_the_message_that_fired_it() {
    let schema = "CREATE TABLE entries (tenant text DEFAULT current_setting('app.tenant'), cents int); \
        ALTER TABLE entries ENABLE ROW LEVEL SECURITY; \
        CREATE POLICY own ON entries USING (tenant = current_setting('app.tenant')); \
        CREATE FUNCTION balance() RETURNS trigger LANGUAGE plpgsql SET role = pg_read_all_data AS $$ BEGIN \
          IF (SELECT sum(cents) FROM entries) <> 0 THEN RAISE 'unbalanced'; END IF; RETURN NULL; END $$; \
        CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
          INSERT INTO effects VALUES (NEW.tenant || current_setting('app.tenant')); RETURN NULL; END $$; \
        CREATE CONSTRAINT TRIGGER balance AFTER INSERT ON entries INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION balance(); \
        CREATE CONSTRAINT TRIGGER audit AFTER INSERT ON entries INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION audit()";
    let scripts = [
        "SET LOCAL app.tenant = 'a'; INSERT INTO entries (cents) VALUES (5)",
        "SET LOCAL app.tenant = 'b'; INSERT INTO entries (cents) VALUES (5), (-5)",
        "SET LOCAL app.tenant = 'c'; INSERT INTO entries (cents) VALUES (5), (-5)",
    ];
    let (world, page) = assert_same(schema, &scripts).await;
    world.assert_refused(&page, "deferred", "entries").await;
    // Bodies that leave the table alone still form groups.
    world.clear().await;
    assert_eq!(committed_groups(&world.scripts(&["SELECT FROM entries"; 2]).await.1), 1);
}

#[tokio::test]
async fn p18_a_deferred_unique_violation_is_not_hidden_by_a_later_messages_delete() {
    let scripts = [
        "SET CONSTRAINTS ALL DEFERRED; INSERT INTO seats VALUES (1), (1)",
        "DELETE FROM seats",
    ];
    let (world, page) = assert_same("CREATE TABLE seats (id int UNIQUE DEFERRABLE)", &scripts).await;
    world.assert_refused(&page, "deferred", "seats").await;
}

#[tokio::test]
async fn p18_set_local_in_one_handler_does_not_affect_the_next_in_a_shared_transaction() {
    let schema = "ALTER TABLE effects ALTER id SET DEFAULT concat(current_setting('app.actor', true)); \
        CREATE FUNCTION region() RETURNS text LANGUAGE sql AS $$ SELECT concat(current_setting('app.region', true)) $$";
    for scripts in [
        [
            "SET LOCAL TimeZone = 'Asia/Tokyo'",
            "INSERT INTO effects VALUES (to_timestamp(0)::time)",
        ],
        [
            "SET LOCAL app.region = 'north'",
            "INSERT INTO effects VALUES (region())",
        ],
        ["SET LOCAL app.actor = 'admin'", "INSERT INTO effects DEFAULT VALUES"],
    ] {
        let (world, _) = assert_same(schema, &scripts).await;
        let effects = world.effects().await;
        world.delete_all().await;
        assert_eq!(committed_groups(&world.scripts(&scripts).await.1), 1, "{scripts:?}");
        assert_eq!(world.effects().await, effects);
    }
}

#[tokio::test]
async fn p18_a_custom_setting_made_with_set_config_does_not_leak_to_the_next_message() {
    #[idempotent(key = "id", consumer = "scripts", allow_shared_consumer, coalesce)]
    async fn swap(#[tx] tx: &mut Conn, id: &str) -> anyhow::Result<String> {
        let swap = "SELECT concat(current_setting('app.note', true), set_config('app.note', $1, true))";
        Ok(sqlx::query_scalar(swap).bind(id).fetch_one(tx).await?)
    }
    let world = World::new(1).await;
    for ids in [["a", "b"], ["c", "d"]] {
        let calls = ids.map(async |id| swap(&world.pool, id).await.unwrap().value().unwrap());
        assert_eq!(world.at_once(calls).await, ids);
    }
}

#[tokio::test]
async fn p18_a_tenant_set_by_a_pool_hook_does_not_leak_to_another_message() {
    tokio::task_local!(static TENANT: usize);
    fn select_tenant(conn: &mut Conn) -> futures_util::future::BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(run(
            conn,
            format!("SET app.owner = {}", TENANT.try_with(|tenant| *tenant).unwrap_or(9)),
        ))
    }
    let mut world = World::with("ALTER TABLE effects ALTER id SET DEFAULT current_setting('app.owner')").await;
    let pool = world.fixture.options(1).after_connect(|conn, _| select_tenant(conn));
    world.reconnect(pool.before_acquire(|conn, _| select_tenant(conn).map(|set| set.map(|()| true)).boxed()));
    for ids in [0..2, 2..4] {
        let calls = ids.map(|id| TENANT.scope(id, script(&world.pool, id, 0, "INSERT INTO effects DEFAULT VALUES")));
        world.at_once(calls).await;
    }
    assert_eq!(world.effects().await, NINE[..4]);
    assert!(world.finding("app.owner").await.is_some());
}

#[tokio::test]
async fn p18_transactions_are_not_shared_if_a_handler_uses_a_temporary_table() {
    let sql = "CREATE TEMP TABLE IF NOT EXISTS basket (n int) ON COMMIT DELETE ROWS; INSERT INTO basket VALUES (1); \
        INSERT INTO effects SELECT count(*) FROM basket";
    let (world, page) = assert_same("SELECT 1", &[sql; 3]).await;
    world.assert_refused(&page, "temporary", "basket").await;
}

#[tokio::test]
async fn p18_a_history_table_gets_the_same_versions_with_and_without_coalesce() {
    for (default, value) in [("''", "txid_current()"), ("''", "now()"), ("now()", "DEFAULT")] {
        let schema = format!(
            "CREATE TABLE prices (n int); ALTER TABLE effects ADD stamp text UNIQUE DEFAULT {default}; \
             CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
               INSERT INTO effects VALUES ('version', {value}) ON CONFLICT DO NOTHING; RETURN NULL; END $$; \
             CREATE TRIGGER keep AFTER INSERT ON prices FOR EACH ROW EXECUTE FUNCTION keep()"
        );
        let (world, page) = assert_same(&schema, &["INSERT INTO prices VALUES (1)"; 3]).await;
        world.assert_refused(&page, "history", "id or time").await;
    }
}

#[tokio::test]
async fn p18_transactions_are_not_shared_under_repeatable_read_or_serializable() {
    let mut world = World::new(1).await;
    for level in &LEVELS[1..] {
        world.delete_all().await;
        world.reconnect(options(&world.fixture, 1, level));
        assert!(world.finding("snapshot").await.is_some());
        let (_, page) = world.scripts(&["SELECT 1"; 2]).await;
        world.assert_refused(&page, "isolation", "`scripts`").await;
    }
}

#[tokio::test]
async fn p18_the_sessions_shorter_timeouts_still_apply_in_a_shared_transaction() {
    let mut world = World::new(1).await;
    world.reconnect(options(
        &world.fixture,
        1,
        "SET lock_timeout = '20s'; SET statement_timeout = '30s'",
    ));
    let (_, page) = world
        .scripts(&[format!("INSERT INTO effects {LIMITS}").as_str(); 2])
        .await;
    assert_eq!(world.effects().await, ["20s30s"; 2]);
    assert_eq!(committed_groups(&page), 1);
}

#[tokio::test]
async fn p18_an_interrupted_handler_leaves_no_advisory_lock_on_the_session() {
    let world = World::with("CREATE SEQUENCE runs").await;
    set_turn_limit(&world.pool, Duration::from_millis(500));
    let mut holder = world.observer.begin().await.unwrap();
    run(&mut holder, "LOCK effects").await.unwrap();
    let release = async {
        let has_run_again = async || world.texts("SELECT last_value FROM runs").await != ["1"];
        let waits_alone = async || {
            let waits =
                "SELECT pid FROM pg_locks WHERE relation = 'effects'::regclass AND waitstart < now() - interval '2s'";
            has_run_again().await || !world.texts(waits).await.is_empty()
        };
        idem_tests::consuming::until("a run alone", waits_alone).await;
        holder.rollback().await.unwrap();
    };
    let scripts = ["SELECT nextval('runs'), pg_advisory_lock(hashtext(current_schema)); INSERT INTO effects VALUES ('a'); \
        SELECT pg_advisory_unlock(hashtext(current_schema))"; 2];
    let ((outcomes, _), ()) = tokio::join!(world.scripts(&scripts), release);
    assert_eq!(outcomes, [true; 2]);
    assert_eq!(
        world
            .texts("SELECT pg_try_advisory_lock(hashtext(current_schema))")
            .await,
        ["t"]
    );
}

#[tokio::test]
async fn p18_doctor_warns_of_triggers_and_settings_that_are_unsafe_with_shared_transactions() {
    let schema = "CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.id = now(); RETURN NEW; END $$; \
        CREATE TRIGGER touch BEFORE UPDATE ON effects FOR EACH ROW EXECUTE FUNCTION touch()";
    let world = World::with(schema).await;
    let mut walked = std::collections::BTreeSet::new();
    for text in ["touch", "deadlock_timeout"] {
        walked.insert(world.finding(text).await.unwrap().place());
    }
    world
        .execute(
            schema
                .replace("CREATE", "CREATE OR REPLACE")
                .replace("now()", "clock_timestamp()"),
        )
        .await;
    set_turn_limit(&world.pool, idem::coalescing::DEFAULT_TURN_LIMIT);
    for text in ["touch", "deadlock_timeout"] {
        assert_eq!(world.finding(text).await, None);
    }
    idem_tests::findings::assert_all(idem_tests::findings::Suite::Coalescing, &walked);
}
