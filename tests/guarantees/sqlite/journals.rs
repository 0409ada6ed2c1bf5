//! Journal modes of SQLite: without a journal, a rollback is incomplete.

use crate::contract::*;

/// With `journal_mode = OFF` a rollback is incomplete: a failed delivery would leave its claim, and its redelivery
/// would be a duplicate.
#[tokio::test]
async fn p1_deliveries_are_refused_when_the_journal_mode_is_off() {
    let test = Test::new(1).await;
    let version = |number| Delivery::of("billing", "version").version(number);
    let first = version(1).once(&test.pool, async |_: &mut Conn| Ok::<_, Fail>(()));
    assert!(first.await.unwrap().is_processed());
    // The claim is prepared while there still is a journal.
    let warm = on_connection(&test.pool, "warm", Body::Succeeds).await;
    assert!(warm.unwrap().is_processed());
    let journal = async |mode: &str| {
        let mut conn = test.pool.acquire().await.unwrap();
        let sql = format!("PRAGMA journal_mode = {mode}");
        run(&mut conn, sql).await.unwrap();
    };
    journal("OFF").await;
    let mut errors = Vec::new();
    for form in FORMS {
        let message = format!("{form:?}");
        for body in [Body::Fails, Body::Succeeds] {
            errors.push(deliver(form, &test.pool, &message, body).await.unwrap_err());
            let mut conn = test.pool.acquire().await.unwrap();
            errors.push(deliver(form, &mut conn, &message, body).await.unwrap_err());
            drop(conn);
            let mut outer = test.pool.begin().await.unwrap();
            errors.push(deliver(form, &mut outer, &message, body).await.unwrap_err());
            outer.rollback().await.unwrap();
        }
    }
    for delivery in [
        version(2),
        version(2).gapless_from(1),
        Delivery::of("billing", "new version").version(1),
        Delivery::of("billing", "fingerprint").fingerprint(1),
        Delivery::with_business_key("billing", "both", "action"),
    ] {
        errors.push(delivery.claim(&test.pool).await.err().expect("refused").into());
    }
    let mut batch = idem::Batch::of("billing");
    for id in ["a", "b"] {
        batch.push(id);
    }
    errors.push(batch.claim(&test.pool).await.err().expect("refused").into());
    for error in errors {
        assert!(
            error.is_transient() && error.to_string().contains("journal mode"),
            "{error}"
        );
    }
    let again = on_connection(&test.pool, "warm", Body::Panics).await;
    assert_eq!(again.unwrap(), Outcome::Duplicate, "a duplicate writes nothing");
    assert_eq!(test.claims().await, 2, "those from before");
    // The mode cannot change from WAL while another connection is open, as the observer's is from here on.
    for mode in ["DELETE", "MEMORY", "PERSIST", "TRUNCATE", "WAL"] {
        journal(mode).await;
        for form in FORMS {
            let message = format!("{form:?} {mode}");
            assert!(deliver(form, &test.pool, &message, Body::Fails).await.is_err());
            let outcome = deliver(form, &test.pool, &message, Body::Succeeds).await;
            assert_eq!(outcome.unwrap(), Outcome::Processed(7), "{message}");
            assert_eq!(test.effects_of(&message).await, 1, "{message}");
        }
    }
    test.assert_pool_is_clean("journals").await;
}

/// What a failed delivery wrote to an attached database without a journal would stay, and its redelivery would write it
/// again.
#[tokio::test]
async fn p2_deliveries_are_refused_when_an_attached_database_has_its_journal_off() {
    let test = Test::new(1).await;
    let attach = "ATTACH ':memory:' AS other; CREATE TABLE other.more (n integer)";
    sqlx::raw_sql(attach).execute(&test.pool).await.unwrap();
    let warm = on_connection(&test.pool, "warm", Body::Succeeds).await;
    assert!(warm.unwrap().is_processed());
    let off = "PRAGMA other.journal_mode = OFF";
    sqlx::raw_sql(off).execute(&test.pool).await.unwrap();
    let mut batch = idem::Batch::of("billing");
    batch.push("batch");
    let mut errors = vec![batch.claim(&test.pool).await.err().expect("refused").into()];
    for form in FORMS {
        let message = format!("{form:?}");
        errors.push(deliver(form, &test.pool, &message, Body::Panics).await.unwrap_err());
        let mut outer = test.pool.begin().await.unwrap();
        errors.push(deliver(form, &mut outer, &message, Body::Panics).await.unwrap_err());
        outer.rollback().await.unwrap();
    }
    for number in [1, 2] {
        let delivery = Delivery::of("billing", "version").version(number);
        let claimed = delivery.claim(&test.pool).await;
        errors.push(claimed.err().expect("refused").into());
    }
    for error in errors {
        assert!(
            error.is_transient() && error.to_string().contains("journal mode"),
            "{error}"
        );
    }
    assert_eq!(test.claims().await, 1, "the one from before");
    sqlx::raw_sql("PRAGMA other.journal_mode = MEMORY; PRAGMA temp.journal_mode = OFF")
        .execute(&test.pool)
        .await
        .unwrap();
    let outcome = on_connection(&test.pool, "after", Body::Succeeds).await;
    assert!(outcome.unwrap().is_processed());
    test.assert_pool_is_clean("attached").await;
}
