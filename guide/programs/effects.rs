//! The chapter on effects. It is only compiled; the suite `effects` runs such handlers.
#![allow(dead_code, reason = "nothing delivers to this handler")]

use std::time::Duration;

use idem::effects::{EffectKey, Failed, Provider};
use idem::idempotent;
use sqlx::PgConnection;

const MAIL: Provider = Provider::keyed(Duration::from_hours(24));

async fn send_mail(_key: &EffectKey, _to: &str) -> Result<u64, Failed> {
    std::future::ready(Ok(1)).await
}

async fn unpaid(conn: &mut PgConnection, id: &str) -> sqlx::Result<Option<String>> {
    let query = sqlx::query_scalar("SELECT email FROM invoices WHERE id = $1 AND NOT paid");
    query.bind(id).fetch_optional(conn).await
}

#[idempotent(key = "id", consumer = "reminders")]
async fn remind(
    tx: &mut PgConnection,
    id: &str,
    #[effect(via = "MAIL", read = "unpaid(tx, id)", call = "send_mail(key, request)")] mail: Option<u64>,
) -> sqlx::Result<()> {
    let query = sqlx::query("UPDATE invoices SET reminded = $1 WHERE id = $2");
    query.bind(mail.is_some()).bind(id).execute(tx).await?;
    Ok(())
}
