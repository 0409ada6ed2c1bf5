//! The README's service. `.ci/packages` runs it in a crate outside the checkout.
#![expect(dead_code, reason = "this program runs until it gets a signal")]

use idem::prelude::*;

#[derive(serde::Deserialize)]
struct StripeEvent { data: Data }
#[derive(serde::Deserialize)]
struct Data { object: Payment }
#[derive(serde::Deserialize)]
struct Payment { customer: String, amount: i64 }

#[idempotent(key = "id", consumer = "credits")]
async fn credit(tx: &mut Tx<Postgres>, id: MessageId, Json(event): Json<StripeEvent>) -> anyhow::Result<()> {
    let payment = event.data.object;
    sqlx::query("INSERT INTO credits VALUES ($1, $2)").bind(payment.customer).bind(payment.amount).execute(tx).await?;
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let pool = sqlx::PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    sqlx::raw_sql("CREATE TABLE IF NOT EXISTS credits (customer text, amount bigint)").execute(&pool).await?;
    let secret = std::env::var("STRIPE_WEBHOOK_SECRET")?;

    Service::new(&pool, "shop")
        .webhook("/stripe", Webhook::stripe(&secret)?)
        .on("stripe:payment_intent.succeeded", credit)
        .serve("0.0.0.0:8080", ()) // or your axum router
        .run().await?;
    Ok(())
}
