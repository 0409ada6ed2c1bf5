//! An endpoint that debits an account once for each `Idempotency-Key`, and gives a repeated request the first response.
//!
//! ```text
//! API_TOKEN=open-sesame cargo run --example idempotency_key --features idempotency_key
//! curl -i http://127.0.0.1:8080/debits -H 'Authorization: Bearer open-sesame' -H 'Idempotency-Key: "k1"' \
//!     --json '{"cents": 30}'    # run it twice
//! ```
//!
//! It runs on SQLite in memory, with one client. `LISTEN` sets the address.

use std::env;

use anyhow::Context as _;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::{Extension, Json, Router, middleware, routing::post};
use idem::http::{IdempotencyLayer, Transaction};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use sqlx::{Sqlite, sqlite::SqlitePoolOptions};

/// The id of the authenticated client.
#[derive(Clone, Copy)]
struct Client(i64);

#[derive(Deserialize)]
struct Debit {
    cents: u32,
}

#[derive(Serialize)]
struct Receipt {
    balance: i64,
}

async fn debit(
    Extension(Client(client)): Extension<Client>,
    mut tx: Transaction<Sqlite>,
    Json(debit): Json<Debit>,
) -> Result<Json<Receipt>, StatusCode> {
    let sql = "UPDATE accounts SET balance = balance - $1 WHERE id = $2 AND balance >= $1 RETURNING balance";
    let query = sqlx::query_scalar(sql).bind(debit.cents).bind(client);
    match query.fetch_optional(&mut *tx).await {
        Ok(Some(balance)) => Ok(Json(Receipt { balance })),
        Ok(None) => Err(StatusCode::PAYMENT_REQUIRED),
        Err(_) => Err(StatusCode::INTERNAL_SERVER_ERROR),
    }
}

async fn authenticate(State(token): State<String>, mut request: Request) -> Result<Request, StatusCode> {
    let sent = request.headers().get(header::AUTHORIZATION);
    let sent = sent.and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    // Comparing digests does not tell an attacker how many bytes of the token are right.
    if sent.map(Sha256::digest) != Some(Sha256::digest(token)) {
        return Err(StatusCode::UNAUTHORIZED);
    }
    request.extensions_mut().insert(Client(1));
    Ok(request)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let token = env::var("API_TOKEN").context("set API_TOKEN")?;
    // The database lives only as long as its connection.
    let pool = SqlitePoolOptions::new().max_connections(1);
    let pool = pool.idle_timeout(None).max_lifetime(None);
    let pool = pool.connect("sqlite::memory:").await?;
    idem::migrate(&pool).await?;
    let accounts = "CREATE TABLE accounts (id integer PRIMARY KEY, balance integer NOT NULL);
        INSERT INTO accounts VALUES (1, 100)";
    sqlx::raw_sql(accounts).execute(&pool).await?;

    let consumer = idem::http::consumer!("debits", retain = "2d", redelivery = "24h");
    let once = IdempotencyLayer::atomic(&pool, consumer, |request| Some(request.extensions.get::<Client>()?.0));
    let router = Router::new()
        .route("/debits", post(debit))
        .route_layer(once)
        .route_layer(middleware::map_request_with_state(token, authenticate));

    let listen = env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:8080".to_owned());
    let listener = tokio::net::TcpListener::bind(&listen).await.context(listen)?;
    println!("listening on http://{}", listener.local_addr()?);
    Ok(axum::serve(listener, router).await?)
}
