//! The application of the chapter on converting, before and after. The tests run the chapter's own SQL.

use idem::prelude::Json;
use idem::{Outcome, idempotent};
use idem_tests::Fixture;
use sqlx::{PgConnection, PgPool};
use uuid::Uuid;

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Receipt { order: i64 }

#[derive(Debug, thiserror::Error)]
enum ShopError {
    #[error("the database has failed: {0}")]
    Database(#[from] sqlx::Error),
    #[error("the order was already placed")]
    AlreadyPlaced,
}

impl From<idem::Error> for ShopError {
    fn from(error: idem::Error) -> Self {
        sqlx::Error::from(error).into()
    }
}

async fn insert_order(conn: &mut PgConnection, user: i64) -> sqlx::Result<i64> {
    sqlx::query_scalar("INSERT INTO orders (user_id) VALUES ($1) RETURNING id").bind(user).fetch_one(conn).await
}

mod before {
    use super::{PgConnection, PgPool, Receipt, ShopError, insert_order};

    async fn place(pool: &PgPool, user: i64, token: &str) -> Result<Receipt, ShopError> {
        let mut tx = pool.begin().await?;
        if let Some(order) = find_request(&mut tx, user, token).await? {
            return Ok(Receipt { order });
        }
        let order = insert_order(&mut tx, user).await?;
        save_request(&mut tx, user, token, order).await?;
        tx.commit().await?;
        Ok(Receipt { order })
    }

    pub(super) async fn checkout(pool: &PgPool, user: i64, token: &str) -> Result<Receipt, ShopError> {
        place(pool, user, token).await
    }

    pub(super) async fn find_request(conn: &mut PgConnection, user: i64, token: &str) -> sqlx::Result<Option<i64>> {
        let select = sqlx::query_scalar("SELECT order_id FROM requests WHERE user_id = $1 AND token = $2");
        select.bind(user).bind(token).fetch_optional(conn).await
    }

    pub(super) async fn save_request(conn: &mut PgConnection, user: i64, token: &str, order: i64) -> sqlx::Result<()> {
        let insert = sqlx::query("INSERT INTO requests VALUES ($1, $2, $3)");
        insert.bind(user).bind(token).bind(order).execute(conn).await.map(drop)
    }
}

#[allow(clippy::needless_borrow, clippy::mut_mut, reason = "the body stays as it was")]
#[idempotent(key = "(user, token)", consumer = "orders", pool = "pool", replay)]
async fn place(pool: &PgPool, mut tx: &mut PgConnection, user: i64, token: &str) -> Result<Receipt, ShopError> {
    let order = insert_order(&mut tx, user).await?;
    Ok(Receipt { order })
}

async fn checkout(pool: &PgPool, user: i64, token: Option<String>) -> Result<Receipt, ShopError> {
    let token = token.unwrap_or_else(|| Uuid::new_v4().to_string());
    match place(pool, user, &token).await? {
        Outcome::Processed(receipt) | Outcome::Replayed(receipt) => Ok(receipt),
        _ => Err(ShopError::AlreadyPlaced), // a claim without a result
    }
}

/// The handler of a rolling deployment, which still uses the old table. In another program, it would have the same consumer.
#[idempotent(key = "(user, token)", consumer = "meanwhile", replay)]
async fn place_meanwhile(tx: &mut PgConnection, user: i64, token: &str) -> Result<Receipt, ShopError> {
    if let Some(order) = before::find_request(tx, user, token).await? {
        return Ok(Receipt { order });
    }
    let order = insert_order(tx, user).await?;
    before::save_request(tx, user, token, order).await?;
    Ok(Receipt { order })
}

const CHAPTER: &str = include_str!("../src/converting.md");
const REQUESTS: &str = "CREATE TABLE requests (user_id bigint, token varchar(99), order_id bigint, PRIMARY KEY (user_id, token))";
const TOKENS: [&str; 4] = ["plain", r"a|b\c", r"\|", "Größe 7"];

/// The chapter's statement for this database.
fn copy(database: &str) -> &'static str {
    let mut blocks = CHAPTER.split("```").filter_map(|block| block.strip_prefix("sql\n"));
    blocks.find(|block| block.starts_with(&format!("-- {database}"))).unwrap()
}

#[tokio::test]
async fn requests_from_before_and_during_a_conversion_get_their_answers_and_place_no_order() -> anyhow::Result<()> {
    let fixture = Fixture::<sqlx::Postgres>::new().await;
    let pool = &fixture.pool(2).await;
    sqlx::raw_sql(REQUESTS).execute(pool).await?;
    sqlx::raw_sql("CREATE TABLE orders (id bigserial, user_id bigint)").execute(pool).await?;
    for token in TOKENS {
        before::checkout(pool, 7, token).await?;
    }

    idem::migrate(pool).await?;
    assert_eq!(place_meanwhile(pool, 7, "plain").await?, Outcome::Processed(Receipt { order: 1 }));
    assert_eq!(place_meanwhile(pool, 7, "new").await?, Outcome::Processed(Receipt { order: 5 }));
    assert_eq!(before::checkout(pool, 7, "new").await?, Receipt { order: 5 });

    sqlx::raw_sql("UPDATE processed_messages SET consumer = 'orders'").execute(pool).await?;
    sqlx::raw_sql(copy("PostgreSQL")).execute(pool).await?;
    for (order, token) in (1..).zip(TOKENS.into_iter().chain(["new"])) {
        assert_eq!(checkout(pool, 7, Some(token.to_owned())).await?, Receipt { order });
    }
    assert_eq!(checkout(pool, 7, None).await?, Receipt { order: 6 });
    assert_eq!(checkout(pool, 7, None).await?, Receipt { order: 7 });

    pool.close().await;
    assert!(matches!(checkout(pool, 7, None).await, Err(ShopError::Database(sqlx::Error::PoolClosed))));
    Ok(())
}

macro_rules! copies_keys_and_results {
    ($test:ident, $name:literal, $database:ty, $connection:ty, $boolean:literal) => {
        #[tokio::test]
        async fn $test() -> anyhow::Result<()> {
            #[idempotent(key = "(user, token)", consumer = "orders", replay)]
            async fn place(#[tx] _tx: &mut $connection, user: i64, token: &str) -> sqlx::Result<Receipt> {
                Ok(Receipt { order: 0 })
            }

            let fixture = Fixture::<$database>::new().await;
            let pool = &fixture.pool(1).await;
            sqlx::raw_sql(REQUESTS).execute(pool).await?;
            idem::migrate(pool).await?;
            for (order, token) in (1_i64..).zip(TOKENS) {
                sqlx::query("INSERT INTO requests VALUES (7, ?, ?)").bind(token).bind(order).execute(pool).await?;
                sqlx::raw_sql(copy($name)).execute(pool).await?;
                assert_eq!(place(pool, 7, token).await?, Outcome::Replayed(Receipt { order }));
            }

            assert!(CHAPTER.contains($boolean));
            let select = concat!("SELECT CAST(json_array(", $boolean, ") AS char) FROM (SELECT 1 AS paid) AS old");
            assert_eq!(sqlx::query_scalar::<_, String>(select).fetch_one(pool).await?, "[true]");
            Ok(())
        }
    };
}

copies_keys_and_results!(the_statement_for_mysql_copies_keys_and_results, "MySQL", sqlx::MySql, sqlx::MySqlConnection,
    "JSON_EXTRACT(IF(paid, 'true', 'false'), '$')");
copies_keys_and_results!(the_statement_for_sqlite_copies_keys_and_results, "SQLite", sqlx::Sqlite, sqlx::SqliteConnection,
    "json(iif(paid, 'true', 'false'))");

macro_rules! copies_versions {
    ($test:ident, $database:ty, $connection:ty, $statement:expr) => {
        #[tokio::test]
        async fn $test() -> anyhow::Result<()> {
            #[idempotent(key = "account", version = "version", consumer = "balances")]
            async fn show(#[tx] _tx: &mut $connection, account: i64, version: i64) -> sqlx::Result<()> {
                Ok(())
            }

            let fixture = Fixture::<$database>::new().await;
            let pool = &fixture.pool(1).await;
            idem::migrate(pool).await?;
            let balances = "CREATE TABLE balances (account bigint, version bigint); INSERT INTO balances VALUES (1, 5), (2, 5), (3, 5), (4, 5);
                INSERT INTO processed_messages (consumer, message_id) VALUES ('balances', '4')";
            sqlx::raw_sql(balances).execute(pool).await?;
            // During a rolling deploy, the handler has seen a late event and a new one.
            assert!(show(pool, 2, 3).await?.is_processed() && show(pool, 3, 6).await?.is_processed());

            sqlx::raw_sql(sqlx::AssertSqlSafe($statement)).execute(pool).await?;
            for (account, late) in [(1, 4), (2, 4), (3, 5), (4, 4)] {
                assert_eq!(show(pool, account, late).await?, Outcome::Stale);
                assert!(show(pool, account, 7).await?.is_processed());
            }
            Ok(())
        }
    };
}

fn versions_on_mysql() -> String {
    let select = copy("Versions").split("ON CONFLICT").next().unwrap();
    let update = CHAPTER.split('`').find(|code| code.starts_with("ON DUPLICATE KEY UPDATE version")).unwrap();
    format!("{select}{update}")
}

copies_versions!(copied_versions_stop_late_events_on_postgres, sqlx::Postgres, PgConnection, copy("Versions"));
copies_versions!(copied_versions_stop_late_events_on_sqlite, sqlx::Sqlite, sqlx::SqliteConnection, copy("Versions"));
copies_versions!(copied_versions_stop_late_events_on_mysql, sqlx::MySql, sqlx::MySqlConnection, versions_on_mysql());

#[idempotent(key = "id", fingerprint = "(amount, currency)", consumer = "payments")]
async fn pay(_tx: &mut PgConnection, id: &str, amount: i64, currency: &str) -> Result<(), idem::Error> {
    Ok(())
}

#[tokio::test]
async fn a_copied_fingerprint_tells_a_redelivery_from_a_reused_key() -> anyhow::Result<()> {
    let fixture = Fixture::<sqlx::Postgres>::new().await;
    let pool = &fixture.pool(1).await;
    idem::migrate(pool).await?;
    let payments = "CREATE TABLE payments (id text, amount bigint, currency text); INSERT INTO payments VALUES ('p|1', 100, 'Kč')";
    sqlx::raw_sql(payments).execute(pool).await?;
    sqlx::raw_sql(copy("Fingerprints")).execute(pool).await?;
    assert!(pay(pool, "p|1", 100, "Kč").await?.is_duplicate());
    assert!(matches!(pay(pool, "p|1", 999, "Kč").await, Err(idem::Error::Mismatch)));
    Ok(())
}

#[tokio::test]
async fn an_old_table_named_processed_messages_can_be_renamed_behind_a_view() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    let pool = &db.pool;
    sqlx::raw_sql("CREATE TABLE processed_messages (id text PRIMARY KEY)").execute(pool).await?;
    assert!(idem::migrate(pool).await.is_err());
    let rename = "ALTER TABLE processed_messages RENAME TO inbox;
                  CREATE VIEW processed_messages AS SELECT * FROM inbox";
    sqlx::raw_sql(rename).execute(pool).await?;
    for rows in [1, 0] {
        let old = sqlx::query("INSERT INTO processed_messages VALUES ('a') ON CONFLICT (id) DO NOTHING");
        assert_eq!(old.execute(pool).await?.rows_affected(), rows);
    }
    sqlx::raw_sql("DROP VIEW processed_messages").execute(pool).await?;
    idem::migrate(pool).await?;
    db.close_with(0).await
}

#[derive(serde::Deserialize)]
struct StripeEvent { id: String, user: i64 }

#[idempotent(key = "event.id", consumer = "stripe-credits")]
async fn credit(tx: &mut PgConnection, Json(event): Json<StripeEvent>) -> sqlx::Result<()> {
    insert_order(tx, event.user).await.map(drop)
}

#[tokio::test]
async fn a_key_from_the_payload_recognises_a_copied_claim() -> anyhow::Result<()> {
    let fixture = Fixture::<sqlx::Postgres>::new().await;
    let pool = &fixture.pool(1).await;
    idem::migrate(pool).await?;
    sqlx::raw_sql("INSERT INTO processed_messages (consumer, message_id) VALUES ('stripe-credits', 'evt_1')").execute(pool).await?;
    assert!(credit(pool, Json(StripeEvent { id: "evt_1".into(), user: 7 })).await?.is_duplicate());
    Ok(())
}
