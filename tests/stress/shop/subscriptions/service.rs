//! The handlers and the wiring. Each handler logs its message in `applied`, unless `faults` says that it has to fail.

use std::time::Duration;

use idem::error::Marked;
use idem::{Policy, Tx, idempotent};
use idem_consume::inbox::Waiting;
use idem_consume::service::MessageId;
use idem_consume::{Inbox, Service};
use sqlx::AssertSqlSafe;
use sqlx::pool::PoolOptions;

use super::Db;

/// How long the others wait for a process that was killed or is frozen.
const LEASE: Duration = Duration::from_secs(3);

/// The shortest delay for which a message leaves the process.
const DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn run(url: &str) -> anyhow::Result<()> {
    let pool = PoolOptions::<Db>::new().max_connections(6).connect(url).await?;
    let consumer = Inbox::new(&pool, "subscriptions").consumer();
    let routes = consumer
        .policy(&Policy::patient().without_breaker())
        .wait_in_inbox(Waiting::new().lease(LEASE))
        .on("subscription.activated", activate)
        .on("subscription.ended", end)
        .on("subscription.*", notify)
        .on("reminder", remind);
    let service = Service::new(&pool, "subscriptions").consume(routes).pruner(None);
    // The program has the same handlers for each database.
    Ok(service.waive("durability").waive("shared-consumer").run().await?)
}

#[idempotent(key = "id", consumer = "activate", attempts = 1000, retain = "forever")]
async fn activate(tx: &mut Tx<'_, Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    apply(tx, "activate", &id).await
}

#[idempotent(key = "id", consumer = "end", attempts = 1000, retain = "forever")]
async fn end(tx: &mut Tx<'_, Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    apply(tx, "end", &id).await
}

#[idempotent(key = "id", consumer = "notify", attempts = 1000, retain = "forever")]
async fn notify(tx: &mut Tx<'_, Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    apply(tx, "notify", &id).await
}

#[idempotent(key = "id", consumer = "remind", attempts = 1000, retain = "forever")]
async fn remind(tx: &mut Tx<'_, Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    apply(tx, "remind", &id).await
}

/// A fault applies to the calls whose handler and id match its pattern.
async fn apply(tx: &mut Tx<'_, Db>, handler: &str, id: &str) -> anyhow::Result<()> {
    let select = format!("SELECT 1 FROM faults WHERE '{handler} {id}' LIKE pattern");
    if !sqlx::raw_sql(AssertSqlSafe(select))
        .fetch_all(&mut **tx)
        .await?
        .is_empty()
    {
        return Err(Marked::transient("not yet").retry_after(DELAY).into());
    }
    let insert = format!("INSERT INTO applied (name, id) VALUES ('{handler}', '{id}')");
    sqlx::raw_sql(AssertSqlSafe(insert)).execute(&mut **tx).await?;
    Ok(())
}
