//! The shop before each change. `ROUTES` chooses the handlers that a test is about.

use idem::effects::Provider;
use idem::idempotent;
use idem_consume::service::{Json, MessageId, State};
use idem_consume::{Consumer, Id};

use crate::shop::{DAY, Order, Providers, Routes, Transaction, perform};

mod shop;

const STRIPE: Provider = Provider::keyed(DAY);

#[idempotent(key = "id", consumer = "book", retain = "forever")]
async fn book(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "book", &id).await?;
    perform(tx, "mail", &id).await
}

#[idempotent(key = "id", consumer = "bill", retain = "forever")]
async fn bill(
    #[tx] tx: &mut Transaction<'_>,
    MessageId(id): MessageId,
    State(providers): State<Providers>,
    #[effect(via = "STRIPE", call = providers.charge("stripe", key, &id))] _charge: (),
) -> anyhow::Result<()> {
    perform(tx, "book", &id).await
}

#[idempotent(key = "id", consumer = "reserve", retain = "forever")]
async fn reserve(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "reserve", &id).await
}

#[idempotent(key = "id", consumer = "ship", retain = "forever")]
async fn ship(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "ship", &id).await
}

#[idempotent(key = "id", consumer = "invoice", retain = "forever")]
async fn invoice(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "invoice", &id).await
}

#[idempotent(key = "id", consumer = "audit", retain = "forever")]
async fn audit(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "audit", &id).await
}

#[idempotent(key = "order.id", consumer = "credit", retain = "forever")]
async fn credit(#[tx] tx: &mut Transaction<'_>, Json(order): Json<Order>) -> anyhow::Result<()> {
    perform(tx, "credit", &order.id).await
}

#[idempotent(key = "id", consumer = "count", retain = "forever")]
async fn count(
    #[tx] tx: &mut Transaction<'_>,
    MessageId(id): MessageId,
    Json(order): Json<Order>,
) -> anyhow::Result<()> {
    perform(tx, "count", &order.id).await
}

#[idempotent(key = "order.id", consumer = "pay", retain = "forever")]
async fn pay(
    #[tx] tx: &mut Transaction<'_>,
    Json(order): Json<Order>,
    State(providers): State<Providers>,
    #[effect(via = "STRIPE", call = providers.charge("stripe", key, &order.id))] _charge: (),
) -> anyhow::Result<()> {
    perform(tx, "pay", &order.id).await
}

#[idempotent(key = "id", consumer = "collect", retain = "forever")]
async fn collect(
    #[tx] tx: &mut Transaction<'_>,
    MessageId(id): MessageId,
    State(providers): State<Providers>,
    #[effect(via = "STRIPE", call = providers.charge("stripe", key, &id))] _charge: (),
) -> anyhow::Result<()> {
    perform(tx, "pay", &id).await
}

#[idempotent(key = "id", consumer = "top-up", redelivery = "1h", retain = "90d")]
async fn top_up(
    #[tx] tx: &mut Transaction<'_>,
    MessageId(id): MessageId,
    State(providers): State<Providers>,
    #[effect(via = "STRIPE", call = providers.charge("stripe", key, &id), no_ledger)] _charge: (),
) -> anyhow::Result<()> {
    perform(tx, "pay", &id).await
}

#[idempotent(key = "id", consumer = "archive", redelivery = "1h", retain = "90d")]
async fn archive(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "archive", &id).await
}

#[idempotent(key = "id", consumer = "mail", retain = "forever")]
async fn mail(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "mail", &id).await
}

#[idempotent(key = "id", consumer = "announce", retain = "forever")]
async fn announce(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    tx.publish(idem::Event::new("announced", &id))?;
    Ok(())
}

#[idempotent(key = "id", consumer = "confirm", retain = "forever")]
async fn confirm(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "confirm", &id).await?;
    perform(tx, "notify", &id).await
}

#[idempotent(key = "order.id", consumer = "label", redelivery = "1h", retain = "90d")]
async fn label(#[tx] tx: &mut Transaction<'_>, Json(order): Json<Order>) -> anyhow::Result<()> {
    perform(tx, "label", &order.id).await
}

#[idempotent(key = "order.id", consumer = "stock", retain = "forever")]
async fn stock(#[tx] tx: &mut Transaction<'_>, Json(order): Json<Order>) -> anyhow::Result<()> {
    perform(tx, "stock", &order.id).await
}

fn route(consumer: Consumer, routes: &str) -> Routes {
    match routes {
        "split" => consumer.on("paid", book),
        "split-effect" => consumer.on("paid", bill),
        "merge" => consumer.on("paid", reserve).on("paid", ship),
        "rename" => consumer.on("paid", invoice),
        "consumer" => consumer.on("paid", audit),
        "key" => consumer.on("paid", credit),
        "id" => consumer.on("paid", count),
        "effect-key" => consumer.on("paid", pay),
        "provider" => consumer.on("paid", collect),
        "effect-name" => consumer.on("paid", top_up),
        "retain" => consumer.on("paid", archive),
        "announce" => consumer.on("paid", announce),
        "safe-split" => consumer.on("paid", confirm),
        "harmless" => consumer.on("paid", label).on("paid", stock),
        _ => consumer.on("paid", mail),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    Box::pin(shop::run(Id::Event, route)).await
}
