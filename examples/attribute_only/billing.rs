//! The handler, its error type and its tests.

use idem::idempotent;
use sqlx::PgConnection;

use crate::accounts;

#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Payment {
    /// The producer chooses it, and keeps it when it publishes the payment again.
    pub(crate) id: String,
    pub(crate) account: String,
    pub(crate) cents: u32,
}

/// Keeps the errors of idem and sqlx as sources, and not as text, so that `idem::is_transient` can see them.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BillingError {
    #[error("the delivery has failed")]
    Delivery(#[from] idem::Error),
    #[error("the database has failed")]
    Database(#[from] sqlx::Error),
    #[error("there is no account `{0}`")]
    UnknownAccount(String),
}

/// Books a payment once, and returns the new balance. The stream keeps a message for three days.
#[idempotent(key = "payment.id", consumer = "billing", redelivery = "3d", retain = "30d")]
pub(crate) async fn book(tx: &mut PgConnection, payment: &Payment) -> Result<i64, BillingError> {
    let cents = payment.cents.into();
    accounts::record(&mut *tx, &payment.account, cents).await?;
    let balance = accounts::credit(&mut *tx, &payment.account, cents).await?;
    balance.ok_or_else(|| BillingError::UnknownAccount(payment.account.clone()))
}

#[cfg(test)]
mod tests {
    use idem::Outcome;
    use sqlx::PgPool;

    use super::*;

    fn payment(account: &str) -> Payment {
        Payment {
            id: "pay-1".to_owned(),
            account: account.to_owned(),
            cents: 100,
        }
    }

    async fn ledger(pool: &PgPool) -> sqlx::Result<Vec<i64>> {
        sqlx::query_scalar("SELECT cents FROM ledger ORDER BY cents")
            .fetch_all(pool)
            .await
    }

    #[sqlx::test(migrations = "./attribute_only/migrations")]
    async fn a_redelivered_payment_is_booked_once(pool: PgPool) -> anyhow::Result<()> {
        assert_eq!(book(&pool, &payment("alice")).await?, Outcome::Processed(100));
        assert_eq!(book(&pool, &payment("alice")).await?, Outcome::Duplicate);
        assert_eq!(ledger(&pool).await?, [-100, 100]);
        Ok(())
    }

    #[sqlx::test(migrations = "./attribute_only/migrations")]
    async fn a_payment_for_an_unknown_account_leaves_nothing_behind(pool: PgPool) -> anyhow::Result<()> {
        let result = book(&pool, &payment("carol")).await;
        assert!(matches!(result, Err(BillingError::UnknownAccount(_))));
        assert!(ledger(&pool).await?.is_empty());

        sqlx::query("INSERT INTO accounts (id) VALUES ('carol')")
            .execute(&pool)
            .await?;
        assert_eq!(book(&pool, &payment("carol")).await?, Outcome::Processed(100));
        Ok(())
    }
}
