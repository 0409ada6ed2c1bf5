//! A whole service. One stream has orders that are placed, paid and cancelled; the shop charges a card at a provider that
//! fails now and then, ships, publishes an event, and keeps a projection. It prints the link to its console, and runs
//! until Ctrl-C.
//!
//! ```text
//! cargo run --example shop --features console    # on a SQLite file, without a broker
//! DATABASE_URL=postgres://… BROKER_URL=nats://… cargo run --example shop --features shop    # or amqp://…
//! ```
//!
//! `shop/service.rs` is what you would write. `shop/world.rs` plays the storefront and the payment provider, and
//! `shop/trouble.rs` gives the console something to mend. `ADMIN` is the address of the console, `/healthz` and
//! `/metrics`; if it is not on loopback, set `IDEM_CONSOLE_TOKEN`. `STREAM` is the name of the stream or queue, and
//! `SHOP_FILE` that of the SQLite file.

#[path = "shop/trouble.rs"]
mod trouble;
#[path = "shop/world.rs"]
mod world;

use idem::service::{Access, Console, Inbox, Service};
use sqlx::Pool;
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions};

use crate::world::{Payments, REVENUE, TABLES};

// Your service has one database. This one is compiled for two.
#[cfg(feature = "shop")]
mod on_postgres {
    type Db = sqlx::Postgres;
    include!("shop/service.rs");
}
mod on_sqlite {
    type Db = sqlx::Sqlite;
    include!("shop/service.rs");
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    match std::env::var("BROKER_URL") {
        #[cfg(feature = "shop")]
        Ok(url) => Box::pin(on_servers(&url)).await,
        #[cfg(not(feature = "shop"))]
        Ok(_) => anyhow::bail!("BROKER_URL needs the brokers' clients; add `--features shop`, or unset it"),
        Err(_) => Box::pin(without_servers()).await,
    }
}

async fn without_servers() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let file = std::env::var_os("SHOP_FILE").map_or_else(|| directory.path().join("shop.db"), Into::into);
    let options = SqliteConnectOptions::new().filename(file).create_if_missing(true);
    let options = options.journal_mode(SqliteJournalMode::Wal);
    let pool = SqlitePoolOptions::new()
        .max_connections(1)
        .connect_with(options)
        .await?;
    sqlx::raw_sql(TABLES).execute(&pool).await?;
    let inbox = Inbox::new(&pool, "shop");
    let shop = trouble::extend(on_sqlite::shop(&pool, inbox.consumer()), &pool, inbox).await?;
    let revenue = async || sqlx::query_as(REVENUE).fetch_one(&pool).await;
    open(shop, &pool, revenue, trouble::bustle(&pool)).await
}

#[cfg(feature = "shop")]
async fn on_servers(url: &str) -> anyhow::Result<()> {
    use idem::consumer::{Consumer, Id};
    use idem::{nats, rabbitmq};

    let pool = sqlx::PgPool::connect(&setting("DATABASE_URL", "postgres://postgres@127.0.0.1:5432/postgres")).await?;
    let name = setting("STREAM", "orders");
    let shop = if url.starts_with("amqp") {
        let queue = rabbitmq::Queue::new(url, name).declare().bind("amq.topic", "orders.#");
        let publisher = idem::rabbitmq::RabbitMq::new(url, "amq.topic");
        let orders = Consumer::new("shop", queue.single_active_consumer(), Id::Event);
        on_postgres::shop(&pool, orders).publish_to(publisher)
    } else {
        let stream = nats::Stream::new(url, name, "shop").declare(["orders.>"]);
        let orders = Consumer::new("shop", stream, Id::Event);
        on_postgres::shop(&pool, orders).publish_to(idem::nats::Nats::new(url))
    };
    sqlx::raw_sql(TABLES).execute(&pool).await?;
    let revenue = async || sqlx::query_as(REVENUE).fetch_one(&pool).await;
    open(shop, &pool, revenue, std::future::pending()).await
}

/// Runs the shop with its console, beside the storefront's first orders and then the rest of the day.
async fn open<DB: idem::Backend>(
    shop: Service<DB, Payments>,
    pool: &Pool<DB>,
    revenue: impl AsyncFn() -> sqlx::Result<(i64, i64)>,
    rest_of_the_day: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let access = std::env::var("IDEM_CONSOLE_TOKEN").map_or_else(|_| Access::random_token(), Access::token)?;
    let shop = shop.console(Console::new(pool).name("shop-example"), access);
    let monitor = shop.monitor();
    let day = Box::pin(async {
        world::storefront(pool, monitor, revenue).await?;
        rest_of_the_day.await
    });
    tokio::select! {
        // A throw-away database does not flush its commits to disk.
        ended = shop.waive("durability").run() => Ok(ended?),
        ended = day => ended,
    }
}

fn setting(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}
