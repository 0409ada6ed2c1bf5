//! What a body does, and a caller in its own transaction.

use std::future::Future;
use std::pin::Pin;

use sqlx::{AssertSqlSafe, Connection};

use super::caller::Delivered;
use super::dropped::within;
use super::world::Run;
use super::{self as db, Conn};
use crate::model::{End, Written};
use crate::program::*;

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// An error of a body or a caller.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fail {
    #[error(transparent)]
    Delivery(#[from] idem::Error),
    #[error(transparent)]
    Database(#[from] sqlx::Error),
    /// The body's own refusal.
    #[error("refused")]
    Refused,
}

/// Where an act happens.
#[derive(Clone, Copy)]
pub(super) struct Place {
    /// Whose rows it writes.
    pub(super) attempt: usize,
    /// The depth outside the delivery whose body it is.
    pub(super) outer: usize,
    /// sqlx's depth, from which it names savepoints.
    pub(super) depth: usize,
    /// Whether an `idem::savepoint` of the same body is around it.
    pub(super) is_in_savepoint: bool,
    pub(super) careless: bool,
}

impl Place {
    fn deeper(self) -> Self {
        let depth = self.depth + 1;
        Self { depth, ..self }
    }

    /// `idem::savepoint` opens two levels.
    fn in_savepoint(self) -> Self {
        Self {
            depth: self.depth + 2,
            is_in_savepoint: true,
            ..self
        }
    }
}

impl Run<'_> {
    pub(super) fn acts<'a>(&'a self, conn: &'a mut Conn, acts: &'a [Act], place: Place) -> Boxed<'a, Result<(), Fail>> {
        Box::pin(async move {
            for act in acts {
                let acted = self.act(conn, act, place).await;
                if !place.careless {
                    acted?;
                }
            }
            Ok(())
        })
    }

    async fn act(&self, conn: &mut Conn, act: &Act, place: Place) -> Result<(), Fail> {
        match act {
            Act::Write => self.write(conn, place.attempt).await?,
            Act::CancelledWrite(cancel) => {
                within(Some(*cancel), self.write(conn, place.attempt)).await;
            }
            Act::Savepoint { acts, succeeds, cancel } => {
                self.savepoint(conn, acts, *succeeds, *cancel, place).await?;
            }
            Act::Nested { acts, end, cancel } => {
                self.nested(conn, acts, *end, *cancel, place).await?;
            }
            Act::Deliver(delivery) => {
                let delivered = self.deliver(conn, delivery, place.depth).await;
                if delivered == Delivered::Failed {
                    return Err(Fail::Refused);
                }
            }
            Act::Mishap(mishap) => {
                let met = db::mishap(conn, *mishap, &self.world.others).await;
                // The transaction may be gone, and with sqlx's own transaction the session then commits by itself.
                if met.is_err() && self.model().is_plain && db::ENDS_TRANSACTIONS {
                    self.model().misused();
                }
                met?;
            }
            Act::RollBackToCallers => {
                if place.outer > 0 {
                    // An `idem::savepoint` around this loses its savepoint, and gives the transaction up. If that ends
                    // sqlx's own transaction, the session then commits by itself, as after a mishap.
                    if place.is_in_savepoint && self.model().is_plain && db::GIVES_UP_BY_ROLLBACK {
                        self.model().misused();
                    }
                    let back = format!("ROLLBACK TO SAVEPOINT _sqlx_savepoint_{}", place.outer);
                    sqlx::raw_sql(AssertSqlSafe(back)).execute(conn).await?;
                }
            }
            Act::CopyIn { end, cancel } => {
                let part = self.model().part(place.attempt);
                let copied = db::copy_in(conn, self.number, place.attempt, part, *end);
                let copied = within(*cancel, copied).await;
                if *end != CopyEnd::Finish {
                    self.model().written(part, Written::Never);
                }
                self.model().is_behind |= *end == CopyEnd::Drop || copied.is_none();
                if let Some(copied) = copied {
                    self.told(part, copied, *end == CopyEnd::Finish)?;
                    // The `?` that dropped it.
                    if *end == CopyEnd::Drop {
                        return Err(Fail::Refused);
                    }
                }
            }
            Act::CopyOut { reads } => db::copy_out(conn, *reads).await?,
        }
        Ok(())
    }

    pub(super) async fn write(&self, conn: &mut Conn, attempt: usize) -> Result<(), Fail> {
        let part = self.model().part(attempt);
        let number = |number| i64::try_from(number).expect("a small number");
        let written = sqlx::query(db::WRITE)
            .bind(self.number)
            .bind(number(attempt))
            .bind(number(part))
            .execute(conn)
            .await;
        self.told(part, written.map(drop), true)
    }

    /// Records what the database answered to a write.
    fn told(&self, part: usize, written: Result<(), sqlx::Error>, writes: bool) -> Result<(), Fail> {
        match &written {
            Ok(()) if writes => self.model().written(part, Written::Surely),
            Err(sqlx::Error::Database(_)) if !self.model().is_behind => {
                self.model().written(part, Written::Never);
            }
            // An error of sqlx itself: the state of this connection is unknown.
            Ok(()) | Err(_) => {}
        }
        Ok(written?)
    }

    async fn savepoint(
        &self,
        conn: &mut Conn,
        acts: &[Act],
        succeeds: bool,
        cancel: Option<Cancel>,
        place: Place,
    ) -> Result<(), Fail> {
        let scope = self.model().open();
        let part = async |conn: &mut Conn| {
            self.acts(conn, acts, place.in_savepoint()).await?;
            if !succeeds {
                return Err(Fail::Refused);
            }
            self.model().done();
            Ok(())
        };
        let ended = within(cancel, idem::savepoint(conn, part)).await;
        let end = match &ended {
            None => End::Dropped,
            Some(Ok(())) => End::Kept,
            Some(Err(_)) => End::Undone,
        };
        self.model().end(scope, end);
        match ended {
            // The body expects this.
            None | Some(Ok(()) | Err(Fail::Refused)) => Ok(()),
            Some(Err(error)) => Err(error),
        }
    }

    /// Only its `begin` may be dropped halfway: a dropped commit of sqlx rolls back whatever its savepoint's name means
    /// by then.
    async fn nested(
        &self,
        conn: &mut Conn,
        acts: &[Act],
        end: NestedEnd,
        cancel: Option<Cancel>,
        place: Place,
    ) -> Result<(), Fail> {
        let begun = within(cancel, conn.begin()).await;
        // It may have rolled back what is around it.
        if !matches!(begun, Some(Ok(_))) {
            self.model().misused();
        }
        let Some(begun) = begun else {
            return Ok(());
        };
        let mut tx = begun?;
        let scope = self.model().open();
        let acted = self.acts(&mut tx, acts, place.deeper()).await;
        let (ended, end) = match (acted, end) {
            (Err(error), _) => (Err(error), End::Undone),
            (Ok(()), NestedEnd::Commit) => match tx.commit().await {
                Ok(()) => (Ok(()), End::Kept),
                Err(error) => (Err(error.into()), End::Undone),
            },
            (Ok(()), NestedEnd::Rollback) => {
                let ended = tx.rollback().await.map_err(Fail::from);
                (ended, End::Undone)
            }
            (Ok(()), NestedEnd::Drop) => (Ok(()), End::Undone),
            (Ok(()), NestedEnd::Forget) => {
                std::mem::forget(tx);
                (Ok(()), End::Kept)
            }
        };
        self.model().end(scope, end);
        ended
    }
}
