//! What surrounds the application: its tables, and the providers of payments and of mail.

use std::time::{Duration, SystemTime};

use axum::http::StatusCode;
use idem::Event;
use idem::effects::{EffectKey, Failed, Provider};
use idem::http::Refusal;
use idem::service::Inbox;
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
            client text NOT NULL, id text NOT NULL, email text NOT NULL, due bigint NOT NULL,
            is_reminded boolean NOT NULL DEFAULT false, PRIMARY KEY (client, id));
        CREATE TABLE IF NOT EXISTS payments (
            client text NOT NULL, invoice text NOT NULL, source text NOT NULL, cents bigint NOT NULL);
        CREATE TABLE IF NOT EXISTS reports (night text NOT NULL, due bigint NOT NULL);
        CREATE TABLE IF NOT EXISTS provider_actions (
            key text PRIMARY KEY, action text NOT NULL, invoice text NOT NULL, calls bigint NOT NULL)";
    sqlx::raw_sql(TABLES).execute(pool).await.map(drop)
}

/// An invoice's number is only unique within its client.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct InvoiceId {
    pub(super) client: String,
    pub(super) invoice: String,
}

impl InvoiceId {
    pub(super) fn new(client: &str, invoice: &str) -> Self {
        Self {
            client: client.to_owned(),
            invoice: invoice.to_owned(),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Debt {
    pub(super) id: InvoiceId,
    pub(super) email: String,
    pub(super) cents: i64,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Charge {
    pub(super) id: String,
    pub(super) cents: i64,
}

/// The provider's webhook. It repeats the invoice that it was sent as the charge's metadata.
#[derive(Serialize, Deserialize)]
pub(super) struct Charged {
    #[serde(flatten)]
    pub(super) paid: InvoiceId,
    pub(super) charge: Charge,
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
        let charge = Charge {
            id: format!("ch-{key}"),
            cents: debt.cents,
        };
        let webhook = Charged {
            paid: debt.id.clone(),
            charge: charge.clone(),
        };
        let is_first = self.act(key, "charge", debt, Some(webhook)).await?;
        if is_first && debt.cents == 999 {
            return Err(Failed::unknown("the connection was reset"));
        }
        Ok(charge)
    }

    pub(super) async fn remind(&self, key: &EffectKey, debt: &Debt) -> Result<(), Failed> {
        self.act(key, "reminder", debt, None).await?;
        Ok(())
    }

    /// Returns whether this is the first call with the key.
    async fn act(&self, key: &EffectKey, action: &str, debt: &Debt, webhook: Option<Charged>) -> anyhow::Result<bool> {
        const RECORD: &str = "INSERT INTO provider_actions VALUES ($1, $2, $3, 1)
            ON CONFLICT (key) DO UPDATE SET calls = provider_actions.calls + 1 RETURNING calls";
        let mut tx = self.0.begin().await?;
        let record = sqlx::query_scalar::<_, i64>(RECORD).bind(key.to_string()).bind(action);
        let is_first = record.bind(&debt.id.invoice).fetch_all(&mut *tx).await? == [1];
        if is_first && let Some(webhook) = webhook {
            // A real provider posts this to `/webhooks` until it is accepted, which puts it into the same inbox.
            let soon = SystemTime::now() + Duration::from_secs(2);
            let event = Event::new("stripe:charge.succeeded", &webhook).not_before(soon);
            let inbox = Inbox::new(&self.0, "billing-example");
            inbox.send(&mut tx, &format!("stripe:evt-{key}"), event).await?;
        }
        tx.commit().await?;
        if is_first {
            tracing::info!(debt.email, debt.cents, "the provider has made a {action}");
        }
        // The answer takes a while, in which the process may die.
        tokio::time::sleep(Duration::from_millis(50)).await;
        Ok(is_first)
    }
}
