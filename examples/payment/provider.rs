//! A payment provider that treats idempotency keys as Stripe v1 does (<https://docs.stripe.com/idempotency>,
//! <https://docs.stripe.com/error-low-level>).
//! `payment provider` runs it until its standard input ends.
//!
//! | `POST /v1/charges` | answer | stored under the key |
//! |---|---|---|
//! | a known key | the stored answer, even a 500 | |
//! | a key whose first request is still running | 409 | no |
//! | a known key with other parameters | 400, of the type `idempotency_error` | no |
//! | a key from more than a day ago | as for a new key | |
//! | no positive amount | 400 | no |
//! | the card `unknown` | 400 | yes |
//! | the card `busy`, the first time | 429 | no |
//! | the card `empty`, the first time | 402 | yes |
//! | the card `faulty` | 500, although it was charged | yes |
//! | the card `slow` | 200 after 45 seconds, even if the client has gone | yes |
//! | any other card | 200 | yes |
//!
//! `GET /v1/charges` lists all charges. `GET /v1/charges/search/{reference}` lags by a minute.
//!
//! So that nobody has to wait, its clock only moves by `POST /test/clock` with a number of seconds.
//! `GET /test/slow` returns once a slow charge has begun.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, Notify, watch};

// All times are in seconds.
const WINDOW: u64 = 24 * 60 * 60;
const SEARCH_LAG: u64 = 60;
const SLOW: u64 = 45;

pub(crate) async fn serve() -> anyhow::Result<()> {
    let router = Router::new()
        .route("/v1/charges", post(charge).get(list))
        .route("/v1/charges/search/{reference}", get(search))
        .route("/test/clock", post(advance))
        .route("/test/slow", get(slow))
        .with_state(Arc::default());
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    let input = tokio::task::spawn_blocking(|| std::io::stdin().lines().map_while(Result::ok).count());
    tokio::select! {
        served = axum::serve(listener, router) => Ok(served?),
        _ = input => Ok(()),
    }
}

#[derive(Default)]
struct Provider {
    clock: watch::Sender<u64>,
    is_slow: Notify,
    books: Mutex<Books>,
}

#[derive(Default)]
struct Books {
    keys: HashMap<String, Stored>,
    charges: Vec<Charge>,
    known_cards: HashSet<String>,
}

struct Stored {
    parameters: Parameters,
    started: u64,
    answer: Answer,
}

#[derive(Clone, PartialEq, Deserialize)]
struct Parameters {
    card: String,
    cents: i64,
    reference: String,
}

#[derive(Serialize)]
struct Charge {
    id: String,
    cents: i64,
    reference: String,
    created: u64,
}

#[derive(Clone)]
struct Answer {
    status: StatusCode,
    body: Value,
    ready: u64,
}

impl Books {
    /// Also says what it did, for the log.
    fn answer(&mut self, key: &str, parameters: Parameters, now: u64) -> (Answer, &'static str) {
        let error = |status: StatusCode| Answer {
            status,
            body: json!({ "error": { "message": status.canonical_reason() } }),
            ready: now,
        };
        self.keys.retain(|_, stored| now < stored.started + WINDOW);
        if let Some(stored) = self.keys.get(key) {
            return if stored.parameters != parameters {
                let body = json!({ "error": { "type": "idempotency_error" } });
                (
                    Answer {
                        body,
                        ..error(StatusCode::BAD_REQUEST)
                    },
                    "other parameters",
                )
            } else if now < stored.answer.ready {
                (error(StatusCode::CONFLICT), "the first request is still running")
            } else {
                (stored.answer.clone(), "the stored answer")
            };
        }
        if parameters.cents <= 0 {
            return (error(StatusCode::BAD_REQUEST), "not stored");
        }
        let is_new = self.known_cards.insert(parameters.card.clone());
        let (answer, what) = match &*parameters.card {
            "busy" if is_new => return (error(StatusCode::TOO_MANY_REQUESTS), "not stored"),
            "unknown" => (error(StatusCode::BAD_REQUEST), "stored"),
            "empty" if is_new => (error(StatusCode::PAYMENT_REQUIRED), "declined"),
            "faulty" => {
                self.charge(&parameters, now);
                (error(StatusCode::INTERNAL_SERVER_ERROR), "but CHARGED")
            }
            "slow" => (self.charge(&parameters, now + SLOW), "CHARGED, in 45 seconds"),
            _ => (self.charge(&parameters, now), "CHARGED"),
        };
        let stored = Stored {
            parameters,
            started: now,
            answer: answer.clone(),
        };
        self.keys.insert(key.to_owned(), stored);
        (answer, what)
    }

    fn charge(&mut self, parameters: &Parameters, created: u64) -> Answer {
        let charge = Charge {
            id: format!("ch_{}", self.charges.len() + 1),
            cents: parameters.cents,
            reference: parameters.reference.clone(),
            created,
        };
        let body = json!(charge);
        self.charges.push(charge);
        Answer {
            status: StatusCode::OK,
            body,
            ready: created,
        }
    }
}

type Shared = State<Arc<Provider>>;

async fn charge(provider: Shared, headers: HeaderMap, Json(parameters): Json<Parameters>) -> (StatusCode, Json<Value>) {
    let Some(key) = headers.get("Idempotency-Key").and_then(|key| key.to_str().ok()) else {
        return (
            StatusCode::BAD_REQUEST,
            Json(json!({ "error": { "message": "no Idempotency-Key" } })),
        );
    };
    let now = *provider.clock.borrow();
    let (answer, what) = provider.books.lock().await.answer(key, parameters, now);
    eprintln!("      provider: charge {key:.6}: {}, {what}", answer.status.as_u16());
    if answer.ready > now {
        provider.is_slow.notify_one();
        provider
            .clock
            .subscribe()
            .wait_for(|now| *now >= answer.ready)
            .await
            .ok();
    }
    (answer.status, Json(answer.body))
}

async fn list(provider: Shared) -> Json<Value> {
    Json(json!(provider.books.lock().await.charges))
}

async fn search(provider: Shared, Path(reference): Path<String>) -> Json<Value> {
    let now = *provider.clock.borrow();
    let books = provider.books.lock().await;
    let is_match = |charge: &&Charge| charge.reference == reference && charge.created + SEARCH_LAG <= now;
    let found: Vec<_> = books.charges.iter().filter(is_match).collect();
    eprintln!("      provider: search {reference:.6}: {} found", found.len());
    Json(json!(found))
}

async fn advance(provider: Shared, Json(seconds): Json<u32>) -> Json<()> {
    provider.clock.send_modify(|now| *now += u64::from(seconds));
    Json(())
}

async fn slow(provider: Shared) -> Json<()> {
    provider.is_slow.notified().await;
    Json(())
}
