//! The handlers and the wiring of a replica. Each handler logs its messages in the table `effects`.

use std::time::Duration;

use idem::error::Marked;
use idem::{Tx, idempotent};
use idem_consume::inbox::Waiting;
use idem_consume::service::{MessageId, RouteBy};
use idem_consume::{Consumer, Id, Inbox, Order, Service};
use sqlx::AssertSqlSafe;

use super::Db;
use crate::setting;

async fn log(tx: &mut Tx<'_, Db>, handler: &str, id: &str) -> anyhow::Result<()> {
    let insert = format!("INSERT INTO effects (handler, id) VALUES ('{handler}', '{id}')");
    sqlx::query(AssertSqlSafe(insert)).execute(&mut **tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "first", attempts = 5, retain = "forever")]
pub(super) async fn first(tx: &mut Tx<'_, Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    log(tx, "first", &id).await
}

#[idempotent(key = "id", consumer = "second", attempts = 5, redelivery = "4d", retain = "14d")]
pub(super) async fn second(tx: &mut Tx<'_, Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    log(tx, "second", &id).await
}

#[idempotent(key = "id", consumer = "mail", attempts = 5, retain = "forever")]
pub(super) async fn mail(tx: &mut Tx<'_, Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    Err(Marked::outage("the mail provider is down"))?;
    log(tx, "mail", &id).await
}

/// Stands for a web process's endpoint.
#[allow(dead_code, reason = "only its retention period matters")]
#[idempotent(key = "id", consumer = "endpoint", redelivery = "1d", retain = "3d")]
async fn endpoint(tx: &mut Tx<'_, Db>, id: &str) -> anyhow::Result<()> {
    log(tx, "endpoint", id).await
}

/// `ROUTES` has words such as `paid:first`, and `ignore`, `ordered`, `by-field` or `web`.
pub(crate) async fn run() -> anyhow::Result<()> {
    let options = sqlx::pool::PoolOptions::<Db>::new().max_connections(3);
    let pool = options.connect(&setting("DATABASE_URL")).await?;
    let inbox = Inbox::new(&pool, setting("QUEUE"));
    let consumer = Consumer::new("orders", inbox.broker(), Id::Event);
    let consumer = match setting("WAITS").as_str() {
        "true" => consumer.wait_in_inbox(Waiting::new().lease(Duration::from_secs(4))),
        // The inbox is then a broker like any other, which processes can share.
        "false" => consumer.wait_at_broker(),
        _ => consumer,
    };
    let words = setting("ROUTES");
    let order = if words.contains("ordered") {
        Order::Key
    } else {
        Order::Any
    };
    let mut router = consumer.order(order).on("unused", first);
    for word in words.split(' ') {
        router = match word.split_once(':') {
            Some((kind, "first")) => router.on(kind, first),
            Some((kind, "second")) => router.on(kind, second),
            Some((kind, _)) => router.on(kind, mail),
            None if word == "ignore" => router.ignore("#"),
            None if word == "by-field" => router.by(RouteBy::Field("/kind")),
            None => router,
        };
    }
    let service = Service::new(&pool, "test").version(&words).consume(router).pruner(None);
    let mut service = service.waive("durability").replay_every(Duration::from_millis(300));
    if words.split(' ').any(|word| word == "web") {
        service = service.consume_elsewhere();
    }
    service = setting("ACCEPT").split_whitespace().fold(service, Service::accept);
    if setting("MIGRATES") == "false" {
        service = service.without_migrations();
    }
    let monitor = service.monitor();
    tokio::spawn(async move {
        while monitor.health().parts[0].stall.is_some() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        if setting("EXITS_WHEN_READY") == "true" {
            std::process::exit(0);
        }
        println!("ready {:?}", monitor.health().findings);
    });
    Ok(service.run().await?)
}
