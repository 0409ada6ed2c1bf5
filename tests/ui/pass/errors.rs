use std::error::Error;

use idem::idempotent;
use sqlx::PgConnection;

struct Event {
    id: String,
    amount: i64,
}

#[derive(Debug, thiserror::Error)]
enum BillingError {
    #[error("nothing to add")]
    Nothing,
    #[error(transparent)]
    Database(#[from] sqlx::Error),
    #[error(transparent)]
    Delivery(#[from] idem::Error),
}

impl idem::error::Transience for BillingError {
    fn is_transient(&self) -> Option<bool> {
        match self {
            Self::Nothing => Some(false),
            Self::Database(_) | Self::Delivery(_) => None,
        }
    }
}

idem::transience!(BillingError);

async fn write(tx: &mut PgConnection, event: &Event) -> Result<(), sqlx::Error> {
    let query = sqlx::query("UPDATE accounts SET credits = credits + $1");
    query.bind(event.amount).execute(tx).await.map(|_| ())
}

#[idempotent(key = "event.id", consumer = "own")]
async fn own(tx: &mut PgConnection, event: &Event) -> Result<(), BillingError> {
    if event.amount == 0 {
        return Err(BillingError::Nothing);
    }
    Ok(write(tx, event).await?)
}

#[idempotent(key = "event.id", consumer = "boxed")]
async fn boxed(tx: &mut PgConnection, event: &Event) -> Result<(), Box<dyn Error + Send + Sync>> {
    if event.amount == 0 {
        Err("nothing to add")?;
    }
    write(tx, event).await?;
    if event.amount < 0 { Err("negative".into()) } else { Ok(()) }
}

#[idempotent(key = "event.id", consumer = "anyhow")]
async fn any(tx: &mut PgConnection, event: &Event) -> anyhow::Result<Box<dyn Fn(i64) -> i64 + Send>> {
    anyhow::ensure!(event.amount > 0, "nothing to add");
    write(tx, event).await?;
    Ok(Box::new(|amount| amount + 1))
}

#[idempotent(key = "event.id", consumer = "never")]
async fn never(tx: &mut PgConnection, event: &Event) -> Result<(), idem::Error> {
    let _ = (tx, event.amount);
    unimplemented!("a body may also diverge")
}

/// The error type of axum's example. It cannot implement `Error`, which would conflict with its `From`.
struct AppError(anyhow::Error);

impl<E: Into<anyhow::Error>> From<E> for AppError {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl AsRef<dyn Error + Send + Sync> for AppError {
    fn as_ref(&self) -> &(dyn Error + Send + Sync + 'static) {
        self.0.as_ref()
    }
}

#[idempotent(key = "id", consumer = "wrapped", retries = 3, attempts = 5)]
async fn wrapped(tx: &mut PgConnection, id: idem_consume::service::MessageId) -> Result<(), AppError> {
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

fn service(pool: &sqlx::PgPool) -> idem_consume::Service<sqlx::Postgres> {
    idem_consume::Service::new(pool, "shop").on("paid", wrapped)
}

fn main() {
    assert!(!idem::is_transient(&BillingError::Nothing));
}
