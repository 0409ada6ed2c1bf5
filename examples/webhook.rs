//! A web service that accepts payments from webhooks, each once, however often the provider sends it. A repeated
//! request gets the first response again.
//!
//! ```text
//! export WEBHOOK_SECRET=whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw    # the provider gives you yours
//! cargo run --example webhook --features webhook
//! cargo run -q --example webhook --features webhook -- sign pay-1 '{"account": "alice", "amount": 100}' | sh    # run it twice
//! ```
//!
//! `DATABASE_URL` and `LISTEN` configure it; see `main` for the defaults. `sign` prints the request as a `curl`
//! command. To pull the plug at the worst moment, start the service with `ANSWER_DELAY_MS=10000`, and `kill -9` it when
//! it says `committed, not yet answered`.
//!
//! Requests are signed according to <https://www.standardwebhooks.com>. Providers repeat requests that do not get a 2xx
//! response within a few seconds.
//!
//! | status | when |
//! |---|---|
//! | 200 | Processed, now or earlier. The body is the same each time; `Idempotent-Replayed: true` marks a repetition. |
//! | 400 | The `Webhook-Id` is missing, empty or too long, so a repetition could not be told from a second payment. |
//! | 401 | No valid signature, or one that is more than 5 minutes old, which prevents replay attacks. |
//! | 409 | The same message is being processed. The provider gets the result when it repeats the request. |
//! | 413 | The body is larger than 64 KiB. The rest is not read. |
//! | 422 | The message is permanently wrong: not a payment, an unknown account, or an id that was used for another payment. |
//! | 503 | A transient error, such as a lost database connection. Nothing was applied, or the next delivery finds that it was. |
//! | 500 | A bug in the handler or its tables. Repeated requests succeed once it is fixed. |
//!
//! `POST /payments` takes the same payments from your own clients, who send an `Idempotency-Key` in place of the three
//! webhook headers, and get the same statuses
//! (<https://datatracker.ietf.org/doc/draft-ietf-httpapi-idempotency-key-header/>). Clients send the value of
//! `API_TOKEN` as `Authorization: Bearer …`. For a new endpoint of that kind, see the example `idempotency_key`, whose
//! layer does this work.

use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{env, str::FromStr as _};

use anyhow::{Context as _, anyhow, bail};
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router, routing::post};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use hmac::{Hmac, KeyInit as _, Mac as _};
use idem::{Outcome, idempotent};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use sqlx::postgres::{PgConnectOptions, PgConnection, PgPool, PgPoolOptions};
use tokio::signal::unix::{SignalKind, signal};

const MAX_BODY_BYTES: usize = 64 * 1024;
const TOLERANCE_SECONDS: u64 = 5 * 60;

#[derive(Deserialize)]
struct Payment {
    account: String,
    amount: i64,
}

/// The response, which a repeated request gets again. It is stored as JSON, so later versions must be able to read it.
#[derive(Serialize, Deserialize)]
struct Receipt {
    account: String,
    balance: i64,
}

#[derive(Debug, thiserror::Error)]
enum WebhookError {
    #[error("the header {0} is missing")]
    NoId(&'static str),
    #[error("no valid token")]
    NoToken,
    #[error("no valid signature of the last 5 minutes")]
    Unauthorized,
    #[error("the body is not a payment: {0}")]
    NoPayment(#[from] serde_json::Error),
    #[error("there is no account `{0}`")]
    UnknownAccount(String),
    // Not `transparent`, here and below: that would remove the error from the chain of sources, where
    // `idem::is_transient` looks for it.
    #[error("{0}")]
    Delivery(#[from] idem::Error),
    #[error("the database failed: {0}")]
    Database(#[from] sqlx::Error),
}

struct Payments {
    pool: PgPool,
    secret: Secret,
    token: Option<String>,
    answer_delay: Duration,
}

impl Payments {
    /// Runs once per id. The fingerprint covers the payment and not the bytes of the body, which may be formatted
    /// differently next time. A request does not wait for another one with the same payment, because providers hang up
    /// after some seconds.
    #[idempotent(
        key = "id",
        consumer = "payments",
        replay,
        fingerprint = "(&payment.account, payment.amount)",
        in_flight = "fail",
        pool = "self.pool"
    )]
    async fn apply(&self, tx: &mut PgConnection, id: &str, payment: &Payment) -> Result<Receipt, WebhookError> {
        credit(tx, payment).await
    }

    /// Another consumer, so a client's key cannot collide with the provider's id. With several clients, make the
    /// authenticated client a part of the key: otherwise one could read another's receipt by guessing its key.
    #[idempotent(
        key = "key",
        consumer = "payments-api",
        replay,
        fingerprint = "(&payment.account, payment.amount)",
        in_flight = "fail",
        pool = "self.pool"
    )]
    async fn create(&self, tx: &mut PgConnection, key: &str, payment: &Payment) -> Result<Receipt, WebhookError> {
        credit(tx, payment).await
    }
}

async fn credit(tx: &mut PgConnection, payment: &Payment) -> Result<Receipt, WebhookError> {
    let credit = "UPDATE accounts SET balance = balance + $1 WHERE id = $2 RETURNING balance";
    let balance = sqlx::query_scalar(credit)
        .bind(payment.amount)
        .bind(&payment.account)
        .fetch_optional(&mut *tx)
        .await?;
    let account = payment.account.clone();
    match balance {
        Some(balance) => Ok(Receipt { account, balance }),
        None => Err(WebhookError::UnknownAccount(account)),
    }
}

/// If the provider hangs up, this future is dropped at an `.await`. That is safe: everything is applied, or nothing.
async fn receive(
    State(payments): State<Arc<Payments>>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, WebhookError> {
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let id = header("webhook-id").ok_or(WebhookError::NoId("Webhook-Id"))?;
    // Verify the signature before trusting anything else, including the id.
    let signed = header("webhook-timestamp").zip(header("webhook-signature"));
    signed
        .filter(|(time, signatures)| payments.secret.verify(id, time, &body, signatures))
        .ok_or(WebhookError::Unauthorized)?;
    let payment = serde_json::from_slice(&body)?;

    let outcome = payments.apply(id, &payment).await?;
    // A signature says who sent a text, not that it is harmless in a log.
    let id = id.escape_debug();
    if outcome.is_processed() {
        println!("processed {id}: committed, not yet answered");
        tokio::time::sleep(payments.answer_delay).await;
    } else {
        println!("replayed {id}: an earlier delivery has committed it");
    }
    Ok(respond(outcome))
}

async fn create(
    State(payments): State<Arc<Payments>>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, WebhookError> {
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let token = header("authorization").and_then(|value| value.strip_prefix("Bearer "));
    // Comparing digests does not tell an attacker how many bytes of the token are right.
    let tokens = token.zip(payments.token.as_ref());
    tokens
        .filter(|(sent, ours)| Sha256::digest(sent) == Sha256::digest(ours))
        .ok_or(WebhookError::NoToken)?;
    let key = header("idempotency-key").ok_or(WebhookError::NoId("Idempotency-Key"))?;
    // The draft puts the key in quotes; many clients do not.
    let key = key
        .strip_prefix('"')
        .and_then(|key| key.strip_suffix('"'))
        .unwrap_or(key);
    Ok(respond(payments.create(key, &serde_json::from_slice(&body)?).await?))
}

fn respond(outcome: Outcome<Receipt>) -> Response {
    let replayed = [("idempotent-replayed", "true")];
    match outcome {
        Outcome::Processed(receipt) => Json(receipt).into_response(),
        Outcome::Replayed(receipt) => (replayed, Json(receipt)).into_response(),
        // It was processed before the handler had `replay`, so there is no stored value.
        Outcome::Duplicate | Outcome::Stale => replayed.into_response(),
    }
}

impl IntoResponse for WebhookError {
    fn into_response(self) -> Response {
        use idem::Error::{InFlight, InvalidKey, Mismatch};
        let status = match &self {
            Self::NoId(_) | Self::Delivery(InvalidKey(_)) => StatusCode::BAD_REQUEST,
            Self::Unauthorized | Self::NoToken => StatusCode::UNAUTHORIZED,
            Self::Delivery(InFlight(_)) => StatusCode::CONFLICT,
            Self::NoPayment(_) | Self::UnknownAccount(_) | Self::Delivery(Mismatch) => StatusCode::UNPROCESSABLE_ENTITY,
            error if idem::is_transient(error) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Delivery(_) | Self::Database(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        println!("answered {status}: {}", self.to_string().escape_debug());
        // Do not expose internal errors.
        let error = if status.is_server_error() {
            status.canonical_reason().unwrap_or_default().to_owned()
        } else {
            self.to_string()
        };
        let retry_after = match status {
            StatusCode::CONFLICT | StatusCode::SERVICE_UNAVAILABLE => Some([(header::RETRY_AFTER, "1")]),
            _ => None,
        };
        (status, retry_after, Json(json!({ "error": error }))).into_response()
    }
}

struct Secret(Hmac<Sha256>);

impl Secret {
    fn new(text: &str) -> anyhow::Result<Self> {
        let key = text.strip_prefix("whsec_");
        let key = key.and_then(|key| BASE64_STANDARD.decode(key).ok());
        let key = key.filter(|key| !key.is_empty());
        let key = key.context("WEBHOOK_SECRET is not `whsec_` and base64")?;
        Ok(Self(Hmac::new_from_slice(&key)?))
    }

    /// Signs the timestamp and the body exactly as they were sent.
    fn of(&self, id: &str, timestamp: &str, body: &[u8]) -> Hmac<Sha256> {
        let content = [id.as_bytes(), b".", timestamp.as_bytes(), b".", body].concat();
        self.0.clone().chain_update(content)
    }

    /// One of several signatures has to match, because a provider that rotates its secret signs with both for a while.
    fn verify(&self, id: &str, timestamp: &str, body: &[u8], signatures: &str) -> bool {
        let age = timestamp.parse().map(|sent| unix_time().abs_diff(sent));
        let expected = self.of(id, timestamp, body);
        // Compares in constant time: `==` would tell an attacker how many bytes are right.
        let is_right = |signature: Vec<u8>| expected.clone().verify_slice(&signature).is_ok();
        let signatures = signatures.split(' ').filter_map(|one| one.strip_prefix("v1,"));
        let mut signatures = signatures.filter_map(|one| BASE64_STANDARD.decode(one).ok());
        age.is_ok_and(|age| age <= TOLERANCE_SECONDS) && signatures.any(is_right)
    }
}

fn unix_time() -> u64 {
    let now = SystemTime::UNIX_EPOCH.elapsed();
    now.map_or(0, |now| now.as_secs())
}

/// The provider's half: prints a command to paste or to pipe into `sh`.
fn sign(secret: &Secret, listen: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let ["sign", id, body] = arguments else {
        bail!("usage: webhook [sign ID BODY]")
    };
    let timestamp = unix_time().to_string();
    let signature = secret.of(id, &timestamp, body.as_bytes()).finalize();
    let signature = BASE64_STANDARD.encode(signature.into_bytes());
    let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    println!(
        "curl -i http://{listen}/webhooks/payments -H {} -H 'Webhook-Timestamp: {timestamp}' \\\n  \
         -H 'Webhook-Signature: v1,{signature}' -H 'Content-Type: application/json' --data-raw {}",
        quoted(&format!("Webhook-Id: {id}")),
        quoted(body),
    );
    Ok(())
}

#[tokio::main]
async fn main() -> std::process::ExitCode {
    let Err(error) = run().await else {
        return std::process::ExitCode::SUCCESS;
    };
    eprintln!("error: {error:#}");
    std::process::ExitCode::FAILURE
}

async fn run() -> anyhow::Result<()> {
    let setting = |name, default: &str| env::var(name).unwrap_or_else(|_| default.to_owned());
    let listen = setting("LISTEN", "127.0.0.1:8080");
    let database = setting("DATABASE_URL", "postgres://postgres@127.0.0.1:5432/postgres");
    let answer_delay = setting("ANSWER_DELAY_MS", "0").parse();
    let answer_delay = Duration::from_millis(answer_delay.context("ANSWER_DELAY_MS")?);
    let secret = env::var("WEBHOOK_SECRET").context("WEBHOOK_SECRET")?;
    let secret = Secret::new(&secret)?;
    let arguments: Vec<String> = env::args().skip(1).collect();
    if !arguments.is_empty() {
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        return sign(&secret, &listen, &arguments);
    }

    let options = PgConnectOptions::from_str(&database);
    let options = options.context("DATABASE_URL is not a PostgreSQL URL")?;
    let server = format!("{}:{}", options.get_host(), options.get_port());
    // Each delivery takes one connection. If that takes longer than the provider waits for us, a 503 is the better
    // response.
    let pool = PgPoolOptions::new().max_connections(10);
    let pool = pool.acquire_timeout(Duration::from_secs(5)).connect_with(options).await;
    let pool = pool.map_err(|error| anyhow!("no PostgreSQL at {server} ({error}); set DATABASE_URL"))?;
    idem::migrate(&pool).await?;
    // In your project, this belongs in the migrations.
    let accounts = "CREATE TABLE IF NOT EXISTS accounts (id text PRIMARY KEY, balance bigint NOT NULL);
        INSERT INTO accounts VALUES ('alice', 0), ('bob', 0) ON CONFLICT DO NOTHING";
    sqlx::raw_sql(accounts).execute(&pool).await?;

    let payments = Payments {
        pool: pool.clone(),
        secret,
        token: env::var("API_TOKEN").ok().filter(|token| !token.is_empty()),
        answer_delay,
    };
    let router = Router::new()
        .route("/webhooks/payments", post(receive))
        .route("/payments", post(create))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .with_state(Arc::new(payments));
    let listener = tokio::net::TcpListener::bind(&listen).await.context(listen)?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    println!("listening on http://{}", listener.local_addr()?);
    // Ctrl-C or SIGTERM: accept no more requests, and answer those in progress. This is a courtesy; `kill -9` is just
    // as safe.
    let stop = async move {
        tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
    };
    axum::serve(listener, router).with_graceful_shutdown(stop).await?;
    pool.close().await;
    Ok(())
}
