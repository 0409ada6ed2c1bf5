//! A broker of your own: MQTT 5 with `idem::consumer::custom`. It passes the contract, and then a consumer gets a payment
//! and its duplicate.
//!
//! ```text
//! ./test.sh --example=mqtt    # starts a throw-away Mosquitto
//! MQTT_ADDRESS=127.0.0.1:1883 cargo run --example mqtt --features mqtt
//! ```
//!
//! `mqtt/broker.rs` is the broker, and `mqtt/fixture.rs` what the contract needs. Use a throw-away server, since the
//! sessions stay on it.

#[path = "mqtt/broker.rs"]
mod broker;
#[path = "mqtt/fixture.rs"]
mod fixture;

use idem::consumer::contract::{self, Fixture as _};
use idem::consumer::custom::BoxError;
use idem::consumer::{Consumer, Id};
use idem::idempotent;
use sqlx::sqlite::{SqliteConnectOptions, SqlitePoolOptions};
use sqlx::{SqliteConnection, SqlitePool};
use tokio::sync::watch;

use crate::fixture::Server;

#[idempotent(key = "id", consumer = "billing", attempts = 5, retain = "forever")]
async fn book(tx: &mut SqliteConnection, id: &str, amount: i64) -> anyhow::Result<()> {
    let update = sqlx::query("UPDATE account SET balance = balance + ?");
    update.bind(amount).execute(tx).await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let address = std::env::var("MQTT_ADDRESS").unwrap_or_default();
    let (host, port) = address.rsplit_once(':').ok_or("set MQTT_ADDRESS to HOST:PORT")?;
    let server = Server::new(host, port.parse()?);
    let run = format!("idem-mqtt-{}", std::time::UNIX_EPOCH.elapsed()?.as_micros());
    let folder = std::env::temp_dir().join(&run);
    std::fs::create_dir(&folder)?;
    let file = SqliteConnectOptions::new().filename(folder.join("db"));
    let pool = SqlitePoolOptions::new().max_connections(1);
    let pool = pool.connect_with(file.create_if_missing(true)).await?;

    let result = async {
        contract::check(&server, &pool)
            .await
            .map_err(|error| error.to_string())?;
        println!("MQTT passes the contract");
        consume(&server, &run, &pool).await
    };
    let result = result.await;
    pool.close().await;
    std::fs::remove_dir_all(folder)?;
    result
}

async fn consume(server: &Server, queue: &str, pool: &SqlitePool) -> Result<(), BoxError> {
    idem::migrate(pool).await?;
    let schema = "CREATE TABLE account AS SELECT 0 AS balance";
    sqlx::raw_sql(schema).execute(pool).await?;
    server.create(queue).await?;
    for (id, amount) in [("pay-1", "100"), ("pay-1", "100"), ("pay-2", "20")] {
        let properties = vec![("id".to_owned(), id.to_owned())];
        server.send(format!("{queue}/alice"), properties, amount.into()).await?;
    }

    let (handled, mut count) = watch::channel(0);
    let stop = async { count.wait_for(|count| *count >= 3).await.is_ok() };
    let consumer = Consumer::new("billing", server.broker(queue), Id::Header("id"));
    let consuming = consumer.run(pool, stop, move |message| {
        let handled = handled.clone();
        async move {
            let outcome = book(message.source(), message.id(), message.json()?).await?;
            println!("{}: {outcome:?}", message.id());
            handled.send_modify(|count| *count += 1);
            anyhow::Ok(outcome)
        }
    });
    consuming.await?;

    let balance = sqlx::query_scalar::<_, i64>("SELECT balance FROM account");
    println!("balance: {}", balance.fetch_one(pool).await?);
    Ok(())
}
