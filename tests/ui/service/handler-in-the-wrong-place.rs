use std::time::Duration;

use idem::idempotent;
use idem_consume::Service;
use idem_consume::service::MessageId;
use sqlx::{PgConnection, PgPool};

#[idempotent(key = "id", consumer = "billing")]
async fn bill(_: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    Ok(())
}

fn services(pool: &PgPool) {
    let _ = Service::new(pool, "shop").schedule("0 3 * * *", bill);
    let _ = Service::new(pool, "shop").shared_rate_of("billing", 5, Duration::from_secs(1));
}

fn main() {}
