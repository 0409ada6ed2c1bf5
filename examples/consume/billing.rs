//! What the examples `consume_*` share: the handler's body, its database, and the payments that their producers send.

use std::time::Duration;

use idem::consumer::Control;
use sqlx::{PgConnection, PgPool};

#[derive(serde::Deserialize)]
pub(crate) struct Payment {
    account: String,
    amount: i64,
}

pub(crate) async fn credit(tx: &mut PgConnection, payment: &Payment) -> anyhow::Result<()> {
    let update = sqlx::query("UPDATE balances SET amount = amount + $1 WHERE account = $2");
    let done = update.bind(payment.amount).bind(&payment.account).execute(tx).await?;
    anyhow::ensure!(done.rows_affected() == 1, "there is no account `{}`", payment.account);
    Ok(())
}

pub(crate) fn setting(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}

pub(crate) async fn database() -> anyhow::Result<PgPool> {
    let pool = PgPool::connect(&setting("DATABASE_URL", "postgres://postgres@127.0.0.1:5432/postgres")).await?;
    idem::migrate(&pool).await?;
    // In your project, this belongs in the migrations.
    let schema = "CREATE TABLE IF NOT EXISTS balances (account text PRIMARY KEY, amount bigint NOT NULL);
        INSERT INTO balances VALUES ('alice', 0) ON CONFLICT DO NOTHING";
    sqlx::raw_sql(schema).execute(&pool).await?;
    Ok(pool)
}

/// The ids, accounts and payloads to send, once the consumer has declared its queue. The first payment comes twice,
/// as from a producer whose confirmation was lost.
pub(crate) async fn payments(control: Control) -> [(&'static str, &'static str, String); 3] {
    while !control.health().is_connected {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let payload = |account| serde_json::json!({ "account": account, "amount": 100 }).to_string();
    [("pay-1", "alice"), ("pay-1", "alice"), ("pay-2", "nobody")].map(|(id, account)| (id, account, payload(account)))
}
