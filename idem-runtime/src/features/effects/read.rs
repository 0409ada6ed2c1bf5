//! Runs an effect's `read`, the user's query that builds the request or decides to skip the call. After a skip, the
//! handler's transaction locks the effect's row, so that no other delivery makes the call.

use std::error::Error as StdError;

use futures_util::future::BoxFuture;
use sqlx::error::DatabaseError;

use crate::backend::Backend;
use crate::error::Error;
use crate::error::chain::links;
use crate::error::mark::Marked;
use crate::features::effects::effect::{Answer, Failed, Json};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::steps::Steps;
use crate::util::erased::erased;

/// The user's `read`, with JSON in place of its request.
pub trait Reads<DB: Backend>: Send + Sync {
    fn read<'t>(&'t self, conn: &'t mut DB::Connection) -> BoxFuture<'t, Answer<Option<Json>>>;
}

/// An UPDATE that locks the effect's row in the handler's transaction, and checks that the row did not change. It runs
/// before the body is told that the effect was skipped, or gets a result that another HTTP request may use up first.
#[derive(Clone)]
pub(crate) struct Fence {
    pub(super) effect: String,
    pub(super) statement: String,
}

impl Fence {
    /// Runs the UPDATE, and fails with `InFlight` if the row changed since it was read. Otherwise the row is locked and
    /// has a higher token, so no other delivery can start a call unless this transaction rolls back.
    pub(crate) async fn pass<DB: Backend>(self, conn: &mut DB::Connection) -> Result<(), Error> {
        let updated = DB::query(conn, self.statement).await.map_err(Error::at_letters)?;
        if updated.changed == 0 {
            return Err(Error::effect_in_flight(&self.effect, std::time::Duration::ZERO));
        }
        Ok(())
    }
}

/// Runs `read` in a transaction that is always rolled back. Fails the effect if `read` tries to write, because the
/// write would be lost.
///
/// `read` is the user's function that builds the effect's request. The outer error is the library's. The inner result
/// has the request, `None` if the call is to be skipped, or the effect's failure.
pub(super) async fn read_only<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    read: &dyn Reads<DB>,
) -> Result<Answer<Option<Json>>, Error> {
    // Not every database refuses writes in this transaction, so also compare its count of changes, if it has one.
    let level = autonomous::begin_reading(guard).await?;
    let before = changes::<DB>(guard.connection()).await;
    let answer = read.read(guard.connection()).await;
    let after = changes::<DB>(guard.connection()).await;
    let has_changed = before.is_some() && after.is_some() && before != after;
    erased(Steps::on(guard, level).roll_back()).await;
    if has_changed || answer.as_ref().is_err_and(|failed| is_refused_write(&*failed.source)) {
        let why = "it has tried to write or to lock rows, but may only read; do that in the handler's body";
        return Ok(Err(Failed::rejected(why)));
    }

    // The connection broke, which is not the message's fault, so make the failure transient.
    if !guard.is_usable() {
        let source = answer.map_or_else(|failed| failed.source, |_| "its connection has broken".into());
        return Ok(Err(Failed::rejected(Marked::transient(source))));
    }

    // Let the guard see an error, which may call for a new connection.
    Ok(answer.inspect_err(|failed| guard.note_error(&*failed.source)))
}

/// Returns how many rows the connection has written so far, or `None` if the database has read-only transactions and so
/// needs no such count.
async fn changes<DB: Backend>(conn: &mut DB::Connection) -> Option<i64> {
    let counted = DB::query(conn, DB::SYNTAX.count_changes?.to_owned()).await;
    counted.ok()?.rows.first()?.number(0).ok()
}

/// Whether the error, or one of its sources, is a write that was refused in a read-only transaction (SQLSTATE 25006).
fn is_refused_write(error: &(dyn StdError + 'static)) -> bool {
    let mut errors = links(error).filter_map(|link| link.downcast_ref::<Box<dyn DatabaseError>>());
    errors.any(|error| error.code().is_some_and(|code| code == "25006"))
}
