#![allow(unused)]

use std::future::Future;
use std::pin::Pin;

use async_trait::async_trait;
use idem::idempotent;
use idem_ui_tests::{STRIPE, pay};
use sqlx::{PgConnection, PgPool};

#[async_trait]
trait Consumer {
    async fn through_the_pool(&self, id: u32) -> sqlx::Result<()>;
    async fn without_keep_type(&self, id: u32) -> sqlx::Result<()>;
    async fn without_a_transaction(&self, id: u32) -> sqlx::Result<()>;
    async fn counted(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<()>;
    async fn with_an_effect(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<()>;
}

struct Billing {
    pool: PgPool,
}

#[async_trait]
impl Consumer for Billing {
    #[idempotent(key = "id", consumer = "through_the_pool", pool = "self.pool", keep_type)]
    async fn through_the_pool(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
        sqlx::query("DELETE FROM carts").execute(&self.pool).await?;
        Ok(())
    }

    #[idempotent(key = "id", consumer = "without_keep_type", pool = "self.pool")]
    async fn without_keep_type(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
        Ok(())
    }

    #[idempotent(key = "id", consumer = "without_a_transaction", keep_type)]
    async fn without_a_transaction(&self, id: u32) -> sqlx::Result<()> {
        Ok(())
    }

    #[idempotent(key = "id", consumer = "counted", attempts = 3, keep_type)]
    async fn counted(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
        Ok(())
    }

    #[idempotent(key = "id", consumer = "with_an_effect", keep_type)]
    async fn with_an_effect(
        &self,
        tx: &mut PgConnection,
        id: u32,
        #[effect(via = STRIPE, call = pay(key, id))] charge: u64,
    ) -> sqlx::Result<()> {
        Ok(())
    }
}

#[idempotent(key = "id", consumer = "by_hand")]
fn by_hand(tx: &mut PgConnection, id: u32) -> Pin<Box<dyn Future<Output = sqlx::Result<()>>>> {
    Box::pin(async { Ok(()) })
}

type Db = sqlx::PgConnection;

#[async_trait]
trait Aliased: Sync {
    #[idempotent(key = "id", consumer = "aliased")]
    async fn handle(&self, db: &mut Db, id: u64) -> sqlx::Result<()> {
        Ok(())
    }
}

fn main() {}
