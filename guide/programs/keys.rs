//! The program of the chapter on keys: one action that several messages ask for.

use idem::idempotent;
use sqlx::PgConnection;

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
