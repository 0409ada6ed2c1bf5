#![allow(unused)]

use std::sync::Arc;

use async_trait::async_trait;
use idem::idempotent;
use sqlx::PgConnection;

struct Event {
    id: u64,
    order: u64,
}

#[async_trait]
trait EventHandler: Send + Sync {
    fn name(&self) -> &str;

    async fn handle(&self, tx: &mut PgConnection, event: &Event) -> sqlx::Result<()>;

    #[idempotent(key = "event.id", consumer = "provided")]
    async fn provided(&self, tx: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        self.handle(tx, event).await
    }

    // This one gets no message.
    #[idempotent(key = "(self.name(), event.id)", consumer = "provided_with_name")]
    async fn provided_with_name(&self, tx: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        self.handle(tx, event).await
    }
}

trait Subscriber {
    const NAME: &str;

    async fn receive(tx: &mut PgConnection, event: &Event) -> sqlx::Result<()>;

    #[idempotent(key = "event.id", consumer = "associated")]
    async fn associated(tx: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        Self::receive(tx, event).await
    }
}

#[idempotent(key = "event.id", consumer = "object")]
async fn object(tx: &mut PgConnection, handler: &dyn EventHandler, event: &Event) -> sqlx::Result<()> {
    handler.handle(tx, event).await
}

#[idempotent(key = "id", consumer = "generic")]
async fn generic<H>(tx: &mut PgConnection, handler: Arc<H>, id: &str, event: &Event) -> sqlx::Result<()>
where
    H: EventHandler,
{
    tracing::debug!(id, "dispatching");
    Ok(handler.handle(&mut *tx, event).await?)
}

#[idempotent(key = "(S::NAME, event.id)", business_key = "event.order", consumer = "half_named")]
async fn half_named<S: Subscriber>(tx: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
    S::receive(tx, event).await
}

#[idempotent(key = "(tenant_id, event.id)", consumer = "scoped")]
async fn scoped(tx: &mut PgConnection, tenant_id: u64, handler: &dyn EventHandler, event: &Event) -> sqlx::Result<()> {
    handler.handle(tx, event).await
}

// Nothing below gets a message.

trait NamedListener {
    async fn listen(&self, tx: &mut PgConnection, name: &str, event: &Event) -> sqlx::Result<()>;
}

#[idempotent(key = "(name, event.id)", consumer = "name_passed_on")]
async fn name_passed_on(tx: &mut PgConnection, name: &str, to: &impl NamedListener, event: &Event) -> sqlx::Result<()> {
    to.listen(tx, name, event).await
}

#[idempotent(key = "(handler.name(), event.id)", consumer = "advised")]
async fn advised(tx: &mut PgConnection, handler: &dyn EventHandler, event: &Event) -> sqlx::Result<()> {
    handler.handle(tx, event).await
}

#[idempotent(key = "(name, event.id)", consumer = "name_beside")]
async fn name_beside(tx: &mut PgConnection, name: &str, handler: &impl EventHandler, event: &Event) -> sqlx::Result<()> {
    handler.handle(tx, event).await
}

#[idempotent(key = "event.id", consumer = "routed", allow_shared_consumer)]
async fn routed(tx: &mut PgConnection, handler: &dyn EventHandler, event: &Event) -> sqlx::Result<()> {
    handler.handle(tx, event).await
}

#[idempotent(key = "event.id", consumer = "all_at_once")]
async fn all_at_once(tx: &mut PgConnection, handlers: &[&dyn EventHandler], event: &Event) -> sqlx::Result<()> {
    for handler in handlers {
        handler.handle(tx, event).await?;
    }
    Ok(())
}

#[idempotent(key = "event.id", consumer = "own_work")]
async fn own_work(tx: &mut PgConnection, hook: &dyn EventHandler, event: &Event) -> sqlx::Result<()> {
    sqlx::query("DELETE FROM carts").execute(&mut *tx).await?;
    hook.handle(tx, event).await
}

#[async_trait]
trait Repository: Sync {
    async fn handle(&self, tx: &mut PgConnection, event: &Event) -> sqlx::Result<()>;

    #[idempotent(key = "event.id", consumer = "of_a_repository")]
    async fn provided(&self, tx: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        self.handle(tx, event).await
    }
}

#[idempotent(key = "event.id", consumer = "repository")]
async fn repository(tx: &mut PgConnection, repo: &dyn Repository, event: &Event) -> sqlx::Result<()> {
    repo.handle(tx, event).await
}

struct BillingHandler;

#[async_trait]
impl EventHandler for BillingHandler {
    fn name(&self) -> &str {
        "billing"
    }

    async fn handle(&self, tx: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        Ok(())
    }

    #[idempotent(key = "event.id", consumer = "billing")]
    async fn provided(&self, tx: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
        self.handle(tx, event).await
    }
}

#[idempotent(key = "event.id", consumer = "concrete")]
async fn concrete(tx: &mut PgConnection, handler: &BillingHandler, event: &Event) -> sqlx::Result<()> {
    handler.handle(tx, event).await
}

fn main() {}
