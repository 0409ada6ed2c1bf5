//! The recipes for payloads: Protobuf, the Schema Registry and a tagged enum.

use idem::prelude::*;
use idem::service::{Content, FromMessage, Harness};
use serde::de::DeserializeOwned;
use sqlx::{SqliteConnection, SqlitePool};

struct Proto<T>(T);

impl<S, T: prost::Message + Default> FromMessage<S> for Proto<T> {
    fn from_message(message: &Content, _: &S) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        Ok(Self(T::decode(message.payload())?))
    }
}

/// To prost, an `i64` is the message `google.protobuf.Int64Value`.
#[idempotent(key = "id", consumer = "protobuf")]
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

#[idempotent(key = "id", consumer = "registered")]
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

#[idempotent(key = "id", consumer = "movements")]
async fn apply(tx: &mut SqliteConnection, MessageId(id): MessageId, Json(movement): Json<Movement>) -> sqlx::Result<()> {
    let change = match movement {
        Movement::Deposited { cents } => cents,
        Movement::Withdrawn { cents } => -cents,
    };
    sqlx::query("UPDATE totals SET cents = cents + $1").bind(change).execute(tx).await?;
    Ok(())
}

fn service(pool: &SqlitePool) -> Service<Sqlite> {
    Service::new(pool, "recipes").on("protobuf", add).on("registered", add_registered).on("account.*", apply)
}

#[test]
fn each_kind_of_payload_reaches_its_handler() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(send_messages)
}

#[tokio::main]
async fn send_messages() -> anyhow::Result<()> {
    let pool = SqlitePool::connect("sqlite::memory:").await?;
    sqlx::raw_sql("CREATE TABLE totals AS SELECT 0 AS cents").execute(&pool).await?;
    let shared = pool.clone();
    let mut app = Harness::new(move || service(&shared)).await;

    let encoded = prost::Message::encode_to_vec(&500_i64);
    app.send("m-1", Event::bytes("protobuf", "application/x-protobuf", encoded)).await;
    app.send("m-4", Event::bytes("registered", "application/octet-stream", &b"\0\0\0\0\x2a4000"[..])).await;
    for (id, json) in [("m-2", r#"{"type": "deposited", "cents": 70}"#), ("m-3", r#"{"type": "withdrawn", "cents": 20}"#)] {
        app.send(id, Event::bytes("account.changed", "application/json", json)).await;
    }
    app.settle().await;

    let cents: i64 = sqlx::query_scalar("SELECT cents FROM totals").fetch_one(&pool).await?;
    assert_eq!(cents, 4550);
    Ok(())
}
