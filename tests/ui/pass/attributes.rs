#![deny(missing_docs)]
//! Attributes of the handler stay where they are.

use idem::idempotent;
use sqlx::PgConnection;
use tracing::instrument;

/// A message.
pub struct Event {
    /// Its id.
    pub id: String,
}

/// Documented, and instrumented from above.
#[instrument(skip_all)]
#[idempotent(key = "event.id", consumer = "above")]
pub async fn above(tx: &mut PgConnection, event: &Event) -> Result<(), sqlx::Error> {
    let _ = (tx, event);
    Ok(())
}

/// Documented, and instrumented from below.
#[idempotent(key = "event.id", consumer = "below")]
#[instrument(skip_all, fields(id = event.id))]
pub(crate) async fn below(tx: &mut PgConnection, event: &Event) -> Result<(), sqlx::Error> {
    let _ = (tx, event);
    Ok(())
}

/// The transaction is skipped without being named.
#[idempotent(key = "id", consumer = "with-err")]
#[instrument(err)]
pub async fn with_err(tx: &mut PgConnection, id: u32) -> Result<(), sqlx::Error> {
    let _ = tx;
    Ok(())
}

/// Also beside other parameters that are.
#[idempotent(key = "event.id", consumer = "with-skip")]
#[tracing::instrument(skip(event), level = "debug")]
pub async fn with_skip(tx: &mut PgConnection, event: &Event) -> Result<(), sqlx::Error> {
    let _ = (tx, event);
    Ok(())
}

/// And without any arguments.
#[idempotent(key = "id", consumer = "bare")]
#[instrument]
pub async fn bare(_: &mut PgConnection, id: u32) -> Result<(), sqlx::Error> {
    Ok(())
}

/// It may be named, too.
#[idempotent(key = "id", consumer = "named")]
#[instrument(skip(tx))]
pub async fn named(tx: &mut PgConnection, id: u32) -> Result<(), sqlx::Error> {
    let _ = tx;
    Ok(())
}

#[cfg(false)]
#[idempotent(key = "event.id", consumer = "absent")]
async fn absent(tx: &mut PgConnection, event: &Missing) -> Result<(), sqlx::Error> {}

fn main() {}
