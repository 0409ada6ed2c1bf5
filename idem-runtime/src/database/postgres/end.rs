//! Ends transactions, and savepoints in them.

use sqlx::{Connection as _, PgConnection, Postgres};

use crate::database::dialect::Unfinished;
use crate::database::forgotten::start;
use crate::database::level;
use crate::database::number::next_number;
use crate::database::postgres::anchor::{Anchor, SEAL};
use crate::database::postgres::answer;
use crate::database::postgres::answer::{Answer, ask, out_of_step};
use crate::database::postgres::template::Packet;

/// Seals and commits the delivery's own transaction.
///
/// AND CHAIN leaves an empty transaction, so that the ROLLBACK that lowers sqlx's depth has something to end. A parked
/// connection needs neither.
pub(crate) async fn commit(conn: &mut PgConnection, anchor: &Anchor, returns_to_pool: bool) -> Result<(), Unfinished> {
    let number = next_number();
    let after = anchor.after_seal.as_ref().map(|statement| format!("{statement}; "));
    let (before, after) = (1 + usize::from(after.is_some()), after.unwrap_or_default());
    if let Some(parked) = &anchor.parked {
        let mut packet = Packet::new(&parked.prepared);
        packet.execute(&SEAL, &anchor.seal(number));
        packet.push(format_args!("{after}COMMIT"));
        return committed(packet.send(conn).await, number, before);
    }
    let text = format!("{}; {after}COMMIT AND CHAIN", SEAL.with(&anchor.seal(number)));
    committed(ask(conn, text).await, number, before)?;
    if returns_to_pool {
        // It is sent with the pool's ping.
        level::start_rollback::<Postgres>(conn);
    } else {
        send_rollback(conn).await;
    }
    Ok(())
}

/// Commits a transaction without an anchor. SAVEPOINT fails if there is none.
pub(crate) async fn commit_foreign(conn: &mut PgConnection) -> Result<(), Unfinished> {
    let number = next_number();
    let text = format!(
        "SELECT {number}::pg_catalog.int8; SAVEPOINT idem_commit; RELEASE SAVEPOINT idem_commit; COMMIT AND CHAIN"
    );
    committed(ask(conn, text).await, number, 3)?;
    // The effect is committed, whatever becomes of the connection.
    level::rollback::<Postgres>(conn).await.ok();
    Ok(())
}

/// The result of a packet with this many statements before its COMMIT. An earlier error is the seal's, whatever its
/// code; a later one is COMMIT's own.
fn committed(Answer { rows, done, error }: Answer, number: i64, before: usize) -> Result<(), Unfinished> {
    let is_answer = rows.first().is_some_and(|row| answer::check(row, number).is_ok());
    match error {
        Some(error) if done.len() < before => Err(Unfinished::Seal(error)),
        Some(error) if is_answer => Err(Unfinished::Commit(error)),
        None if is_answer && done.len() == before + 1 => Ok(()),
        _ => Err(Unfinished::Commit(out_of_step())),
    }
}

/// Ends a transaction on which no outcome depends, without waiting for the answer: the connection's next use reads it.
pub(crate) async fn send_rollback(conn: &mut PgConnection) {
    level::start_rollback::<Postgres>(conn);
    start(conn.flush());
    // If it was not sent at once, the session must not stay "idle in transaction" until its next use.
    if conn.should_flush() {
        conn.flush().await.ok();
    }
}

/// Releases the innermost savepoint if these columns can be computed, and any statements after them succeed.
///
/// If this is dropped half-way, sqlx's ROLLBACK TO is sent after it. ROLLBACK TO keeps its savepoint, so after any
/// nested rollback there may be an older savepoint with the same name, and returning to that would undo other work done
/// since. So a new savepoint is set in front of it, which makes the ROLLBACK TO do nothing. The same ROLLBACK TO also
/// lowers sqlx's depth here.
pub(crate) async fn release(conn: &mut PgConnection, columns: String) -> Result<(), sqlx::Error> {
    let number = next_number();
    let level = level::depth::<Postgres>(conn).saturating_sub(1);
    let text = format!(
        "SELECT {number}::pg_catalog.int8{columns}; \
         RELEASE SAVEPOINT _sqlx_savepoint_{level}; SAVEPOINT _sqlx_savepoint_{level}"
    );
    ask(conn, text).await.whole(number)?;
    level::start_rollback::<Postgres>(conn);
    Ok(())
}

/// Rolls the delivery's own transaction back, and proves that the connection is in step: the body may have left an
/// answer behind.
pub(crate) async fn undo_own(conn: &mut PgConnection, is_open: bool, returns_to_pool: bool) -> Result<(), sqlx::Error> {
    let number = next_number();
    // AND CHAIN gives sqlx's own ROLLBACK something to end. If sqlx believes that nothing is open, a BEGIN of its own
    // that was dropped may still be. If not, the server logs a warning.
    let end = if is_open { "ROLLBACK AND CHAIN" } else { "ROLLBACK" };
    let text = format!("{end}; SELECT {number}::pg_catalog.int8");
    match ask(conn, text).await.whole(number) {
        // A refused COMMIT has already ended it (no_active_sql_transaction). An error about a missing savepoint would
        // belong to something queued before, and then it is unknown whose answer this is.
        Err(error)
            if is_open
                && error
                    .as_database_error()
                    .is_some_and(|error| error.code().as_deref() == Some("25P01")) =>
        {
            let text = format!("SELECT {number}::pg_catalog.int8; BEGIN");
            ask(conn, text).await.whole(number)?;
        }
        answer => {
            answer?;
        }
    }
    if is_open {
        level::start_rollback::<Postgres>(conn);
        if !returns_to_pool {
            // Sends what is queued. What does not fit into the buffer now goes with the connection's next use.
            start(conn.ping());
        }
    }
    Ok(())
}

/// Rolls back to the delivery's savepoint in a caller's transaction. Fails if the body has rolled back further: an
/// older savepoint may have the same name, and returning to that would hide the loss of the caller's earlier work.
pub(crate) async fn undo_joined(conn: &mut PgConnection, anchor: &Anchor, outer: usize) -> Result<(), sqlx::Error> {
    let number = next_number();
    let claim = anchor.savepoint().ok_or_else(out_of_step)?;
    let text = format!(
        "ROLLBACK TO SAVEPOINT {claim}; ROLLBACK TO SAVEPOINT _sqlx_savepoint_{outer}; SELECT {number}::pg_catalog.int8"
    );
    ask(conn, text).await.whole(number)?;
    // ROLLBACK TO keeps the savepoint, so sqlx's own, which lowers its depth, rolls back nothing.
    level::start_rollback::<Postgres>(conn);
    Ok(())
}
