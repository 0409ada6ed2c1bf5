//! The recipes: Protobuf, the Schema Registry, a tagged enum, and a process of several steps.

use std::time::Duration;

use idem::effects::{EffectKey, Failed, Provider};
use idem::{Event, Tx, idempotent};
use idem::service::{Content, FromMessage, Harness, Inbox, Json, MessageId, Service, State};
use serde::de::DeserializeOwned;
use sqlx::{Sqlite, SqliteConnection, SqlitePool};

struct Proto<T>(T);

impl<S, T: prost::Message + Default> FromMessage<S> for Proto<T> {
    fn from_message(message: &Content, _: &S) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        Ok(Self(T::decode(message.payload())?))
    }
}

/// To prost, an `i64` is the message `google.protobuf.Int64Value`.
#[idempotent(key = "id", consumer = "protobuf", attempts = 5, retain = "forever")]
async fn add(tx: &mut SqliteConnection, MessageId(id): MessageId, Proto(cents): Proto<i64>) -> sqlx::Result<()> {
    sqlx::query("UPDATE totals SET cents = cents + $1").bind(cents).execute(tx).await?;
    Ok(())
}

struct Registered<T>(T);

impl<S, T: DeserializeOwned> FromMessage<S> for Registered<T> {
    fn from_message(message: &Content, _: &S) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        match message.payload() {
            [0, _, _, _, _, json @ ..] => Ok(Self(idem::Received::new(json).json()?)),
            _ => Err("the payload lacks the Schema Registry's prefix".into()),
        }
    }
}

#[idempotent(key = "id", consumer = "registered", attempts = 5, retain = "forever")]
async fn add_registered(tx: &mut SqliteConnection, MessageId(id): MessageId, Registered(cents): Registered<i64>) -> sqlx::Result<()> {
    sqlx::query("UPDATE totals SET cents = cents + $1").bind(cents).execute(tx).await?;
    Ok(())
}

#[derive(serde::Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Movement {
    Deposited { cents: i64 },
    Withdrawn { cents: i64 },
}

#[idempotent(key = "id", consumer = "movements", attempts = 5, retain = "forever")]
async fn apply(tx: &mut SqliteConnection, MessageId(id): MessageId, Json(movement): Json<Movement>) -> sqlx::Result<()> {
    let change = match movement {
        Movement::Deposited { cents } => cents,
        Movement::Withdrawn { cents } => -cents,
    };
    sqlx::query("UPDATE totals SET cents = cents + $1").bind(change).execute(tx).await?;
    Ok(())
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Purchase { id: String, cents: i64 }

const CARDS: Provider = Provider::keyed(Duration::from_hours(24));

#[derive(Clone)]
struct Cards { limit: i64 }

impl Cards {
    async fn charge(&self, _: &EffectKey, order: &Purchase) -> Result<bool, Failed> {
        Ok(order.cents <= self.limit)
    }
}

#[idempotent(key = "order.id", consumer = "reserve", attempts = 5, retain = "forever")]
async fn reserve(tx: &mut Tx<'_, Sqlite>, Json(order): Json<Purchase>) -> anyhow::Result<()> {
    let taken = sqlx::query("UPDATE stock SET items = items - 1 WHERE items > 0").execute(&mut *tx).await?;
    let next = if taken.rows_affected() == 1 { "order.reserved" } else { "order.sold_out" };
    tx.publish(Event::new(next, &order))?;
    Ok(())
}

#[idempotent(key = "order.id", consumer = "charge", attempts = 5, retain = "forever")]
async fn charge(
    tx: &mut Tx<'_, Sqlite>,
    Json(order): Json<Purchase>,
    State(cards): State<Cards>,
    #[effect(via = "CARDS", request = "order", call = "cards.charge(key, request)")] is_paid: bool,
) -> anyhow::Result<()> {
    let next = if is_paid { "order.paid" } else { "order.declined" };
    tx.publish(Event::new(next, &order))?;
    Ok(())
}

#[idempotent(key = "order.id", consumer = "release", attempts = 5, retain = "forever")]
async fn release(tx: &mut Tx<'_, Sqlite>, Json(order): Json<Purchase>) -> anyhow::Result<()> {
    sqlx::query("UPDATE stock SET items = items + 1").execute(&mut *tx).await?;
    Ok(())
}

fn service(pool: &SqlitePool) -> Service<Sqlite, Cards> {
    let inbox = Inbox::new(pool, "recipes");
    let routes = inbox.consumer()
        .on("order.placed", reserve)
        .on("order.reserved", charge)
        .on("order.declined", release)
        .ignore("order.paid")
        .ignore("order.sold_out");
    let routes = routes.on("protobuf", add).on("registered", add_registered).on("account.*", apply);
    Service::new(pool, "recipes").state(Cards { limit: 1000 }).consume(routes).publish_to(inbox)
}

#[test]
fn each_recipes_handler_processes_its_messages() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(run_all)
}

#[tokio::main]
async fn run_all() -> anyhow::Result<()> {
    let pool = SqlitePool::connect("sqlite::memory:").await?;
    let tables = "CREATE TABLE totals AS SELECT 0 AS cents; CREATE TABLE stock AS SELECT 2 AS items";
    sqlx::raw_sql(tables).execute(&pool).await?;
    let shared = pool.clone();
    let mut app = Harness::new(move || service(&shared)).await;

    let encoded = prost::Message::encode_to_vec(&500_i64);
    app.send("m-1", Event::bytes("protobuf", "application/x-protobuf", encoded)).await;
    app.send("m-4", Event::bytes("registered", "application/octet-stream", &b"\0\0\0\0\x2a4000"[..])).await;
    for (id, json) in [("m-2", r#"{"type": "deposited", "cents": 70}"#), ("m-3", r#"{"type": "withdrawn", "cents": 20}"#)] {
        app.send(id, Event::bytes("account.changed", "application/json", json)).await;
    }
    for (id, cents) in [("paid", 500), ("declined", 5000)] {
        app.send(id, Event::new("order.placed", &Purchase { id: id.to_owned(), cents })).await;
    }
    app.settle().await;

    let state: (i64, i64) = sqlx::query_as("SELECT cents, items FROM totals, stock").fetch_one(&pool).await?;
    assert_eq!(state, (4550, 1));
    Ok(())
}
