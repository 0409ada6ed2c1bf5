//! The repository. It knows nothing of idem.

use sqlx::{Acquire, PgExecutor, Postgres};

/// Returns the new balance, or `None` if there is no such account.
pub(crate) async fn credit(db: impl PgExecutor<'_>, account: &str, cents: i64) -> sqlx::Result<Option<i64>> {
    sqlx::query_scalar("UPDATE accounts SET cents = cents + $2 WHERE id = $1 RETURNING cents")
        .bind(account)
        .bind(cents)
        .fetch_optional(db)
        .await
}

/// Writes both sides of an entry, or neither. Within a handler's transaction, its own is a savepoint.
pub(crate) async fn record(db: impl Acquire<'_, Database = Postgres>, account: &str, cents: i64) -> sqlx::Result<()> {
    let mut tx = db.begin().await?;
    for (account, cents) in [("bank", -cents), (account, cents)] {
        sqlx::query("INSERT INTO ledger (account, cents) VALUES ($1, $2)")
            .bind(account)
            .bind(cents)
            .execute(&mut *tx)
            .await?;
    }
    tx.commit().await
}

/// Keeps a message that can never be booked, for a person to look at.
pub(crate) async fn reject(db: impl PgExecutor<'_>, payload: &[u8], reason: &str) -> sqlx::Result<()> {
    sqlx::query("INSERT INTO rejected_payments (payload, reason) VALUES ($1, $2)")
        .bind(payload)
        .bind(reason.replace('\0', " "))
        .execute(db)
        .await?;
    Ok(())
}
