//! The recipe for an application that moves from its own loop to a `Service`, and keeps its structs.

use std::sync::Arc;

use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::{self, stream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use idem::nats::Stream;
use idem::prelude::*;
use idem::service::RouteBy;
use sqlx::PgPool;

#[derive(serde::Deserialize)]
struct Amount { cents: i64 }

struct Orders { fee: i64 }

impl Orders {
    #[idempotent(key = "id", consumer = "placed-orders", retain = "forever")]
    async fn handle(&self, tx: &mut Tx<Postgres>, id: MessageId, Json(order): Json<Amount>) -> anyhow::Result<()> {
        sqlx::query("UPDATE accounts SET credits = credits + $1").bind(order.cents - self.fee).execute(tx).await?;
        Ok(())
    }
}

struct Payouts { limit: i64 }

impl Payouts {
    #[idempotent(key = "id", consumer = "sent-payouts", retain = "forever")]
    async fn handle(&self, tx: &mut Tx<Postgres>, id: MessageId, Json(payout): Json<Amount>) -> anyhow::Result<()> {
        anyhow::ensure!(payout.cents <= self.limit, "the payout is over the limit");
        sqlx::query("UPDATE accounts SET credits = credits - $1").bind(payout.cents).execute(tx).await?;
        Ok(())
    }
}

#[derive(Clone)]
struct App { orders: Arc<Orders>, payouts: Arc<Payouts> }

#[derive(serde::Deserialize)]
#[serde(tag = "type")]
enum ShopEvent { OrderPlaced(Amount), PayoutSent(Amount) }

/// Before: the application decodes each message, and calls the method itself.
async fn handle(app: &App, pool: &PgPool, message: &jetstream::Message) -> anyhow::Result<()> {
    let id = message.headers.as_ref().and_then(|headers| headers.get("id"));
    let id = MessageId(id.ok_or_else(|| anyhow::anyhow!("the message has no id"))?.to_string());
    let _outcome = match serde_json::from_slice(&message.payload)? {
        ShopEvent::OrderPlaced(order) => app.orders.handle(pool, id, Json(order)).await?,
        ShopEvent::PayoutSent(payout) => app.payouts.handle(pool, id, Json(payout)).await?,
    };
    message.double_ack().await.map_err(anyhow::Error::from_boxed)
}

// After: the service takes each method's receiver from its state.

impl FromRef<App> for Arc<Orders> {
    fn from_ref(app: &App) -> Self { app.orders.clone() }
}

impl FromRef<App> for Arc<Payouts> {
    fn from_ref(app: &App) -> Self { app.payouts.clone() }
}

fn service(app: App, pool: &PgPool, nats: &str) -> Service<Postgres, App> {
    Service::new(pool, "shop")
        .state(app)
        .broker(Stream::new(nats, "shop", "books"), Id::Header("id"))
        .by(RouteBy::Field("/type"))
        .on("OrderPlaced", Orders::handle)
        .on("PayoutSent", Payouts::handle)
}

#[test]
fn an_application_moves_to_a_service_with_its_methods_and_its_claims() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(from_the_loop_to_the_service)
}

#[tokio::main]
async fn from_the_loop_to_the_service() -> anyhow::Result<()> {
    let db = crate::sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    let server = idem_tests::own::MessageServer::nats();
    let nats = jetstream::new(async_nats::connect(server.url()).await?);
    let config = stream::Config { name: "shop".into(), ..stream::Config::default() };
    let stream = nats.create_stream(config).await?;
    let config = pull::Config { durable_name: Some("books".into()), ..pull::Config::default() };
    let mut consumer: PullConsumer = stream.create_consumer(config).await?;
    let app = App { orders: Arc::new(Orders { fee: 30 }), payouts: Arc::new(Payouts { limit: 500 }) };

    publish(&nats, "order-1", "OrderPlaced", 1000).await?;
    publish(&nats, "payout-1", "PayoutSent", 200).await?;
    let mut messages = consumer.fetch().max_messages(2).messages().await?.take(2);
    while let Some(message) = messages.try_next().await.map_err(anyhow::Error::from_boxed)? {
        handle(&app, &db.pool, &message).await?;
    }
    assert_eq!(consumer.info().await?.ack_floor.stream_sequence, 2);

    // The service gets the loop's two messages again, and two new ones.
    publish(&nats, "order-1", "OrderPlaced", 1000).await?;
    publish(&nats, "payout-1", "PayoutSent", 200).await?;
    publish(&nats, "order-2", "OrderPlaced", 130).await?;
    publish(&nats, "payout-2", "PayoutSent", 50).await?;
    let drained = idem_tests::consuming::until("the acknowledgements", async || {
        consumer.info().await.is_ok_and(|info| info.ack_floor.stream_sequence == 6)
    });
    // The other recipes' handlers are in this program too, and share some consumer names.
    let service = service(app, &db.pool, server.url()).waive("shared-consumer").waive("durability");
    Box::pin(service.run_until(drained)).await?;
    db.close_with(970 - 200 + 100 - 50).await
}

async fn publish(nats: &jetstream::Context, id: &str, kind: &str, cents: i64) -> anyhow::Result<()> {
    let mut headers = async_nats::HeaderMap::new();
    headers.insert("id", id);
    let payload = serde_json::json!({ "type": kind, "cents": cents }).to_string();
    nats.publish_with_headers("shop", headers, payload.into()).await?.await?;
    Ok(())
}
