//! An effect's `read`, which decides from the database what to send, or to skip the call.
//!
//! A skip is a declined row under a key that is never sent. It binds nobody until the handler's transaction has passed
//! its [`Fence`], so a rival that reads something else may still call, and the skip then fails.

use std::error::Error as StdError;

use futures_util::future::BoxFuture;
use sqlx::error::DatabaseError;

use crate::backend::Backend;
use crate::effects::effect::{Answer, Failed, Json, NO_REQUEST};
use crate::effects::queries;
use crate::effects::record::Record;
use crate::effects::resolve::{Resolved, Resolver};
use crate::error::Error;
use crate::error::chain::links;
use crate::error::mark::Marked;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::session::Session;
use crate::protocol::{autonomous, failpoints};

/// The user's `read`, with JSON in place of its request.
pub trait Reads<DB: Backend>: Send + Sync {
    fn read<'t>(&'t self, conn: &'t mut DB::Connection) -> BoxFuture<'t, Answer<Option<Json>>>;
}

/// What the handler's transaction has to run before its body is told that an effect was skipped.
#[derive(Clone)]
pub(crate) struct Fence {
    effect: String,
    statement: String,
}

impl Fence {
    /// Fails if the row has changed since the skip. Otherwise locks it, and raises its token, so that no rival can
    /// start a call unless this transaction rolls back.
    pub(crate) async fn pass<DB: Backend>(self, conn: &mut DB::Connection) -> Result<(), Error> {
        match DB::query(conn, self.statement)
            .await
            .map_err(Error::at_letters)?
            .changed
        {
            0 => Err(Error::effect_in_flight(&self.effect, std::time::Duration::ZERO)),
            _ => Ok(()),
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("its `read` has failed: {0}")]
struct ReadFailed(#[source] Box<dyn StdError + Send + Sync>);

impl<DB: Backend> Resolver<'_, '_, DB> {
    /// Runs `read`, if there is one, now that no call can have acted. `seen` is the row that shows this. Returns `None`
    /// if there is a request to send.
    pub(super) async fn read_or_skip(&mut self, seen: Option<&Record>) -> Result<Option<Resolved>, Error> {
        let Some(read) = self.read else {
            return Ok(None);
        };
        let guard = self.slot.outside_transaction().await?;
        let failed = match failpoints::spared(read_only(guard, read)).await? {
            Ok(None) => return self.skip(seen).await.map(Some),
            Ok(Some(Ok(request))) => {
                self.request = request;
                return Ok(None);
            }
            Ok(Some(Err(why))) => Failed::rejected(format!("its request {why}")),
            Err(failed) => Failed::rejected(ReadFailed(failed.source)),
        };
        Err(failed.into_error(self.name))
    }

    /// Records the skip. An earlier key is replaced, so that a late success under it is reported as stranded.
    async fn skip(&mut self, seen: Option<&Record>) -> Result<Resolved, Error> {
        NO_REQUEST.clone_into(&mut self.request);
        self.statements.skip_instead();
        let token = if let Some(record) = seen.filter(|record| record.is_skipped()) {
            record.token
        } else {
            let change = match seen.map(|record| (record, record.generation + 1)) {
                Some((record, next)) => self.statements.take(record, Some(&(next, self.first_call(next)))),
                None => self.statements.start(&self.first_call(0)),
            };
            match self.change(&change).await? {
                Some(record) if record.is_skipped() => record.token,
                other => return self.overtaken(other).await,
            }
        };
        if let Some((rival, error)) = self.rival() {
            self.change(&queries::reopen(rival)).await?;
            return Err(error);
        }
        let (effect, statement) = (self.name.to_owned(), self.statements.fence(token));
        Ok(Resolved::Skipped(Fence { effect, statement }))
    }
}

/// Runs `read` in a transaction that is rolled back. A write would be lost with it, so that is an error.
async fn read_only<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    read: &dyn Reads<DB>,
) -> Result<Answer<Option<Json>>, Error> {
    let level = autonomous::begin_reading(guard).await?;
    let before = changes::<DB>(guard.connection()).await;
    let answer = read.read(guard.connection()).await;
    let has_changed = matches!((before, changes::<DB>(guard.connection()).await), (Some(a), Some(b)) if a != b);
    Session::on(guard, level).roll_back().await;
    if has_changed || answer.as_ref().is_err_and(|failed| is_refused_write(&*failed.source)) {
        let why = "it has tried to write or to lock rows, but may only read; do that in the handler's body";
        return Ok(Err(Failed::rejected(why)));
    }
    if !guard.is_usable() {
        let source = answer.map_or_else(|failed| failed.source, |_| "its connection has broken".into());
        return Ok(Err(Failed::rejected(Marked::transient(source))));
    }
    Ok(answer.inspect_err(|failed| guard.note_error(&*failed.source)))
}

/// How many rows the connection has written, on a database that has no read-only transactions.
async fn changes<DB: Backend>(conn: &mut DB::Connection) -> Option<i64> {
    let counted = DB::query(conn, DB::SYNTAX.count_changes?.to_owned()).await;
    counted.ok()?.rows.first()?.number(0).ok()
}

/// Looks for the SQLSTATE "read-only SQL transaction".
fn is_refused_write(error: &(dyn StdError + 'static)) -> bool {
    let mut errors = links(error).filter_map(|link| link.downcast_ref::<Box<dyn DatabaseError>>());
    errors.any(|error| error.code().is_some_and(|code| code == "25006"))
}
