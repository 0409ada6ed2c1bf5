//! PostgreSQL keeps the plan of a prepared statement, which it may have made while a table was small.

use std::time::{Duration, SystemTime};

use idem::effects::{Failed, Provider};
use idem::{DeadLetters, Pruner, idempotent};
use idem_tests::Fixture;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, PgPool, Postgres};

const PAYMENTS: Provider = Provider::keyed(Duration::from_hours(24));

const FILL: &str = "\
    INSERT INTO processed_messages (consumer, message_id) \
      SELECT consumer, n FROM unnest('{plans-effect, plans-replay, plans-version}'::text[]) AS consumer, \
        generate_series(1, 5000) AS n; \
    INSERT INTO processed_messages_by_day (consumer, message_id, day) \
      SELECT 'plans-day', n, (now() AT TIME ZONE 'UTC')::date FROM generate_series(1, 5000) AS n; \
    INSERT INTO idem_effects (consumer, message_id, effect, state, effect_key, ends_at, seen_at, first_at) \
      SELECT 'plans-effect', n, 'receipt', 'done', n, 0, 0, 0 FROM generate_series(1, 5000) AS n";

const TABLES: [&str; 3] = ["processed_messages", "processed_messages_by_day", "idem_effects"];

#[idempotent(key = "id", consumer = "plans-effect", retain = "forever")]
async fn charge(
    _: &mut PgConnection,
    id: &str,
    #[effect(via = PAYMENTS, call = async { Ok::<_, Failed>(key.to_string()) })] _receipt: String,
) -> anyhow::Result<()> {
    Ok(())
}

#[idempotent(
    key = "id",
    business_key = "id",
    consumer = "plans-replay",
    retain = "forever",
    replay
)]
async fn with_two_keys(_: &mut PgConnection, id: &str) -> anyhow::Result<u8> {
    Ok(5)
}

#[idempotent(key = "id", consumer = "plans-version", version = "version", gapless)]
async fn versioned(_: &mut PgConnection, id: &str, version: u32) -> anyhow::Result<()> {
    Ok(())
}

#[idempotent(
    key = "id",
    consumer = "plans-day",
    time = "sent",
    redelivery = "1d",
    retain = "7d",
    replay
)]
async fn by_day(_: &mut PgConnection, id: &str, sent: SystemTime) -> anyhow::Result<u8> {
    Ok(5)
}

/// Delivers a message twice to each handler.
async fn deliver(pool: &PgPool, id: &str) {
    let sent = SystemTime::now();
    for (version, is_new) in [(1, true), (2, false)] {
        assert_eq!(charge(pool, id).await.unwrap().is_processed(), is_new);
        assert_eq!(with_two_keys(pool, id).await.unwrap().is_processed(), is_new);
        assert_eq!(by_day(pool, id, sent).await.unwrap().is_processed(), is_new);
        assert!(versioned(pool, id, version).await.unwrap().is_processed());
    }
    assert!(!versioned(pool, id, 2).await.unwrap().is_processed());
}

/// How many rows of each table have been read so far.
async fn rows_read(pool: &PgPool) -> Vec<i64> {
    const SELECT: &str = "SELECT sum(seq_tup_read + idx_tup_fetch)::int8 FROM pg_stat_user_tables \
        WHERE relid = $1::regclass OR relid IN (SELECT relid FROM pg_partition_tree($1::regclass))";
    pool.execute("SELECT pg_stat_force_next_flush()").await.unwrap();
    let mut counts = Vec::new();
    for table in TABLES {
        counts.push(sqlx::query_scalar(SELECT).bind(table).fetch_one(pool).await.unwrap());
    }
    counts
}

#[tokio::test]
async fn p23_a_delivery_reads_few_rows_whenever_its_tables_were_analyzed() {
    let tables = TABLES.join(", ");
    let pruned = TABLES.map(|table| format!("DELETE FROM {table}")).join("; ");
    for history in ["SELECT".to_owned(), format!("{FILL}; {pruned}")] {
        let fixture = Fixture::<Postgres>::new().await;
        let pool = fixture.pool(1).await;
        idem::effects::set_namespace("budget");
        idem::Tenant::new(fixture.name()).unwrap().assign(&pool).unwrap();
        idem::migrate(&pool).await.unwrap();
        DeadLetters::new(&pool).migrate().await.unwrap();
        Pruner::new(&pool).run_once().await.unwrap();

        pool.execute(AssertSqlSafe(history)).await.unwrap();
        pool.execute(AssertSqlSafe(format!("ANALYZE {tables}"))).await.unwrap();
        for number in 0..10 {
            deliver(&pool, &format!("small-{number}")).await;
        }
        pool.execute(FILL).await.unwrap();

        let before = rows_read(&pool).await;
        deliver(&pool, "large").await;
        let after = rows_read(&pool).await;
        let read: Vec<i64> = after.iter().zip(before).map(|(after, before)| after - before).collect();
        assert!(read.iter().all(|rows| (1..50).contains(rows)), "{read:?} of {tables}");
    }
}

#[tokio::test]
async fn p23_a_delivery_reads_only_the_hash_partitions_of_its_keys() {
    const PARTITION: &str = "ALTER TABLE processed_messages RENAME TO template; \
        CREATE TABLE processed_messages (LIKE template INCLUDING ALL) PARTITION BY HASH (message_id); DROP TABLE template; \
        DO $$ BEGIN FOR n IN 0..31 LOOP EXECUTE format( \
          'CREATE TABLE part_%1$s PARTITION OF processed_messages FOR VALUES WITH (MODULUS 32, REMAINDER %1$s)', n); \
        END LOOP; END $$";
    const SCANS: &str = "SELECT seq_scan + idx_scan FROM pg_stat_user_tables \
        WHERE relid IN (SELECT relid FROM pg_partition_tree('processed_messages') WHERE isleaf) ORDER BY relid";
    for plan in ["force_custom_plan", "force_generic_plan"] {
        let fixture = Fixture::<Postgres>::new().await;
        let pool = fixture.pool(1).await;
        idem::effects::set_namespace("budget");
        idem::Tenant::new(fixture.name()).unwrap().assign(&pool).unwrap();
        idem::migrate(&pool).await.unwrap();
        DeadLetters::new(&pool).migrate().await.unwrap();
        pool.execute(PARTITION).await.unwrap();
        Pruner::new(&pool).run_once().await.unwrap();
        let choose = format!("SET plan_cache_mode = {plan}");
        pool.execute(AssertSqlSafe(choose)).await.unwrap();
        deliver(&pool, "first").await;

        let scans = async || -> Vec<i64> {
            pool.execute("SELECT pg_stat_force_next_flush()").await.unwrap();
            sqlx::query_scalar(SCANS).fetch_all(&pool).await.unwrap()
        };
        let before = scans().await;
        deliver(&pool, "second").await;
        let after = scans().await;
        let read = before.iter().zip(&after).filter(|(before, after)| after > before);
        // The message's key is in one partition, and its business key in another.
        assert_eq!(read.count(), 2, "{plan}: {before:?} {after:?}");
    }
}
