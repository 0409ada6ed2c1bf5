//! A claim answers through the "last insert id", which triggers hide and the caller may need.

use crate::contract::*;

/// The first copies each claim, as pt-online-schema-change does. The second makes an id of its own.
const TRIGGERS: [&str; 2] = [
    "CREATE TABLE copy LIKE processed_messages; \
     CREATE TRIGGER pt_osc_ins AFTER INSERT ON processed_messages FOR EACH ROW \
       REPLACE INTO copy (consumer, message_id) VALUES (NEW.consumer, NEW.message_id); \
     CREATE TRIGGER pt_osc_upd AFTER UPDATE ON processed_messages FOR EACH ROW \
       REPLACE INTO copy (consumer, message_id) VALUES (NEW.consumer, NEW.message_id)",
    "CREATE TABLE audit (id bigint PRIMARY KEY AUTO_INCREMENT, what varbinary(2000)) ENGINE = InnoDB; \
     CREATE TRIGGER audited AFTER INSERT ON processed_messages FOR EACH ROW INSERT INTO audit (what) VALUES (NEW.message_id)",
];

#[idempotent(key = "message", consumer = "with-results", replay)]
async fn with_result(#[tx] tx: &mut Conn, message: &str) -> Result<u64, Fail> {
    effect(tx, message).await?;
    Ok(7)
}

#[idempotent(key = "entity", version = "version", consumer = "with-versions")]
async fn with_version(#[tx] tx: &mut Conn, entity: &str, version: i64) -> Result<(), Fail> {
    Ok(effect(tx, entity).await?)
}

#[idempotent(key = "message", each = "message in messages", consumer = "in-batches")]
async fn in_batch(#[tx] tx: &mut Conn, messages: Vec<&str>) -> Result<(), Fail> {
    for message in messages {
        effect(tx, message).await?;
    }
    Ok(())
}

#[tokio::test]
async fn p11_deliveries_work_while_the_claims_have_a_trigger() {
    for trigger in TRIGGERS {
        let test = Test::new(1).await;
        sqlx::raw_sql(trigger).execute(&test.pool).await.unwrap();
        idem::migrate(&test.pool).await.unwrap();
        for form in FORMS {
            let message = format!("{form:?}");
            deliver(form, &test.pool, &message, Body::Fails).await.unwrap_err();
            for expected in [Outcome::Processed(7), Outcome::Duplicate] {
                let outcome = deliver(form, &test.pool, &message, Body::Succeeds).await;
                assert_eq!(outcome.unwrap(), expected, "{message}");
            }
            assert_eq!(test.effects_of(&message).await, 1);
        }

        assert!(with_result(&test.pool, "result").await.unwrap().is_processed());
        assert!(!with_result(&test.pool, "result").await.unwrap().is_processed());
        for (version, is_new) in [(2, true), (2, false), (1, false), (3, true)] {
            let outcome = with_version(&test.pool, "entity", version).await.unwrap();
            assert_eq!(outcome.is_processed(), is_new, "{version}");
        }
        for messages in [vec!["a", "b"], vec!["b", "c"], vec!["a", "c"]] {
            let _ = in_batch(&test.pool, messages).await.unwrap();
        }
        for (message, expected) in [("result", 1), ("entity", 2), ("a", 1), ("b", 1), ("c", 1)] {
            assert_eq!(test.effects_of(message).await, expected, "{message}");
        }
        test.assert_pool_is_clean("triggers").await;
    }
}

#[idempotent(key = "message", consumer = "with-inserts")]
async fn with_insert(#[tx] tx: &mut Conn, message: &str) -> Result<(), Fail> {
    Ok(run(tx, "INSERT INTO orders VALUES (DEFAULT)").await?)
}

#[tokio::test]
async fn p11_a_joined_handler_leaves_the_last_insert_id_as_the_plain_function_would() {
    let test = Test::new(1).await;
    let mut tx = test.pool.acquire().await.unwrap();
    let orders = "CREATE TABLE orders (id bigint PRIMARY KEY AUTO_INCREMENT) ENGINE = InnoDB AUTO_INCREMENT = 41";
    run(&mut tx, orders).await.unwrap();
    drop(tx);
    let last_id = async |conn: &mut Conn| number(conn, "SELECT CAST(LAST_INSERT_ID() AS SIGNED)").await.unwrap();

    let mut tx = idem::begin(&test.pool).await.unwrap();
    run(&mut tx, "INSERT INTO orders VALUES (DEFAULT)").await.unwrap();
    for _ in ["new", "duplicate"] {
        let _ = on_connection(&mut tx, "plain", Body::Succeeds).await.unwrap();
        assert_eq!(last_id(&mut tx).await, 41);
        let _ = with_result(&mut tx, "result").await.unwrap();
        assert_eq!(last_id(&mut tx).await, 41);
        let _ = with_version(&mut tx, "entity", 1).await.unwrap();
        assert_eq!(last_id(&mut tx).await, 41);
        let _ = in_batch(&mut tx, vec!["a", "b"]).await.unwrap();
        assert_eq!(last_id(&mut tx).await, 41);
    }
    on_connection(&mut tx, "failing", Body::Fails).await.unwrap_err();
    assert_eq!(last_id(&mut tx).await, 41);
    let _ = with_insert(&mut tx, "insert").await.unwrap();
    assert_eq!(last_id(&mut tx).await, 42);
}

#[tokio::test]
async fn p11_publishing_and_sending_leave_the_last_insert_id_unchanged() {
    let test = Test::new(1).await;
    let inbox = idem::inbox::Queue::new(&test.pool, "jobs");
    inbox.migrate().await.unwrap();
    idem::Outbox::new(&test.pool).migrate().await.unwrap();
    let orders = "CREATE TABLE orders (id bigint PRIMARY KEY AUTO_INCREMENT) ENGINE = InnoDB AUTO_INCREMENT = 41";
    sqlx::raw_sql(orders).execute(&test.pool).await.unwrap();
    let last_id = async |conn: &mut Conn| number(conn, "SELECT CAST(LAST_INSERT_ID() AS SIGNED)").await.unwrap();

    let mut tx = idem::begin(&test.pool).await.unwrap();
    run(&mut tx, "INSERT INTO orders VALUES (DEFAULT)").await.unwrap();
    idem::publish(&mut tx, idem::Event::new("placed", &())).await.unwrap();
    assert_eq!(last_id(&mut tx).await, 41);
    inbox
        .send(&mut tx, "mail-41", idem::Event::new("mail", &()))
        .await
        .unwrap();
    assert_eq!(last_id(&mut tx).await, 41);
}
