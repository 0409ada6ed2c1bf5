//! The recipe for injecting faults into a handler with an effect.

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::Duration;

use idem::effects::{EffectKey, Provider};
use idem::idempotent;
use sqlx::PgConnection;

const STRIPE: Provider = Provider::keyed(Duration::from_hours(24));

#[idempotent(key = "id", consumer = "proven-charges")]
async fn bill(
    tx: &mut PgConnection,
    id: &str,
    stripe: &FakeStripe,
    #[effect(via = "STRIPE", call = "stripe.charge(key)")] cents: i64,
) -> sqlx::Result<()> {
    sqlx::query("UPDATE accounts SET credits = credits + $1").bind(cents).execute(tx).await?;
    Ok(())
}

#[derive(Default)]
struct FakeStripe { charges: Mutex<HashSet<EffectKey>> }

impl FakeStripe {
    async fn charge(&self, key: &EffectKey) -> std::io::Result<i64> {
        self.charges.lock().unwrap().insert(*key);
        Ok(500)
    }
}

#[tokio::test]
async fn a_handler_with_an_effect_passes_fault_injection() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    let pool = db.pool.clone();
    idem::migrate(&pool).await?;
    idem::effects::set_namespace("test");
    let stripe = FakeStripe::default();
    idem::testing::Proof::new(&pool)
        .fresh(async |pool| {
            stripe.charges.lock().unwrap().clear();
            sqlx::query("UPDATE accounts SET credits = 0").execute(pool).await
        })
        .state(async |pool| {
            let credits = sqlx::query_scalar::<_, i64>("SELECT credits FROM accounts");
            anyhow::Ok((credits.fetch_one(pool).await?, stripe.charges.lock().unwrap().len()))
        })
        .deliver(async |pool| bill(pool, "order-1", &stripe).await)
        .await
        .assert();
    sqlx::query("UPDATE accounts SET credits = 0").execute(&pool).await?;
    db.close_with(0).await
}
