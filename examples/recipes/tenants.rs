//! The recipes for tenants: a pool for each tenant, and one pool for all.

use idem::{Outcome, Tenant, idempotent};
use sqlx::postgres::PgPoolOptions;
use sqlx::{PgConnection, PgPool};

#[idempotent(key = "id", consumer = "tenants")]
async fn add_credits(tx: &mut PgConnection, id: &str) -> sqlx::Result<()> {
    sqlx::query("UPDATE accounts SET credits = credits + 10")
        .execute(tx)
        .await?;
    Ok(())
}

async fn connect(name: &str, url: &str) -> anyhow::Result<PgPool> {
    let pool = PgPool::connect(url).await?; // postgres://…/shop?options[search_path]=acme
    Tenant::new(name)?.assign(&pool)?;
    idem::migrate(&pool).await?;
    Ok(pool)
}

async fn deliver(pool: &PgPool, name: &str, schema: &str, id: &str) -> anyhow::Result<Outcome<()>> {
    let mut outer = idem::begin(Tenant::new(name)?.on(pool)).await?;
    let set_local = sqlx::query("SELECT set_config('search_path', quote_ident($1), true)");
    set_local.bind(schema).execute(&mut *outer).await?;
    let outcome = add_credits(&mut outer, id).await?;
    outer.commit().await?;
    Ok(outcome) // only now may the message be acknowledged
}

#[tokio::test]
async fn each_tenant_processes_a_key_once() -> anyhow::Result<()> {
    let acme = crate::sandbox::open().await?;
    let globex = crate::sandbox::open().await?;
    let shared = PgPoolOptions::new().max_connections(1).connect(&acme.server).await?;
    for (name, db) in [("acme", acme), ("globex", globex)] {
        let own = connect(name, &db.url).await?;
        assert!(add_credits(&own, "evt-1").await?.is_processed());
        assert!(deliver(&shared, name, &db.schema, "evt-1").await?.is_duplicate());
        assert!(deliver(&shared, name, &db.schema, "evt-2").await?.is_processed());
        own.close().await;
        db.close_with(20).await?;
    }
    Ok(())
}
