//! The shop after each change. `before.rs` has the old handlers in the same order.

use idem::effects::Provider;
use idem::{Event, idempotent};
use idem_consume::service::{Json, MessageId, State};
use idem_consume::{Consumer, Id};

use crate::shop::{DAY, Order, Providers, Routes, Transaction, perform, setting};

mod shop;

const STRIPE: Provider = Provider::keyed(DAY);
const ADYEN: Provider = Provider::keyed(DAY);

#[idempotent(key = "id", consumer = "book", retain = "forever")]
async fn book(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "book", &id).await
}

/// Has taken over a part of `book`.
#[idempotent(key = "id", consumer = "receipt", retain = "forever")]
async fn send_receipt(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "mail", &id).await
}

#[idempotent(key = "id", consumer = "bill", retain = "forever")]
async fn bill(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "book", &id).await
}

/// Has taken over the effect of `bill`.
#[idempotent(key = "id", consumer = "card", retain = "forever")]
async fn charge_card(
    #[tx] tx: &mut Transaction<'_>,
    MessageId(id): MessageId,
    State(providers): State<Providers>,
    #[effect(via = "STRIPE", call = providers.charge("stripe", key, &id))] _charge: (),
) -> anyhow::Result<()> {
    perform(tx, "card", &id).await
}

/// Has taken over all of `ship`.
#[idempotent(key = "id", consumer = "reserve", retain = "forever")]
async fn reserve(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "reserve", &id).await?;
    perform(tx, "ship", &id).await
}

#[idempotent(key = "id", consumer = "invoices", retain = "forever")]
async fn write_invoice(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "invoice", &id).await
}

#[idempotent(key = "id", consumer = "audit-log", retain = "forever")]
async fn audit(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "audit", &id).await
}

#[idempotent(key = "order.number", consumer = "credit", retain = "forever")]
async fn credit(#[tx] tx: &mut Transaction<'_>, Json(order): Json<Order>) -> anyhow::Result<()> {
    perform(tx, "credit", &order.id).await
}

/// Is unchanged, but its consumer has another `Id`.
#[idempotent(key = "id", consumer = "count", retain = "forever")]
async fn count(
    #[tx] tx: &mut Transaction<'_>,
    MessageId(id): MessageId,
    Json(order): Json<Order>,
) -> anyhow::Result<()> {
    perform(tx, "count", &order.id).await
}

#[idempotent(key = "order.number", consumer = "pay", retain = "forever")]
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
    #[effect(via = "ADYEN", call = providers.charge("adyen", key, &id))] _charge: (),
) -> anyhow::Result<()> {
    perform(tx, "pay", &id).await
}

#[idempotent(key = "id", consumer = "top-up", redelivery = "1h", retain = "90d")]
async fn top_up(
    #[tx] tx: &mut Transaction<'_>,
    MessageId(id): MessageId,
    State(providers): State<Providers>,
    #[effect(via = "STRIPE", call = providers.charge("stripe", key, &id), no_ledger)] _payment: (),
) -> anyhow::Result<()> {
    perform(tx, "pay", &id).await
}

#[idempotent(key = "id", consumer = "archive", redelivery = "1h", retain = "9d")]
async fn archive(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "archive", &id).await
}

#[idempotent(key = "id", consumer = "mail", retain = "forever")]
async fn mail(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "mail", &id).await
}

/// Is new, and does work that nobody has done.
#[idempotent(key = "id", consumer = "track", retain = "forever")]
async fn track(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    perform(tx, "track", &id).await
}

#[idempotent(key = "id", consumer = "publish", retain = "forever")]
async fn publish(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    tx.publish(Event::new("published", &id))?;
    Ok(())
}

/// Leaves a part of its work to the handler of an event.
#[idempotent(key = "id", consumer = "confirm", retain = "forever")]
async fn confirm(#[tx] tx: &mut Transaction<'_>, MessageId(id): MessageId) -> anyhow::Result<()> {
    tx.publish(Event::new("confirmed", &id))?;
    perform(tx, "confirm", &id).await
}

#[idempotent(key = "id", consumer = "notify", retain = "forever")]
async fn notify(
    #[tx] tx: &mut Transaction<'_>,
    MessageId(id): MessageId,
    Json(order): Json<String>,
) -> anyhow::Result<()> {
    perform(tx, "notify", &order).await
}

/// Has another name, parameter, body and spelling of its key, and a longer window.
#[idempotent(key = "paid.id.as_str()", consumer = "label", redelivery = "1h", retain = "365d")]
async fn print_label(#[tx] tx: &mut Transaction<'_>, Json(paid): Json<Order>) -> anyhow::Result<()> {
    let id = paid.id.clone();
    perform(tx, "label", &id).await
}

/// Has become a batch handler.
#[idempotent(
    key = "order.id.clone()",
    consumer = "stock",
    each = "Json(order) in orders",
    retain = "forever"
)]
async fn stock(#[tx] tx: &mut Transaction<'_>, orders: Vec<Json<Order>>) -> anyhow::Result<()> {
    for Json(order) in orders {
        perform(tx, "stock", &order.id).await?;
    }
    Ok(())
}

fn route(consumer: Consumer, routes: &str) -> Routes {
    match routes {
        "split" => consumer.on("paid", book).on("paid", send_receipt),
        "split-effect" => consumer.on("paid", bill).on("paid", charge_card),
        "merge" => consumer.on("paid", reserve),
        "rename" => consumer.on("paid", write_invoice),
        "consumer" => consumer.on("paid", audit),
        "key" => consumer.on("paid", credit),
        "id" => consumer.on("paid", count),
        "effect-key" => consumer.on("paid", pay),
        "provider" => consumer.on("paid", collect),
        "effect-name" => consumer.on("paid", top_up),
        "retain" => consumer.on("paid", archive),
        "addition" => consumer.on("paid", mail).on("paid", track),
        "track" => consumer.on("paid", track),
        "publish" => consumer.on("paid", publish),
        "safe-split" => consumer.on("paid", confirm).on("confirmed", notify),
        "harmless" => consumer.on("paid", print_label).on("paid", stock).on("sent", track),
        _ => consumer.on("paid", mail),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let id = if setting("ROUTES") == "id" {
        Id::Field("/number")
    } else {
        Id::Event
    };
    Box::pin(shop::run(id, route)).await
}
