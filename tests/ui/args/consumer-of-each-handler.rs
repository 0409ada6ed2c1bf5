#![allow(unused)]

use idem::idempotent;
use sqlx::PgConnection;

struct Event {
    source: String,
    id: u64,
    order: u64,
}

trait Named {
    const NAME: &str;
}

struct Projection {
    name: String,
}

impl Named for Projection {
    const NAME: &str = "projection";
}

impl Projection {
    #[idempotent(key = "event.id", consumer = self.name)]
    async fn field(&self, _: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        Ok(())
    }

    #[idempotent(key = "(event.source, event.id)", consumer = "self.name")]
    async fn quoted(&self, _: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        Ok(())
    }

    #[idempotent(key = "event.id", consumer = Self::NAME)]
    async fn of_self(&self, _: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        Ok(())
    }
}

#[idempotent(key = "event.id", business_key = event.order, consumer = H::NAME)]
async fn generic<H: Named>(_: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.id", consumer = name)]
async fn parameter(_: &mut PgConnection, name: &str, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

// Nothing below gets a message.

impl Projection {
    #[idempotent(key = "(self.name, event.id)", consumer = "handlers")]
    async fn advised(&self, _: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        Ok(())
    }

    #[idempotent(key = "event.id", consumer = Projection::NAME)]
    async fn of_type(&self, _: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        Ok(())
    }

    #[idempotent(key = "event.id", consumer = "self.name", allow_shared_consumer)]
    async fn allowed(&self, _: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        Ok(())
    }

    #[idempotent(key = "event.id", consumer = "self-service.name")]
    async fn similar(&self, _: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        Ok(())
    }

    #[idempotent(key = "event.id", consumer = "event.source")]
    async fn like_a_parameter(&self, _: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        Ok(())
    }
}

#[idempotent(key = "(H::NAME, event.id)", business_key = "(H::NAME, event.order)", consumer = "handlers")]
async fn generic_advised<H: Named>(_: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
