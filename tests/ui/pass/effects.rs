//! Effects whose types look like the mistakes in `effects`, or are inferred from the parameter.
#![allow(dead_code, unused_variables)]

use idem::effects::{EffectKey, Found};
use idem::idempotent;
use idem_ui_tests::*;
use sqlx::PgConnection;

async fn decide(_: &EffectKey) -> Result<Result<u64, String>, String> {
    Ok(Err("declined".to_owned()))
}

async fn fetch<T: Default>(_: &EffectKey) -> Result<T, Box<dyn std::error::Error + Send + Sync>> {
    Ok(T::default())
}

#[idempotent(key = "id", consumer = "billing")]
async fn bill(
    tx: &mut PgConnection,
    id: &str,
    #[effect(via = "STRIPE", call = "decide(key)")] decision: Result<u64, String>,
    #[idem::effect(via = "STRIPE", call = "fetch(key)")] coupon: Option<u64>,
    #[effect(
        via = "STRIPE",
        request = "id.to_owned()",
        call = "async { pay(key, request).await?; anyhow::Ok(1) }",
        find = "async { anyhow::Ok(fetch::<Option<u8>>(key).await.unwrap().map_or(Found::Never, Found::Done)) }"
    )]
    count: u8,
    #[effect(via = "STRIPE", call = "fetch(key)", find = "async { anyhow::Ok(None::<String>.into()) }")] text: String,
) -> sqlx::Result<()> {
    #[idempotent(key = "id", consumer = "inner")]
    async fn inner(
        #[tx] tx: &mut PgConnection,
        id: &str,
        #[effect(via = "STRIPE", call = "pay(key, id)")] charge: u64,
    ) -> sqlx::Result<()> {
        Ok(())
    }
    Ok(())
}

/// Attributes of other crates may have the same names.
mod foreign {
    use tracing::{instrument as effect, instrument as tx};

    #[idem::idempotent(key = "id", consumer = "foreign")]
    #[effect(skip_all)]
    #[tx(skip_all)]
    async fn bill(conn: &mut sqlx::PgConnection, id: &str) -> sqlx::Result<()> {
        #[tx]
        #[effect]
        fn inner() {}
        Ok(())
    }
}

fn spawn(pool: sqlx::PgPool) {
    tokio::spawn(async move { bill(&pool, "m1").await });
}

fn main() {}
