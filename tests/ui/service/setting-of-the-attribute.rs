#![allow(unused)]
use std::time::Duration;

use idem_consume::Service;
use idem_consume::service::MessageId;

#[idem::idempotent(key = "id", consumer = "billing")]
async fn paid(tx: &mut sqlx::PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    Ok(())
}

fn service(pool: &sqlx::PgPool, time: Duration) {
    let _ = Service::new(pool, "shop").on("paid", paid).timeout_of(paid, time);
    let _ = Service::new(pool, "shop").on("paid", paid).backoff_of(paid, time, time);
}

fn main() {}
