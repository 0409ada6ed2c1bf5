//! Begins transactions, and savepoints in them.

use std::mem::ManuallyDrop;

use sqlx::Transaction;

use crate::database::dialect::Dialect;
use crate::database::isolation::Isolation;
use crate::database::level;
use crate::database::parked::{Parked, Prepared};
use crate::error::Error;
use crate::protocol::connection::{Link, Undo};
use crate::protocol::letter::replay::Replay;
use crate::protocol::request::Request;
use crate::protocol::session::{Level, Session};

/// Begins on the link itself, which rolls back if it is dropped.
pub(crate) async fn begin<DB: Dialect>(link: &mut Link<'_, DB>, request: Request<'_>) -> Result<Level, Error> {
    if let Some(level) = begin_parked(link, request) {
        return Ok(level);
    }
    let level = prepare(link, request).await?;
    let (conn, undo) = link.split();
    undo.outer = (DB::COUNTS_HERE || level.outer > 0).then_some(level.outer);
    let begun = if level.is_outermost() {
        let begin = DB::begin_with(request.isolation(), request.wait());
        level::begin::<DB>(conn, Some(begin)).await
    } else {
        DB::savepoint(conn).await
    };
    let mut session = Session::new(conn, undo, level);
    if let Err(error) = begun {
        session.after_failed_begin().await;
        return Err(Error::at_begin(error));
    }
    Ok(level)
}

/// If the connection is parked, leaves it to the claim to send BEGIN.
pub(crate) fn begin_parked<DB: Dialect>(link: &mut Link<'_, DB>, request: Request<'_>) -> Option<Level> {
    // Under `retries`, an earlier run may have lowered the depth.
    let prepared = link
        .parked
        .clone()
        .filter(|_| level::depth::<DB>(link.connection()) == 1)?;
    link.split().1.anchor = DB::parked(Parked {
        begin: DB::begin_outer(request.isolation()),
        prepared: if link.persistent { prepared } else { Prepared::never() },
    });
    Some(level_in(link, 0))
}

/// Like [`begin`], for handlers that declare sqlx's own type. A `Transaction` borrows its connection, so the undo state
/// stays behind in the link. The link also does the rollback: after the body's own nested `begin()` was dropped
/// half-way, sqlx has already rolled back one level too many, and dropping this transaction would roll back yet
/// another.
pub(crate) async fn begin_transaction<'l, DB: Dialect>(
    link: &'l mut Link<'_, DB>,
    request: Request<'_>,
) -> Result<(ManuallyDrop<Transaction<'l, DB>>, &'l mut Undo<DB>, Level), Error> {
    let level = prepare(link, request).await?;
    let (conn, undo) = link.split();
    undo.outer = Some(level.outer);
    let begun = if level.is_outermost() {
        let begin = DB::begin_with(request.isolation(), request.wait());
        Transaction::begin(conn, Some(begin)).await
    } else {
        DB::nested(conn).await
    };
    undo.is_refused = begun.is_err() && !level.is_outermost();
    // After an error, dropping the link lifts the limit.
    let transaction = ManuallyDrop::new(begun.map_err(Error::at_begin)?);
    Ok((transaction, undo, level))
}

/// Follows [`begin_transaction`], which cannot clean up after a refused savepoint: it has lent the connection out.
pub(crate) async fn after_transaction<DB: Dialect>(link: &mut Link<'_, DB>) {
    let (conn, undo) = link.split();
    if undo.is_refused
        && let Some(outer) = undo.outer
    {
        DB::after_failed_savepoint(conn, outer).await;
    }
}

/// Begins a transaction without a claim, for deliveries to join. The link rolls it back if it is dropped.
pub(crate) async fn begin_outer<DB: Dialect>(
    link: &mut Link<'_, DB>,
    isolation: Option<Isolation>,
) -> Result<Level, Error> {
    let conn = link.connection();
    if level::depth::<DB>(conn) > 0 {
        DB::settle(conn).await.map_err(Error::at_begin)?;
    }
    if link.joins || level::depth::<DB>(link.connection()) > 0 {
        return Err(Error::outer_transaction());
    }
    let level = level_in(link, 0);
    let (conn, undo) = link.split();
    undo.close = DB::CLOSES;
    undo.outer = DB::COUNTS_HERE.then_some(0);
    let begun = level::begin::<DB>(conn, Some(DB::begin_outer(isolation))).await;
    let mut session = Session::new(conn, undo, level);
    let anchored = match begun {
        Ok(()) => DB::anchor(session.conn, &mut session.undo.anchor).await,
        Err(error) => Err(error),
    };
    if let Err(error) = anchored {
        session.undo_body().await;
        return Err(Error::at_begin(error));
    }
    Ok(level)
}

impl<DB: Dialect> Session<'_, DB> {
    async fn after_failed_begin(&mut self) {
        let Level {
            outer, returns_to_pool, ..
        } = self.level;
        if outer > 0 {
            DB::after_failed_savepoint(self.conn, outer).await;
        } else if DB::undo(self.conn, &mut self.undo.anchor, 0, returns_to_pool)
            .await
            .is_err()
        {
            self.abandon(true).await;
        }
        self.undo.close |= self.lift_limit().await.is_err();
    }
}

/// Finds the connection's depth, and bounds its waits.
async fn prepare<DB: Dialect>(link: &mut Link<'_, DB>, request: Request<'_>) -> Result<Level, Error> {
    let conn = link.connection();
    if level::depth::<DB>(conn) > 0 {
        DB::settle(conn).await.map_err(Error::at_begin)?;
    }
    let outer = level::depth::<DB>(conn);
    if outer > 0 && link.is_of_pool() {
        // An open transaction was forgotten on it. A savepoint in that would never be committed.
        link.close();
        return Err(Error::outer_transaction());
    }
    let is_dead = outer > 0 && !DB::is_alive(link.connection()).await;
    if is_dead || link.joins && outer == 0 {
        return Err(Error::outer_transaction());
    }
    if outer > 0 && DB::HAS_LEVELS && request.isolation().is_some() {
        return Err(Error::Isolation);
    }
    let level = level_in(link, outer);
    let (conn, undo) = link.split();
    if outer > 0 {
        let prepared = DB::before_savepoint(conn, &mut undo.anchor).await;
        prepared.map_err(Error::at_begin)?;
    }
    undo.close = outer == 0 && DB::CLOSES;
    let limit = DB::limit_wait(conn, request.in_flight()).await;
    undo.limit = limit.map_err(Error::at_begin)?;
    Ok(level)
}

fn level_in<DB: Dialect>(link: &Link<'_, DB>, outer: usize) -> Level {
    Level {
        outer,
        depth: outer + 1,
        returns_to_pool: link.returns_to_pool(),
        persistent: link.persistent,
        replay: Replay::of(link),
    }
}
