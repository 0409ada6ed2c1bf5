//! The recipe for a provider with a rate limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use axum::http::Response;
use idem::effects::{EffectKey, Failed, Provider};
use idem::error::Marked;
use idem::prelude::*;
use idem::service::Harness;

const MAIL: Provider = Provider::keyed(Duration::from_hours(24));

/// Answers the first twelve calls with 429, which is more than a message has attempts.
#[derive(Clone, Default)]
struct Mailer { calls: Arc<AtomicU32> }

impl Mailer {
    async fn send(&self, _: &EffectKey, _: &str) -> anyhow::Result<Response<()>> {
        tokio::task::yield_now().await;
        let status = if self.calls.fetch_add(1, Ordering::Relaxed) < 12 { 429 } else { 200 };
        Ok(Response::builder().status(status).header("retry-after", "600").body(())?)
    }
}

async fn send_mail(mailer: &Mailer, key: &EffectKey, to: &str) -> Result<(), Failed> {
    let response = mailer.send(key, to).await?;
    let error = format!("the mail provider answered {}", response.status());
    match response.status().as_u16() {
        200 => Ok(()),
        429 => {
            let header = response.headers().get("retry-after");
            let seconds = header.and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(1);
            Err(Failed::rejected(Marked::outage(error).retry_after(Duration::from_secs(seconds))))
        }
        _ => Err(Failed::unknown(error)),
    }
}

#[idempotent(key = "id", consumer = "welcome-mails")]
async fn welcome(
    tx: &mut Tx<Sqlite>,
    id: MessageId,
    Json(to): Json<String>,
    State(mailer): State<Mailer>,
    #[effect(via = "MAIL", request = "to", call = "send_mail(&mailer, key, request)")] _sent: (),
) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO welcomed VALUES ($1)").bind(&to).execute(tx).await?;
    Ok(())
}

#[test]
fn a_throttled_message_waits_as_long_as_the_provider_asks_and_uses_up_no_attempts() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(welcome_a_customer)
}

#[tokio::main]
async fn welcome_a_customer() -> anyhow::Result<()> {
    let pool = sqlx::SqlitePool::connect("sqlite::memory:").await?;
    sqlx::raw_sql("CREATE TABLE welcomed (address text)").execute(&pool).await?;
    let mailer = Mailer::default();
    let calls = Arc::clone(&mailer.calls);
    let shared = pool.clone();
    let mut app = Harness::new(move || Service::new(&shared, "mails").state(mailer.clone()).on("signed-up", welcome)).await;
    app.send("m-1", Event::new("signed-up", &"ann@example.org")).await;

    app.advance(Duration::from_mins(5)).await;
    assert_eq!(calls.load(Ordering::Relaxed), 1);
    for _ in 0..12 {
        app.advance(Duration::from_mins(11)).await;
    }
    let welcomed: Vec<String> = sqlx::query_scalar("SELECT address FROM welcomed").fetch_all(&pool).await?;
    assert_eq!((welcomed, calls.load(Ordering::Relaxed)), (vec!["ann@example.org".to_owned()], 13));
    Ok(())
}
