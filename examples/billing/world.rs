//! What surrounds the application: its tables, and the providers of payments and of mail.

use std::time::Duration;

use axum::http::StatusCode;
use idem::effects::{EffectKey, Failed, Provider};
use idem_axum::Refusal;
use serde::{Deserialize, Serialize};
use sqlx::Pool;

use super::Db;

/// Both providers remember an idempotency key for a day.
pub(super) const MAIL: Provider = Provider::keyed(Duration::from_hours(24));
pub(super) const CARDS: Provider = MAIL.timeout(Duration::from_secs(5)).lease(Duration::from_secs(10));

/// In your project, these belong in the migrations.
pub(crate) async fn create_tables(pool: &Pool<Db>) -> sqlx::Result<()> {
    const TABLES: &str = "
        CREATE TABLE IF NOT EXISTS invoices (
            id text PRIMARY KEY, email text NOT NULL, due bigint NOT NULL, is_reminded boolean NOT NULL DEFAULT false);
        CREATE TABLE IF NOT EXISTS payments (invoice text NOT NULL, source text NOT NULL, cents bigint NOT NULL);
        CREATE TABLE IF NOT EXISTS reports (night text NOT NULL, due bigint NOT NULL);
        CREATE TABLE IF NOT EXISTS provider_actions (
            key text PRIMARY KEY, action text NOT NULL, invoice text NOT NULL, calls bigint NOT NULL)";
    sqlx::raw_sql(TABLES).execute(pool).await.map(drop)
}

#[derive(Serialize, Deserialize)]
pub(super) struct Debt {
    pub(super) invoice: String,
    pub(super) email: String,
    pub(super) cents: i64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Charge {
    pub(super) id: String,
    pub(super) cents: i64,
}

/// Stands in for two HTTP clients. Like real providers, these act once for each key, and no rollback takes that back.
/// They keep their records in `provider_actions`, so that those outlive a process.
#[derive(Clone)]
pub(crate) struct Providers(Pool<Db>);

impl Providers {
    pub(super) fn new(pool: &Pool<Db>) -> Self {
        Self(pool.clone())
    }

    pub(super) async fn charge(&self, key: &EffectKey, debt: &Debt) -> Result<Charge, Failed> {
        if debt.cents > 100_000 {
            let refusal = Refusal::new(StatusCode::PAYMENT_REQUIRED, "The card was declined.");
            return Err(Failed::declined(refusal));
        }
        self.act(key, "charge", debt).await?;
        let (id, cents) = (format!("ch-{key}"), debt.cents);
        Ok(Charge { id, cents })
    }

    pub(super) async fn remind(&self, key: &EffectKey, debt: &Debt) -> Result<(), Failed> {
        Ok(self.act(key, "reminder", debt).await?)
    }

    async fn act(&self, key: &EffectKey, action: &str, debt: &Debt) -> sqlx::Result<()> {
        const RECORD: &str = "INSERT INTO provider_actions VALUES ($1, $2, $3, 1)
            ON CONFLICT (key) DO UPDATE SET calls = provider_actions.calls + 1 RETURNING calls";
        let record = sqlx::query_scalar::<_, i64>(RECORD).bind(key.to_string()).bind(action);
        if record.bind(&debt.invoice).fetch_all(&self.0).await? == [1] {
            tracing::info!(debt.email, debt.cents, "the provider has made a {action}");
        }
        // The answer takes a while, in which the process may die.
        tokio::time::sleep(Duration::from_millis(50)).await;
        Ok(())
    }
}
