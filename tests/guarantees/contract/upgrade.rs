//! A table of claims that was created by an older version of the library.

use idem::Batch;

use crate::contract::by_hand::Way;
use crate::contract::*;

/// An older table with claims in it, and the table of effects.
async fn older() -> Test {
    let fixture = Fixture::new().await;
    let pool = fixture.pool(1).await;
    let mut conn = pool.acquire().await.unwrap();
    run(&mut conn, db::OLDER).await.unwrap();
    run(&mut conn, db::EFFECTS).await.unwrap();
    for id in 0..50 {
        let claim = "INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES";
        let claim = format!("{claim} ('billing', 'old {id}', '2001-02-03 04:05:06')");
        run(&mut conn, claim).await.unwrap();
    }
    drop(conn);
    Test::of(fixture, pool)
}

impl Test {
    /// Asserts that the older claims are all there, unchanged.
    async fn assert_old_claims(&self) {
        let old = "SELECT count(*) FROM processed_messages WHERE consumer = 'billing' AND message_id LIKE 'old %' \
            AND processed_at < '2001-02-04' AND processed_at > '2001-02-02'";
        assert_eq!(self.number(old).await, 50);
        for id in [0, 7, 49] {
            let old = on_connection(&self.pool, &format!("old {id}"), Body::Panics).await;
            assert_eq!(old.unwrap(), Outcome::Duplicate);
        }
    }
}

/// Deliveries that need the newer columns.
fn deliveries(id: &str) -> Vec<Delivery<'_>> {
    let plain = || Delivery::of("billing", id);
    vec![
        plain().fingerprint(1),
        plain().version(1),
        plain().version(1).gapless_from(1),
    ]
}

#[tokio::test]
async fn plain_deliveries_work_on_a_claims_table_with_an_older_schema() {
    let test = older().await;
    for form in FORMS {
        let message = format!("{form:?}");
        for (body, expected) in [
            (Body::Fails, None),
            (Body::Succeeds, Some(Outcome::Processed(7))),
            (Body::Panics, Some(Outcome::Duplicate)),
        ] {
            let outcome = deliver(form, &test.pool, &message, body).await;
            assert_eq!(outcome.ok(), expected, "{message}");
        }
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
    }
    test.assert_old_claims().await;
}

/// Claims in an older table get their own time even before anybody migrates, unlike its default.
#[tokio::test]
async fn p12_a_claim_in_an_unmigrated_table_is_timestamped_at_its_insert() {
    let test = older().await;
    let forget = "DELETE FROM processed_messages";
    run(&mut test.pool.acquire().await.unwrap(), forget).await.unwrap();
    claim_time::assert_own_time(&test, vec![Delivery::of("billing", "plain")]).await;
}

#[tokio::test]
async fn p4_an_option_that_needs_a_missing_column_fails_with_a_hint_to_migrate() {
    let test = older().await;
    let assert_schema = |error: Fail| {
        assert!(matches!(error, Fail::Delivery(Error::Schema(_))), "{error:?}");
        assert!(error.is_transient(), "no message is at fault");
        assert!(error.to_string().contains("idem::migrate"), "{error}");
    };
    for (number, delivery) in deliveries("new").into_iter().enumerate() {
        for way in [Way::Once, Way::Claim] {
            let result = way.deliver(&test.pool, delivery.clone(), "new", Body::Succeeds);
            assert_schema(result.await.unwrap_err());
            test.assert_pool_is_clean("schema").await;
        }
        let mut outer = test.pool.begin().await.unwrap();
        let result = Way::Once.deliver(&mut outer, delivery, "new", Body::Succeeds);
        assert_schema(result.await.unwrap_err());
        effect(&mut outer, &format!("outer {number}")).await.unwrap();
        idem::commit(outer).await.unwrap();
        assert_eq!(test.effects_of(&format!("outer {number}")).await, 1);
    }
    let value = Delivery::of("billing", "new")
        .replay(&test.pool, async |tx: &mut Conn| {
            effect(tx, "new").await?;
            Ok::<_, Fail>(1)
        })
        .await;
    assert_schema(value.unwrap_err());
    let mut batch = Batch::of("billing");
    batch.push("new");
    let claimed = batch.claim(&test.pool).await;
    assert_schema(claimed.err().expect("the column is missing").into());
    test.assert_pool_is_clean("schema").await;
    assert_eq!(test.effects_of("new").await, 0);
    test.assert_old_claims().await;
}

/// Asserts that the newer arguments work after the upgrade.
async fn assert_upgraded(test: &Test) {
    test.assert_old_claims().await;
    for (number, delivery) in deliveries("new").into_iter().enumerate() {
        // A version can follow a claim without one.
        let outcome = Way::Once.deliver(&test.pool, delivery, "new", Body::Succeeds).await;
        let outcome = outcome.unwrap();
        assert_eq!(outcome.is_processed(), number < 2, "{number}");
    }
    for expected in [Outcome::Processed(1), Outcome::Replayed(1)] {
        let value = Delivery::of("billing", "value")
            .replay(&test.pool, async |_: &mut Conn| Ok::<_, Fail>(1))
            .await;
        assert_eq!(value.unwrap(), expected);
    }
    let mut batch = Batch::of("billing");
    for id in ["old 1", "a", "old 2"] {
        batch.push(id);
    }
    let claimed = batch.claim(&test.pool).await.unwrap();
    assert_eq!((claimed.fresh, claimed.duplicates), (vec![1], vec![0, 2]));
    claimed.claim.unwrap().commit().await.unwrap();
    let old = Delivery::of("billing", "old 3").fingerprint(1).replaying();
    let claimed = old.claim(&test.pool).await.unwrap();
    assert!(matches!(claimed, Claimed::Duplicate));
}

#[tokio::test]
async fn migrate_upgrades_an_older_table_in_place() {
    let test = older().await;
    for _ in 0..2 {
        idem::migrate(&test.pool).await.unwrap();
        test.assert_old_claims().await;
    }
    assert_upgraded(&test).await;
    idem::migrate(&test.pool).await.unwrap();
    test.assert_old_claims().await;
}

#[tokio::test]
async fn a_schema_upgrade_succeeds_when_many_processes_run_migrate_at_once() {
    for _ in 0..3 {
        let test = older().await;
        let mut tasks = tokio::task::JoinSet::new();
        for index in 0..8 {
            // Each has its own pool, as separate processes do.
            let pool = test.fixture.pool(1).await;
            tasks.spawn(async move {
                idem::migrate(&pool).await?;
                let claimed = Delivery::of("billing", index).fingerprint(1).claim(&pool).await?;
                if let Claimed::Fresh(claim) = claimed {
                    claim.commit().await?;
                }
                idem::migrate(&pool).await
            });
        }
        while let Some(result) = tasks.join_next().await {
            result.unwrap().expect("no migration fails");
        }
        assert_eq!(test.claims().await, 58);
        assert_upgraded(&test).await;
    }
}

/// These statements are for users with their own migrations.
#[tokio::test]
async fn the_exported_sql_upgrades_an_older_table() {
    let test = older().await;
    let mut conn = test.pool.acquire().await.unwrap();
    run(&mut conn, db::ADD_COLUMNS).await.unwrap();
    drop(conn);
    assert_upgraded(&test).await;
    idem::migrate(&test.pool).await.unwrap();
    test.assert_old_claims().await;
}

/// An upgrade that stopped between two columns is completed.
#[tokio::test]
async fn migrate_finishes_an_upgrade_that_was_interrupted() {
    let test = older().await;
    let mut conn = test.pool.acquire().await.unwrap();
    let add = "ALTER TABLE processed_messages ADD COLUMN version bigint";
    run(&mut conn, add).await.unwrap();
    drop(conn);
    idem::migrate(&test.pool).await.unwrap();
    assert_upgraded(&test).await;
}

/// The library's first fingerprints were a SHA-256 of JSON.
#[tokio::test]
async fn p17_a_fingerprint_stored_in_an_older_format_is_still_compared_correctly() {
    let test = Test::new(1).await;
    let deliver = async |amount: i64| {
        let delivery = Delivery::of("billing", "evt-1").fingerprint((amount, "EUR"));
        Way::Once.deliver(&test.pool, delivery, "evt-1", Body::Succeeds).await
    };
    assert!(deliver(100).await.unwrap().is_processed());
    assert!(deliver(999).await.is_err());
    // printf '[100,"EUR"]' | sha256sum
    let first: [u8; 32] = [
        0x32, 0x80, 0x58, 0x55, 0x21, 0xf3, 0x9d, 0x01, 0xaa, 0x16, 0xdb, 0xde, 0x81, 0x1d, 0xaa, 0xab, 0x72, 0x75,
        0x7b, 0xf9, 0xa6, 0x36, 0xbd, 0x1f, 0x1a, 0xbf, 0x6a, 0xcd, 0x20, 0xe6, 0xc2, 0xbb,
    ];
    let placeholder = if db::EFFECT.contains("$1") { "$1" } else { "?" };
    let sql = format!("UPDATE processed_messages SET fingerprint = {placeholder}");
    let stored = sqlx::query(AssertSqlSafe(sql)).bind(first.to_vec());
    stored.execute(&test.pool).await.unwrap();
    assert_eq!(deliver(100).await.unwrap(), Outcome::Duplicate);
    assert!(matches!(deliver(999).await, Err(Fail::Delivery(Error::Mismatch))));
    assert_eq!(test.effects_of("evt-1").await, 1);
}

#[db::only_on(postgres)]
#[tokio::test]
async fn migrate_does_not_wait_for_a_lock_on_an_unrelated_table() {
    let test = older().await;
    let other = test.fixture.pool(1).await;
    let mut locking = other.acquire().await.unwrap();
    run(&mut locking, "CREATE TABLE unrelated (at timestamptz DEFAULT now())")
        .await
        .unwrap();
    run(&mut locking, "BEGIN; LOCK TABLE unrelated").await.unwrap();

    // With a hash join, the server scans all defaults, as it may choose to in any database.
    let mut conn = test.pool.acquire().await.unwrap();
    let settings = "SET lock_timeout = '30s'; SET enable_nestloop = off; SET enable_mergejoin = off";
    run(&mut conn, settings).await.unwrap();
    idem::migrate(&mut conn).await.unwrap();
    run(&mut locking, "ROLLBACK").await.unwrap();
}
