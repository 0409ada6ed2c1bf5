//! Each feature as one would write it without idem, with no further checks.

use anyhow::{Context as _, Result, ensure};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use sha2::{Digest as _, Sha256};
use sqlx::Pool;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::sql::Sql;
use super::work::{Feature, Order, signature};
use crate::statements::CLAIM;

const CLAIM_REQUEST: &str = "INSERT INTO processed_messages (consumer, message_id, fingerprint) \
    VALUES ('bench', $1, CAST($2 AS bytea)) ON CONFLICT DO NOTHING";
const STORE: &str = "UPDATE processed_messages SET result = $1 WHERE consumer = 'bench' AND message_id = $2";
const STORED: &str = "SELECT CAST(result AS text) FROM processed_messages WHERE consumer = 'bench' AND message_id = $1";
const ENQUEUE: &str = "INSERT INTO own_queue (id, kind, payload) VALUES ($1, $2, $3) ON CONFLICT DO NOTHING";
const DELAY: &str = "INSERT INTO own_queue (id, kind, payload, at) VALUES ($1, $2, $3, '2037-01-01 00:00:00') \
    ON CONFLICT DO NOTHING";
const CANCEL: &str = "DELETE FROM own_queue WHERE id = $1";

/// Creates the tables, starts the HTTP server, and returns its address.
pub(super) async fn serve<DB: Sql>(pool: &Pool<DB>, servers: &mut JoinSet<Result<()>>) -> Result<String> {
    let at = "at timestamp NOT NULL DEFAULT CURRENT_TIMESTAMP";
    let queue = format!("number {}, id varchar(64) UNIQUE, kind text, payload text", DB::SERIAL);
    for statement in [
        &format!("CREATE TABLE own_ledger (id varchar(64) PRIMARY KEY, request text, result text, {at})"),
        &format!("CREATE TABLE own_queue ({queue}, {at})"),
        "CREATE INDEX own_queue_at ON own_queue (at)",
    ] {
        DB::execute(&mut *pool.acquire().await?, statement, &[]).await?;
    }

    let webhook = async |State(pool), headers, body| or_500(store_webhook::<DB>(pool, headers, body).await);
    let request = async |State(pool), headers, body| or_500(debit::<DB>(pool, headers, body).await);
    let routes = Router::new().route("/stripe", post(webhook));
    let routes = routes.route("/debit", post(request)).with_state(pool.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    servers.spawn(async { Ok(axum::serve(listener, routes).await?) });
    Ok(address)
}

fn or_500<T>(result: Result<T>) -> Result<T, StatusCode> {
    result.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
}

pub(super) async fn call<DB: Sql>(pool: &Pool<DB>, feature: Feature, order: &Order) -> Result<()> {
    if feature == Feature::Effect {
        let start = "INSERT INTO own_ledger (id, request) VALUES ($1, $2) ON CONFLICT DO NOTHING";
        DB::execute(&mut *pool.acquire().await?, start, &[&order.id, &order.json()]).await?;
        let finish = "UPDATE own_ledger SET result = $1 WHERE id = $2";
        DB::execute(&mut *pool.acquire().await?, finish, &["charged", &order.id]).await?;
    }

    let mut tx = pool.begin().await?;
    match feature {
        Feature::Job => enqueue::<DB>(&mut tx, order).await?,
        Feature::DelayedJob => delay::<DB>(&mut tx, order).await?,
        Feature::CancelledJob => {
            delay::<DB>(&mut tx, order).await?;
            tx.commit().await?;
            tx = pool.begin().await?;
            ensure!(DB::execute(&mut tx, CANCEL, &[&order.id]).await? == 1);
        }
        Feature::ManyJobs => ensure!(DB::insert_jobs(&mut tx, &Order::thousand()).await? == 1000),
        Feature::Version => {
            ensure!(DB::raise_version(&mut tx, &order.account.to_string(), order.version()).await? > 0);
            DB::credit(&mut tx, order.account).await?;
        }
        _ => {
            ensure!(DB::execute(&mut tx, CLAIM, &[&order.id]).await? == 1);
            let result = DB::credit(&mut tx, order.account).await?;
            if feature == Feature::Replay {
                DB::execute(&mut tx, STORE, &[&result.to_string(), &order.id]).await?;
            } else if feature == Feature::Event {
                enqueue::<DB>(&mut tx, order).await?;
            }
        }
    }
    Ok(tx.commit().await?)
}

async fn enqueue<DB: Sql>(conn: &mut DB::Connection, order: &Order) -> Result<()> {
    ensure!(DB::execute(conn, ENQUEUE, &[&order.id, "job", &order.json()]).await? == 1);
    Ok(())
}

async fn delay<DB: Sql>(conn: &mut DB::Connection, order: &Order) -> Result<()> {
    ensure!(DB::execute(conn, DELAY, &[&order.id, "job", &order.json()]).await? == 1);
    Ok(())
}

async fn store_webhook<DB: Sql>(pool: Pool<DB>, headers: HeaderMap, body: String) -> Result<StatusCode> {
    let header = headers["stripe-signature"].to_str()?.trim_start_matches("t=");
    let (time, given) = header.split_once(",v1=").context("no signature")?;
    ensure!(signature(time, &body)? == given);
    let event: serde_json::Value = serde_json::from_str(&body)?;
    let [id, kind] = ["id", "type"].map(|field| event[field].as_str().unwrap_or_default());
    DB::execute(&mut *pool.acquire().await?, ENQUEUE, &[id, kind, &body]).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn debit<DB: Sql>(pool: Pool<DB>, headers: HeaderMap, body: String) -> Result<String> {
    let key = headers["idempotency-key"].to_str()?;
    let order: Order = serde_json::from_str(&body)?;
    let fingerprint = hex::encode(Sha256::digest(&body));
    let mut tx = pool.begin().await?;
    if DB::execute(&mut tx, CLAIM_REQUEST, &[key, &fingerprint[..32]]).await? == 0 {
        return Ok(DB::fetch_text(&mut tx, STORED, key).await?);
    }
    let answer = DB::credit(&mut tx, order.account).await?.to_string();
    DB::execute(&mut tx, STORE, &[&answer, key]).await?;
    tx.commit().await?;
    Ok(answer)
}
