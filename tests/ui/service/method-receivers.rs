use std::sync::{Arc, Mutex};

use idem::idempotent;
use idem_consume::Service;
use idem_consume::service::MessageId;
use sqlx::{PgConnection, PgPool};

struct Orders {
    pool: PgPool,
    count: Mutex<u32>,
}

impl Orders {
    #[idempotent(key = "id", consumer = "placed")]
    async fn place(&self, _: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
        Ok(())
    }

    #[idempotent(key = "id", consumer = "changed")]
    async fn change(&mut self, _: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
        Ok(())
    }

    #[idempotent(key = "id", consumer = "pooled", pool = "self.pool")]
    async fn pooled(&self, _: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
        Ok(())
    }

    #[idempotent(key = "id", consumer = "counted", allow_lock)]
    async fn count(&self, tx: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
        let mut count = self.count.lock().unwrap();
        sqlx::query("SELECT 1").execute(tx).await?;
        *count += 1;
        Ok(())
    }
}

#[derive(Clone)]
struct App;

fn without_the_receiver(pool: &PgPool) {
    let _ = Service::new(pool, "shop").state(App).on("placed", Orders::place);
}

fn with_mut_self(service: Service<sqlx::Postgres, Arc<Orders>>) {
    let _ = service.on("changed", Orders::change);
}

fn with_a_pool(service: Service<sqlx::Postgres, Arc<Orders>>) {
    let _ = service.on("pooled", Orders::pooled);
}

fn with_a_guard_across_an_await(service: Service<sqlx::Postgres, Arc<Orders>>) {
    let _ = service.on("counted", Orders::count);
}

fn main() {}
