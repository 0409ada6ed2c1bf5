//! The application that the guide's first part builds, without a service.

use idem::{Outcome, idempotent};
use sqlx::{PgConnection, PgPool};

#[derive(serde::Deserialize)]
struct OrderPaid { id: String, account: i64, amount: i64 }

#[idempotent(key = "event.id", consumer = "billing")]
async fn add_credits(tx: &mut PgConnection, event: &OrderPaid) -> anyhow::Result<i64> {
    let sql = "UPDATE accounts SET credits = credits + $1 WHERE id = $2 RETURNING credits";
    Ok(sqlx::query_scalar(sql).bind(event.amount).bind(event.account).fetch_one(&mut *tx).await?)
}

async fn handle(pool: &PgPool, payload: &[u8]) -> anyhow::Result<()> {
    let event: OrderPaid = serde_json::from_slice(payload)?;
    match add_credits(pool, &event).await? {
        Outcome::Processed(total) => println!("the account now has {total} credits"),
        _ => println!("{} was already processed", event.id),
    }
    Ok(())
}

use std::sync::LazyLock;
use idem::{Policy, Received, Verdict};

static POLICY: LazyLock<Policy> = LazyLock::new(|| Policy::new().retry_unmarked_errors());

async fn answer(pool: &PgPool, message: &mut Message) -> anyhow::Result<()> {
    let result = handle(pool, &message.payload).await;
    if let Err(error) = &result {
        eprintln!("a message has failed: {error:#}");
    }
    let received = Received::new(message.payload.clone()).attempt(message.deliveries).policy(&POLICY);
    match received.verdict(&result) {
        Verdict::Acknowledge { .. } => message.ack().await,
        Verdict::Redeliver { after, .. } => message.nack(after).await,
        Verdict::DeadLetter { .. } => message.reject().await, // move to the broker's dead-letter queue
    }
}

#[idempotent(key = "id", consumer = "receipts")]
#[tracing::instrument(err)]
async fn add_receipt(tx: &mut PgConnection, id: &str) -> sqlx::Result<()> {
    sqlx::query("INSERT INTO receipts (id) VALUES ($1)").bind(id).execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn an_instrumented_handler_skips_a_duplicate() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    sqlx::query("CREATE TABLE receipts (id text)").execute(&db.pool).await?;
    assert!(add_receipt(&db.pool, "1").await?.is_processed());
    assert!(add_receipt(&db.pool, "1").await?.is_duplicate());
    Ok(())
}

/// Stands in for the message type of a broker's client.
struct Message { payload: Vec<u8>, deliveries: u32, answers: Vec<&'static str> }

impl Message {
    async fn ack(&mut self) -> anyhow::Result<()> {
        self.answers.push("ack");
        Ok(())
    }

    async fn nack(&mut self, _delay: std::time::Duration) -> anyhow::Result<()> {
        self.answers.push("nack");
        self.deliveries += 1;
        Ok(())
    }

    async fn reject(&mut self) -> anyhow::Result<()> {
        self.answers.push("reject");
        Ok(())
    }
}

#[tokio::test]
async fn a_duplicate_is_acknowledged_a_bad_payload_is_rejected_and_an_outage_is_retried() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    let payload = r#"{"id": "evt-1", "account": 1, "amount": 100}"#;
    let mut message = Message { payload: payload.into(), deliveries: 1, answers: Vec::new() };

    // The table of claims is missing until the migration has run.
    answer(&db.pool, &mut message).await?;
    idem::migrate(&db.pool).await?;
    answer(&db.pool, &mut message).await?;
    answer(&db.pool, &mut message).await?;
    message = Message { payload: Vec::new(), deliveries: 10, ..message };
    answer(&db.pool, &mut message).await?;

    assert_eq!(message.answers, ["nack", "ack", "ack", "reject"]);
    db.close_with(100).await
}

#[tokio::test]
async fn a_payment_that_arrives_before_its_account_is_retried() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    let payload = r#"{"id": "evt-1", "account": 2, "amount": 100}"#;
    let mut message = Message { payload: payload.into(), deliveries: 1, answers: Vec::new() };

    answer(&db.pool, &mut message).await?;
    sqlx::query("UPDATE accounts SET id = 2").execute(&db.pool).await?;
    answer(&db.pool, &mut message).await?;

    assert_eq!(message.answers, ["nack", "ack"]);
    db.close_with(100).await
}

async fn a_redelivery_adds_no_credits(pool: PgPool) -> anyhow::Result<()> {
    idem::migrate(&pool).await?;
    sqlx::query("INSERT INTO accounts (id, credits) VALUES (1, 0)").execute(&pool).await?;
    let event = OrderPaid { id: "evt-1".into(), account: 1, amount: 100 };

    assert_eq!(add_credits(&pool, &event).await?, Outcome::Processed(100));
    assert_eq!(add_credits(&pool, &event).await?, Outcome::Duplicate);
    Ok(())
}

#[tokio::test]
async fn the_guides_test_passes() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    sqlx::query("DELETE FROM accounts").execute(&db.pool).await?;
    a_redelivery_adds_no_credits(db.pool.clone()).await?;
    db.close_with(100).await
}

#[tokio::test]
async fn a_correct_handler_passes_fault_injection() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    let pool = db.pool.clone();
    idem::migrate(&pool).await?;
    let event = OrderPaid { id: "evt-1".into(), account: 1, amount: 100 };
    idem::testing::Proof::new(&pool)
        .fresh(async |pool| sqlx::query("UPDATE accounts SET credits = 0").execute(pool).await)
        .state(async |pool| {
            sqlx::query_scalar::<_, i64>("SELECT credits FROM accounts").fetch_one(pool).await
        })
        .deliver(async |pool| add_credits(pool, &event).await)
        .await
        .assert();
    sqlx::query("UPDATE accounts SET credits = 0").execute(&pool).await?;
    db.close_with(0).await
}

struct Order { id: u32, items: Vec<String> }

#[derive(Debug, PartialEq)]
enum Reservation { Made, SoldOut }

#[derive(Debug, thiserror::Error)]
enum StockError {
    #[error("the delivery has failed")]
    Delivery(#[from] idem::Error),
    #[error("the database has failed")]
    Database(#[from] sqlx::Error),
    #[error("an item is sold out")]
    SoldOut,
}

async fn take_from_stock(conn: &mut PgConnection, item: &str) -> Result<(), StockError> {
    let take = sqlx::query("UPDATE stock SET units = units - 1 WHERE item = $1 AND units > 0").bind(item);
    if take.execute(conn).await?.rows_affected() == 0 {
        return Err(StockError::SoldOut);
    }
    Ok(())
}

#[idempotent(key = "order.id", consumer = "reservations")]
async fn reserve(tx: &mut PgConnection, order: &Order) -> Result<Reservation, StockError> {
    let reserved = idem::savepoint(tx, async |tx: &mut PgConnection| {
        for item in &order.items {
            take_from_stock(tx, item).await?;
        }
        Ok(())
    });
    match reserved.await {
        Ok(()) => Ok(Reservation::Made),
        Err(StockError::SoldOut) => Ok(Reservation::SoldOut), // commits only the claim
        Err(error) => Err(error),
    }
}

#[tokio::test]
async fn an_order_with_an_item_that_is_sold_out_reserves_nothing() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    let stock = "CREATE TABLE stock (item text, units bigint); INSERT INTO stock VALUES ('cup', 1), ('pot', 0)";
    sqlx::raw_sql(stock).execute(&db.pool).await?;

    let both = Order { id: 1, items: vec!["cup".into(), "pot".into()] };
    assert_eq!(reserve(&db.pool, &both).await?, Outcome::Processed(Reservation::SoldOut));
    assert_eq!(reserve(&db.pool, &both).await?, Outcome::Duplicate);
    let last_cup = Order { id: 2, items: vec!["cup".into()] };
    let pool = db.pool.clone();
    let spawned = tokio::spawn(async move { reserve(&pool, &last_cup).await });
    assert_eq!(spawned.await??, Outcome::Processed(Reservation::Made));
    db.close_with(0).await
}

type Conn = sqlx::PgConnection;

#[idempotent(key = "event.id", consumer = "points")]
async fn add_points(#[tx] conn: &mut Conn, event: &OrderPaid) -> sqlx::Result<()> {
    sqlx::query("UPDATE accounts SET credits = credits + 1").execute(conn).await?;
    Ok(())
}

#[tokio::test]
async fn an_alias_that_is_marked_is_the_transaction() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    let event = OrderPaid { id: "evt-1".into(), account: 1, amount: 100 };
    assert!(add_points(&db.pool, &event).await?.is_processed());
    db.close_with(1).await
}

#[expect(dead_code, reason = "these calls would also judge the handlers of all other chapters")]
async fn start(pool: PgPool) -> anyhow::Result<()> {
    idem::migrate(&pool).await?;

    let report = idem::doctor(&pool).await?;
    eprintln!("{report}");
    anyhow::ensure!(report.is_healthy(), "the database could lose or repeat messages");

    idem::declare(&pool, "shop-production").await?;

    let pruner = idem::Pruner::new(&pool).on_error(|error| eprintln!("pruning has failed: {error}"));
    tokio::spawn(pruner.run());
    Ok(())
}
