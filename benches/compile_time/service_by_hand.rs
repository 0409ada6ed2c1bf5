//! The README's service, with axum and the crate `graphile_worker`. It checks no signature.

use axum::http::StatusCode;
use axum::{Json, Router, routing::post};
use graphile_worker::{IntoTaskHandlerResult, JobSpec, TaskHandler, WorkerContext, WorkerOptions};
use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
struct Payment {
    id: String,
    customer: String,
    amount: i64,
}

impl TaskHandler for Payment {
    const IDENTIFIER: &'static str = "credit";

    async fn run(self, context: WorkerContext) -> impl IntoTaskHandlerResult {
        let mut tx = context.pg_pool().begin().await?;
        let claim = sqlx::query("INSERT INTO claims VALUES ($1) ON CONFLICT DO NOTHING").bind(self.id);
        if claim.execute(&mut *tx).await?.rows_affected() == 1 {
            let credit = sqlx::query("INSERT INTO credits VALUES ($1, $2)");
            credit.bind(self.customer).bind(self.amount).execute(&mut *tx).await?;
        }
        tx.commit().await
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let pool = sqlx::PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    let tables = "CREATE TABLE claims (id text PRIMARY KEY); CREATE TABLE credits (customer text, amount bigint)";
    sqlx::raw_sql(tables).execute(&pool).await?;

    let options = WorkerOptions::default().pg_pool(pool).define_job::<Payment>();
    let worker = options.init().await?;
    let jobs = worker.create_utils();
    let accept = async move |Json(payment): Json<Payment>| match jobs.add_job(payment, JobSpec::default()).await {
        Ok(_) => StatusCode::OK,
        Err(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
    tokio::spawn(axum::serve(listener, Router::new().route("/stripe", post(accept))).into_future());
    worker.run().await?;
    Ok(())
}
