//! The program of the chapter on keys: one action that several messages ask for.

use idem::idempotent;
use sqlx::PgConnection;

trait Entry: Sync {
    const KIND: &str;

    fn id(&self) -> i64;
}

#[idempotent(key = "(T::KIND, entry.id())", consumer = "entries")]
async fn store<T: Entry>(tx: &mut PgConnection, entry: &T) -> sqlx::Result<()> {
    let insert = sqlx::query("INSERT INTO entries VALUES ($1, $2)");
    insert.bind(T::KIND).bind(entry.id()).execute(tx).await?;
    Ok(())
}

struct Payment(i64);
struct Refund(i64);

impl Entry for Payment {
    const KIND: &str = "payment";

    fn id(&self) -> i64 {
        self.0
    }
}

impl Entry for Refund {
    const KIND: &str = "refund";

    fn id(&self) -> i64 {
        self.0
    }
}

#[tokio::test]
async fn a_payment_and_a_refund_with_one_id_are_two_messages() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    sqlx::query("CREATE TABLE entries (kind text, id bigint)").execute(&db.pool).await?;
    assert!(store(&db.pool, &Payment(1)).await?.is_processed());
    assert!(store(&db.pool, &Refund(1)).await?.is_processed());
    assert!(store(&db.pool, &Refund(1)).await?.is_duplicate());
    Ok(())
}

struct Bonus {
    id: String,
    account: i64,
}

#[idempotent(key = "bonus.id", business_key = "bonus.account", consumer = "welcome-bonuses")]
async fn welcome(tx: &mut PgConnection, bonus: &Bonus) -> sqlx::Result<()> {
    let update = sqlx::query("UPDATE accounts SET credits = credits + 10 WHERE id = $1");
    update.bind(bonus.account).execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn a_second_message_for_the_same_action_is_a_duplicate() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    let bonus = |id: &str| Bonus {
        id: id.into(),
        account: 1,
    };
    assert!(welcome(&db.pool, &bonus("req-1")).await?.is_processed());
    assert!(welcome(&db.pool, &bonus("req-2")).await?.is_duplicate());
    db.close_with(10).await
}

#[tokio::test]
async fn a_newtype_is_the_same_key_as_the_value_inside_it() -> anyhow::Result<()> {
    use idem::{Key, message::KeyWriter};

    struct OrderId(u64);

    impl Key for OrderId {
        fn write(&self, key: &mut KeyWriter) {
            self.0.write(key);
        }
    }

    let db = crate::sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    let nothing = async |_: &mut PgConnection| Ok::<_, sqlx::Error>(());
    assert!(idem::once(&db.pool, "newtypes", OrderId(7), nothing).await?.is_processed());
    assert!(idem::once(&db.pool, "newtypes", 7_u64, nothing).await?.is_duplicate());
    db.close_with(0).await
}

struct Change {
    product: i64,
    version: i64,
    cents: i64,
}

#[idempotent(key = "change.product", consumer = "prices", version = "change.version", allow_shared_consumer)]
async fn set_price(tx: &mut PgConnection, change: &Change) -> sqlx::Result<()> {
    let upsert = sqlx::query("INSERT INTO prices VALUES ($1, $2) ON CONFLICT (product) DO UPDATE SET cents = $2");
    upsert.bind(change.product).bind(change.cents).execute(tx).await?;
    Ok(())
}

#[idempotent(key = "change.product", consumer = "prices", version = "change.version", allow_shared_consumer)]
async fn delete_price(tx: &mut PgConnection, change: &Change) -> sqlx::Result<()> {
    let delete = sqlx::query("DELETE FROM prices WHERE product = $1");
    delete.bind(change.product).execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn a_late_update_does_not_bring_a_deleted_row_back() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    let table = sqlx::query("CREATE TABLE prices (product bigint PRIMARY KEY, cents bigint)");
    table.execute(&db.pool).await?;
    let change = |version| Change {
        product: 1,
        version,
        cents: 100,
    };
    assert!(set_price(&db.pool, &change(1)).await?.is_processed());
    assert!(delete_price(&db.pool, &change(3)).await?.is_processed());
    assert_eq!(set_price(&db.pool, &change(2)).await?, idem::Outcome::Stale);
    db.close_with(0).await
}
