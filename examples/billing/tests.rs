//! The application's tests. None of them waits for real time.

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use axum::http::Request;
use hmac::{Hmac, KeyInit as _, Mac as _};
use idem::Event;
use idem::service::Harness;
use serde_json::{Value, json};
use sqlx::Pool;

use super::service::billing;
use super::world::{Providers, create_tables};
use super::{Db, database};
use crate::Config;

const DAY: Duration = Duration::from_hours(24);

#[allow(clippy::expect_used, reason = "a test that cannot go on fails")]
async fn start(pool: &Pool<Db>) -> anyhow::Result<Harness<Db, Providers>> {
    create_tables(pool).await?;
    let config = Config {
        role: crate::Role::Both,
        listen: String::new(),
        admin: String::new(),
        api_token: "token,globex:other".to_owned(),
        webhook_secret: "whsec_secret".to_owned(),
    };
    let pool = pool.clone();
    let app = Harness::new(move || billing(&pool, &config).expect("a valid secret")).await;
    Ok(app)
}

fn post(path: &str, key: &str, body: &Value) -> anyhow::Result<Request<String>> {
    let request = Request::post(path).header("authorization", "Bearer token");
    let request = request.header("content-type", "application/json");
    Ok(request.header("idempotency-key", key).body(body.to_string())?)
}

fn invoice(id: &str, cents: u32) -> anyhow::Result<Request<String>> {
    let invoice = json!({"id": id, "email": "ann@example.org", "cents": cents});
    post("/invoices", id, &invoice)
}

fn webhook(secret: &str, body: &Value) -> anyhow::Result<Request<String>> {
    let time = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
    let mac = Hmac::<sha2::Sha256>::new_from_slice(secret.as_bytes())?.chain_update(format!("{time}.{body}"));
    let mut signature = format!("t={time},v1=");
    for byte in mac.finalize().into_bytes() {
        write!(signature, "{byte:02x}")?;
    }
    let request = Request::post("/webhooks").header("stripe-signature", signature);
    Ok(request.body(body.to_string())?)
}

/// The invoices for which a provider has done this.
async fn provider(pool: &Pool<Db>, action: &str) -> sqlx::Result<Vec<String>> {
    let select = sqlx::query_scalar("SELECT invoice FROM provider_actions WHERE action = $1");
    select.bind(action).fetch_all(pool).await
}

async fn payments(pool: &Pool<Db>) -> sqlx::Result<Vec<i64>> {
    let select = sqlx::query_scalar("SELECT cents FROM payments ORDER BY cents");
    select.fetch_all(pool).await
}

#[tokio::test]
async fn only_an_unpaid_invoice_gets_a_reminder_after_three_days() -> anyhow::Result<()> {
    let (_database, pool) = database().await?;
    let mut app = start(&pool).await?;
    for id in ["paid", "unpaid"] {
        assert_eq!(app.request(invoice(id, 500)?).await.status(), 201);
    }
    app.advance(2 * DAY).await;
    let transfer = json!({"client": "api", "invoice": "paid", "cents": 500});
    app.send("evt-1", Event::new("stripe:transfer.received", &transfer))
        .await;
    app.settle().await;
    assert!(provider(&pool, "reminder").await?.is_empty());
    app.advance(DAY).await;
    assert_eq!(provider(&pool, "reminder").await?, ["unpaid"]);
    Ok(())
}

#[tokio::test]
async fn a_card_is_charged_once_whatever_the_client_repeats() -> anyhow::Result<()> {
    let (_database, pool) = database().await?;
    let mut app = start(&pool).await?;
    app.request(invoice("small", 500)?).await;
    app.request(invoice("large", 500_000)?).await;
    let requests = [
        ("small", "k1", 201),
        ("small", "k1", 201),
        ("small", "k2", 201),
        ("large", "k1", 422),
        ("large", "k3", 402),
        ("unknown", "k4", 409),
    ];
    for (id, key, status) in requests {
        let request = post(&format!("/invoices/{id}/payments"), key, &Value::Null)?;
        assert_eq!(app.request(request).await.status(), status, "{id} {key}");
    }
    assert_eq!(provider(&pool, "charge").await?, ["small"]);
    Ok(())
}

#[tokio::test]
async fn two_clients_each_pay_their_own_invoice_with_the_same_number() -> anyhow::Result<()> {
    let (_database, pool) = database().await?;
    let mut app = start(&pool).await?;
    for (token, cents) in [("Bearer token", 500), ("Bearer other", 700)] {
        let pay = post("/invoices/1001/payments", "k1", &Value::Null)?;
        for mut request in [invoice("1001", cents)?, pay] {
            request.headers_mut().insert("authorization", token.parse()?);
            assert_eq!(app.request(request).await.status(), 201);
        }
    }
    app.advance(DAY).await;
    assert_eq!(payments(&pool).await?, [500, 700]);
    Ok(())
}

#[tokio::test]
async fn a_charge_whose_answer_was_lost_is_recorded_from_its_webhook() -> anyhow::Result<()> {
    let (_database, pool) = database().await?;
    let mut app = start(&pool).await?;
    app.request(invoice("lost", 999)?).await;
    let pay = || post("/invoices/lost/payments", "k1", &Value::Null);
    assert_eq!(app.request(pay()?).await.status(), 503);
    app.advance(2 * DAY).await;
    assert_eq!(payments(&pool).await?, [999]);
    assert_eq!(app.request(pay()?).await.status(), 201);

    // The provider reports the charge once more, under another id.
    let charge = json!({"id": "ch-1", "cents": 999});
    let event =
        json!({"id": "evt-2", "type": "charge.succeeded", "client": "api", "invoice": "lost", "charge": charge});
    assert_eq!(app.request(webhook("whsec_secret", &event)?).await.status(), 204);
    app.settle().await;
    assert_eq!(payments(&pool).await?, [999]);
    Ok(())
}

#[tokio::test]
async fn a_transfer_is_booked_once_even_before_its_invoice_and_shows_in_the_report() -> anyhow::Result<()> {
    let (_database, pool) = database().await?;
    let mut app = start(&pool).await?;
    let transfer =
        json!({"id": "evt-1", "type": "transfer.received", "client": "api", "invoice": "in-1", "cents": 200});
    for (secret, status) in [("whsec_secret", 204), ("whsec_secret", 204), ("wrong", 401)] {
        assert_eq!(app.request(webhook(secret, &transfer)?).await.status(), status);
    }
    app.settle().await;
    app.request(invoice("in-1", 500)?).await;
    app.advance(2 * DAY).await;
    let reports = sqlx::query_scalar("SELECT due FROM reports ORDER BY night");
    let reports: Vec<i64> = reports.fetch_all(&pool).await?;
    assert_eq!((reports.len(), reports.last()), (2, Some(&300)));
    Ok(())
}

#[tokio::test]
async fn a_transfer_for_no_invoice_becomes_a_dead_letter() -> anyhow::Result<()> {
    let (_database, pool) = database().await?;
    let mut app = start(&pool).await?;
    app.allow_letters(1);
    let transfer = json!({"client": "api", "invoice": "unknown", "cents": 500});
    app.send("evt-1", Event::new("stripe:transfer.received", &transfer))
        .await;
    app.advance(DAY).await;
    assert_eq!(app.letters().await[0].attempts, 10);
    Ok(())
}
