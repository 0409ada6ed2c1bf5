//! Handlers with a COPY, finished or not.

use futures_util::TryStreamExt as _;
use idem_tests::cancelled_after;

use crate::contract::*;

const IN: &str = "COPY effects (message) FROM STDIN";
const OUT: &str = "COPY (SELECT 'row ' || n FROM generate_series(1, 20000) AS n) TO STDOUT";

/// What a body does with a COPY.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Copying {
    Finished,
    Aborted,
    /// Dropped by `?`, which returns the error.
    DroppedByAnError,
    /// Dropped, and the body returns `Ok`.
    Dropped,
    DroppedWithData,
    /// Dropped while it begins, after this many polls.
    CancelledAtItsBegin(usize),
    /// Dropped while it finishes, after this many polls.
    CancelledAtItsEnd(usize),
    /// With data that the table refuses.
    Refused,
    ReadToItsEnd,
    ReadHalf,
    NotRead,
    CancelledAtItsRead(usize),
}

use Copying::*;

pub(crate) const ALL: [Copying; 20] = [
    Finished,
    Aborted,
    DroppedByAnError,
    Dropped,
    DroppedWithData,
    CancelledAtItsBegin(0),
    CancelledAtItsBegin(1),
    CancelledAtItsBegin(2),
    CancelledAtItsBegin(3),
    CancelledAtItsEnd(0),
    CancelledAtItsEnd(1),
    CancelledAtItsEnd(2),
    CancelledAtItsEnd(3),
    Refused,
    ReadToItsEnd,
    ReadHalf,
    NotRead,
    CancelledAtItsRead(1),
    CancelledAtItsRead(2),
    CancelledAtItsRead(3),
];

impl Copying {
    /// Whether the COPY is used correctly, so that the delivery must succeed.
    pub(crate) fn is_orderly(self) -> bool {
        matches!(self, Finished | Aborted | ReadToItsEnd)
    }

    async fn run(self, tx: &mut Conn) -> Result<(), Fail> {
        let row = "copied\n";
        match self {
            Finished => {
                let mut copy = tx.copy_in_raw(IN).await?;
                copy.send(row.as_bytes()).await?;
                copy.finish().await?;
            }
            Aborted => {
                let mut part = sqlx::Connection::begin(&mut *tx).await?;
                let mut copy = part.copy_in_raw(IN).await?;
                copy.send(row.as_bytes()).await?;
                copy.abort("as asked").await?;
                part.rollback().await?;
            }
            DroppedByAnError => {
                let mut copy = tx.copy_in_raw(IN).await?;
                copy.send(row.as_bytes()).await?;
                Err(Fail::Refused)?;
            }
            Dropped => drop(tx.copy_in_raw(IN).await?),
            DroppedWithData => {
                let mut copy = tx.copy_in_raw(IN).await?;
                copy.send(row.as_bytes()).await?;
            }
            CancelledAtItsBegin(polls) => {
                let copy = cancelled_after(polls, tx.copy_in_raw(IN)).await;
                drop(copy.transpose()?);
            }
            CancelledAtItsEnd(polls) => {
                let mut copy = tx.copy_in_raw(IN).await?;
                copy.send(row.as_bytes()).await?;
                cancelled_after(polls, copy.finish()).await.transpose()?;
            }
            Refused => {
                let mut copy = tx.copy_in_raw(IN).await?;
                copy.send("one\ttoo many\n".as_bytes()).await?;
                copy.finish().await?;
            }
            ReadToItsEnd => {
                let mut rows = tx.copy_out_raw(OUT).await?;
                while rows.try_next().await?.is_some() {}
            }
            ReadHalf => {
                let mut rows = tx.copy_out_raw(OUT).await?;
                for _ in 0..3 {
                    rows.try_next().await?;
                }
            }
            NotRead => drop(tx.copy_out_raw(OUT).await?),
            CancelledAtItsRead(polls) => {
                let mut rows = tx.copy_out_raw(OUT).await?;
                let all = async { while let Ok(Some(_)) = rows.try_next().await {} };
                cancelled_after(polls, all).await;
            }
        }
        Ok(())
    }
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn on_connection(#[tx] tx: &mut Conn, message: &str, copying: Copying) -> Result<u64, Fail> {
    effect(tx, message).await?;
    copying.run(tx).await?;
    Ok(7)
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn on_transaction(tx: &mut Transaction<'_, Db>, message: &str, copying: Copying) -> Result<u64, Fail> {
    effect(tx, message).await?;
    copying.run(tx).await?;
    Ok(7)
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer, replay)]
async fn replay(#[tx] tx: &mut Conn, message: &str, copying: Copying) -> Result<u64, Fail> {
    effect(tx, message).await?;
    copying.run(tx).await?;
    Ok(7)
}

/// Runs the COPY in a savepoint, whose end is the first to meet its outstanding answer.
#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn part(#[tx] tx: &mut Conn, message: &str, copying: Copying) -> Result<u64, Fail> {
    effect(tx, message).await?;
    let part = idem::savepoint(tx, async |conn: &mut Conn| copying.run(conn).await).await;
    part.ok();
    Ok(7)
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Handler {
    Connection,
    Transaction,
    Replay,
    Part,
    /// Ignores all errors.
    Careless,
}

pub(crate) const HANDLERS: [Handler; 5] = [
    Handler::Connection,
    Handler::Transaction,
    Handler::Replay,
    Handler::Part,
    Handler::Careless,
];

impl Handler {
    pub(crate) async fn deliver<'c>(
        self,
        source: impl idem::Source<'c, Database = Db>,
        message: &str,
        copying: Copying,
    ) -> Result<Outcome<u64>, Fail> {
        match self {
            Handler::Connection => on_connection(source, message, copying).await,
            Handler::Transaction => on_transaction(source, message, copying).await,
            Handler::Replay => replay(source, message, copying).await,
            Handler::Part => part(source, message, copying).await,
            Handler::Careless => {
                db::once(source, "billing", message, async |tx: &mut Conn| {
                    effect(tx, message).await?;
                    copying.run(tx).await.ok();
                    Ok(7)
                })
                .await
            }
        }
    }
}
