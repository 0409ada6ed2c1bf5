//! Each feature as the guide shows it.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use axum::routing::post;
use axum::{Json, Router};
use idem::effects::{Failed, Provider};
use idem::http::{IdempotencyLayer, Transaction};
use idem::prelude::{Event, Inbox, Service, Tx, Webhook, idempotent};
use sqlx::Pool;
use tokio::task::JoinSet;

use super::sql::Sql;
use super::work::{Feature, Order, SECRET};

pub(super) const SERVICE: &str = "bench";

const PAYMENTS: Provider = Provider::keyed(Duration::from_hours(24));

#[idempotent(key = "order.id", consumer = "feature-plain")]
async fn plain<DB: Sql>(tx: &mut Tx<'_, DB>, order: &Order) -> Result<i32> {
    Ok(DB::credit(tx, order.account).await?)
}

#[idempotent(key = "order.id", consumer = "feature-replay", replay)]
async fn replayed<DB: Sql>(tx: &mut Tx<'_, DB>, order: &Order) -> Result<i32> {
    Ok(DB::credit(tx, order.account).await?)
}

#[idempotent(key = "order.account", version = "order.version()", consumer = "feature-version")]
async fn versioned<DB: Sql>(tx: &mut Tx<'_, DB>, order: &Order) -> Result<i32> {
    Ok(DB::credit(tx, order.account).await?)
}

#[idempotent(key = "order.id", consumer = "feature-event")]
async fn publishing<DB: Sql>(tx: &mut Tx<'_, DB>, order: &Order) -> Result<i32> {
    tx.publish(Event::new("orders.paid", order).key(&order.id))?;
    Ok(DB::credit(tx, order.account).await?)
}

#[idempotent(key = "order.id", consumer = "feature-effect")]
async fn charging<DB: Sql>(
    tx: &mut Tx<'_, DB>,
    order: Order,
    #[effect(via = PAYMENTS, request = order, call = charge(key, request))] _charge: String,
) -> Result<i32> {
    Ok(DB::credit(tx, order.account).await?)
}

#[allow(clippy::unused_async, reason = "it stands in for a provider")]
async fn charge(_key: &(impl ?Sized + Sync), _order: &Order) -> Result<String, Failed> {
    Ok("charged".to_owned())
}

async fn debit<DB: Sql>(mut tx: Transaction<DB>, Json(order): Json<Order>) -> Json<Option<i32>> {
    Json(DB::credit(&mut tx, order.account).await.ok())
}

/// Starts a web process, and returns its address once it is ready.
pub(super) async fn serve<DB: Sql>(pool: &Pool<DB>, servers: &mut JoinSet<Result<()>>) -> Result<String> {
    let consumer = idem::http::consumer!("feature-request", retain = "2d", redelivery = "24h");
    let layer = IdempotencyLayer::atomic(pool, consumer, |_| Some(1));
    let routes = Router::new().route("/debit", post(debit::<DB>)).route_layer(layer);
    let address = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    let service = Service::new(pool, SERVICE)
        .webhook("/stripe", Webhook::stripe(SECRET)?)
        .serve(address.clone(), routes)
        .consume_elsewhere()
        .waive("durability")
        .waive("tenants");
    let monitor = service.monitor();
    servers.spawn(async { Ok(service.run_until(std::future::pending::<()>()).await?) });
    while !monitor.health().is_healthy() {
        if let Some(ended) = servers.try_join_next() {
            ended??;
            bail!("the service has stopped");
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(address)
}

pub(super) async fn call<DB: Sql>(pool: &Pool<DB>, inbox: &Inbox<DB>, feature: Feature, order: Order) -> Result<()> {
    let outcome = match feature {
        Feature::Replay => replayed(pool, &order).await?,
        Feature::Version => versioned(pool, &order).await?,
        Feature::Event => publishing(pool, &order).await?,
        Feature::Effect => charging(pool, order).await?,
        Feature::Job => {
            let mut tx = idem::begin(pool).await?;
            inbox.send(&mut tx, &order.id, Event::new("job", &order)).await?;
            return Ok(tx.commit().await?);
        }
        Feature::DelayedJob => return delay(pool, inbox, &order).await,
        Feature::CancelledJob => {
            delay(pool, inbox, &order).await?;
            let mut tx = idem::begin(pool).await?;
            ensure!(inbox.cancel(&mut tx, &order.id).await?);
            return Ok(tx.commit().await?);
        }
        Feature::ManyJobs => {
            let orders = Order::thousand();
            let jobs: Vec<_> = orders
                .iter()
                .map(|order| (order.id.clone(), Event::new("job", order)))
                .collect();
            let mut tx = idem::begin(pool).await?;
            inbox.send_all(&mut tx, jobs).await?;
            return Ok(tx.commit().await?);
        }
        _ => plain(pool, &order).await?,
    };
    ensure!(
        matches!(outcome, idem::Outcome::Processed(_)),
        "a new message was skipped"
    );
    Ok(())
}

async fn delay<DB: Sql>(pool: &Pool<DB>, inbox: &Inbox<DB>, order: &Order) -> Result<()> {
    let job = Event::new("job", order).delay(Duration::from_hours(24));
    let mut tx = idem::begin(pool).await?;
    inbox.send(&mut tx, &order.id, job).await?;
    Ok(tx.commit().await?)
}
