//! What a program's callers do: deliver on a pool, on a connection they hold, and in their own transactions.

use std::future::Future;
use std::time::Duration;

use idem::{Claimed, Error, Outcome, idempotent};
use sqlx::pool::PoolConnection;
use sqlx::{Connection, Transaction};
use tokio::time::sleep;

use super::acts::{Fail, Place};
use super::dropped::{caught, within};
use super::world::Run;
use super::{self as db, Conn, Db};
use crate::generate::MESSAGES;
use crate::model::End;
use crate::program::*;

const CONSUMER: &str = "programs";

/// What a caller needs to know about its delivery.
#[derive(Debug, PartialEq)]
pub(super) enum Delivered {
    Ok,
    Failed,
    Cancelled,
}

impl Run<'_> {
    pub(super) async fn op(&self, op: &Op) {
        let ddl = op.ddl.map(|delay| {
            let others = self.world.others.clone();
            tokio::spawn(async move {
                sleep(Duration::from_millis(delay.into())).await;
                sqlx::raw_sql(db::DDL).execute(&others).await.map(drop)
            })
        });
        let delivered = match &op.what {
            What::Deliver(delivery) => self.deliver_alone(delivery).await,
            What::Outer(outer) => Box::pin(self.outer_of_pool(outer)).await,
            What::Hold(_, steps) if self.worker.is_some() => {
                for step in steps {
                    match step {
                        Step::Deliver(delivery) => self.deliver_alone(delivery).await,
                        Step::Outer(outer) => Box::pin(self.outer_of_pool(outer)).await,
                    };
                }
                Delivered::Ok
            }
            What::Hold(Hold::OfPool, steps) => {
                // It may be closed by what is held against it.
                if let Ok(mut conn) = self.pool.acquire().await {
                    self.steps_of_pool(&mut conn, steps).await;
                }
                Delivered::Ok
            }
            What::Hold(Hold::Plain, steps) => {
                let options = db::options(&self.world.fixture.url);
                let mut conn = Conn::connect_with(&options).await.expect("a connection");
                self.steps_of_plain(&mut conn, steps).await;
                // A connection given up after a cancellation may get no answer to its farewell.
                drop(conn);
                Delivered::Ok
            }
        };
        if op.is_right() && delivered != Delivered::Ok {
            self.model().refused();
        }
        if let Some(ddl) = ddl {
            ddl.await.expect("no panic").ok();
        }
    }

    pub(super) async fn deliver_alone(&self, delivery: &Delivery) -> Delivered {
        match &self.worker {
            Some(worker) => self.deliver(&mut *worker.lock().await, delivery, 0).await,
            None => self.deliver(&self.pool, delivery, 0).await,
        }
    }

    async fn steps_of_pool(&self, conn: &mut PoolConnection<Db>, steps: &[Step]) {
        for step in steps {
            let (ended, closes) = match step {
                Step::Deliver(delivery) => {
                    let ended = self.deliver(&mut *conn, delivery, 0).await;
                    (ended, db::CLOSES_WHAT_WAS_CANCELLED)
                }
                Step::Outer(outer) if outer.is_plain => {
                    let ended = self.outer(plain(conn), outer).await;
                    (ended, closes_plain(outer))
                }
                Step::Outer(outer) => {
                    let ended = self.outer(ours(&mut *conn), outer).await;
                    (ended, db::CLOSES_WHAT_WAS_CANCELLED)
                }
            };
            if closes && (ended == Delivered::Cancelled || step_drops(step)) {
                return conn.close_on_drop();
            }
        }
    }

    async fn steps_of_plain(&self, conn: &mut Conn, steps: &[Step]) {
        for step in steps {
            let (ended, closes) = match step {
                Step::Deliver(delivery) => {
                    let ended = self.deliver(&mut *conn, delivery, 0).await;
                    (ended, db::CLOSES_WHAT_WAS_CANCELLED)
                }
                Step::Outer(outer) if outer.is_plain => (self.outer(plain(conn), outer).await, closes_plain(outer)),
                Step::Outer(outer) => {
                    let ended = self.outer(ours(&mut *conn), outer).await;
                    (ended, db::CLOSES_WHAT_WAS_CANCELLED)
                }
            };
            if closes && (ended == Delivered::Cancelled || step_drops(step)) {
                return;
            }
        }
    }

    async fn outer_of_pool(&self, outer: &Outer) -> Delivered {
        if !outer.is_plain {
            return match &self.worker {
                Some(worker) => self.outer(ours(&mut *worker.lock().await), outer).await,
                None => self.outer(ours(&self.pool), outer).await,
            };
        }
        if !closes_plain(outer) {
            let begun = async { Ok(Begun::Plain(self.pool.begin().await?)) };
            return Box::pin(self.outer(begun, outer)).await;
        }
        let Ok(mut conn) = self.pool.acquire().await else {
            return Delivered::Failed;
        };
        let ended = self.outer(plain(&mut conn), outer).await;
        if ended == Delivered::Cancelled || drops(outer) {
            conn.close_on_drop();
        }
        ended
    }

    /// The caller's transaction, with deliveries that join it.
    async fn outer<'t>(&self, begun: impl Future<Output = Result<Begun<'t>, Fail>> + Send, outer: &Outer) -> Delivered {
        let scope = self.model().open();
        self.model().is_plain = outer.is_plain;
        let ended = within(outer.cancel, self.outer_inside(begun, outer)).await;
        let (delivered, end) = match ended {
            None => (Delivered::Cancelled, End::Dropped),
            Some(Err(Fail::Delivery(Error::CommitUnknown(_)))) => (Delivered::Failed, End::Unknown),
            Some(Err(_)) => (Delivered::Failed, End::Undone),
            Some(Ok((delivered, end))) => (delivered, end),
        };
        self.model().is_plain = false;
        self.model().end(scope, end);
        delivered
    }

    async fn outer_inside<'t>(
        &self,
        begun: impl Future<Output = Result<Begun<'t>, Fail>> + Send,
        outer: &Outer,
    ) -> Result<(Delivered, End), Fail> {
        let mut begun = begun.await?;
        let attempt = self.model().attempt(None);
        let place = Place {
            attempt,
            outer: 0,
            depth: 1,
            is_in_savepoint: false,
            careless: outer.careless,
        };
        for act in &outer.acts {
            if let Act::Deliver(delivery) = act {
                let delivered = match &mut begun {
                    Begun::Plain(tx) => self.deliver(tx, delivery, 1).await,
                    Begun::Ours(tx) => self.deliver(tx, delivery, 1).await,
                };
                if delivered == Delivered::Cancelled && db::CLOSES_WHAT_WAS_CANCELLED {
                    return Ok((Delivered::Cancelled, End::Undone));
                }
                if delivered != Delivered::Ok && !outer.careless {
                    return Err(Fail::Refused);
                }
            } else {
                let acted = self.acts(begun.conn(), std::slice::from_ref(act), place);
                acted.await?;
            }
        }
        let end = match outer.end {
            OuterEnd::Drop => End::Undone,
            OuterEnd::Rollback => {
                begun.rollback().await;
                End::Undone
            }
            OuterEnd::PlainCommit if outer.is_plain => {
                self.model().done();
                begun.plain_commit().await.ok();
                End::Unknown
            }
            OuterEnd::Commit | OuterEnd::PlainCommit => {
                self.model().done();
                begun.commit().await?;
                End::Kept
            }
        };
        Ok((Delivered::Ok, end))
    }

    /// One delivery, which may be dropped and whose body may panic.
    pub(super) async fn deliver<'c>(
        &self,
        source: impl idem::Source<'c, Database = Db>,
        delivery: &Delivery,
        outer: usize,
    ) -> Delivered {
        let scope = self.model().open();
        let offered = caught(self.offer(source, delivery, outer));
        let ended = within(delivery.cancel, offered).await;
        let mut model = self.model();
        let (delivered, end) = match ended {
            None => (Delivered::Cancelled, End::Dropped),
            Some(Some(Ok(()))) => {
                for message in messages(delivery) {
                    model.acknowledged(message);
                }
                (Delivered::Ok, End::Kept)
            }
            Some(Some(Err(Fail::Delivery(Error::CommitUnknown(_))))) => (Delivered::Failed, End::Unknown),
            Some(None | Some(Err(_))) => (Delivered::Failed, End::Undone),
        };
        model.end(scope, end);
        delivered
    }

    async fn offer<'c>(
        &self,
        source: impl idem::Source<'c, Database = Db>,
        delivery: &Delivery,
        outer: usize,
    ) -> Result<(), Fail> {
        let message = delivery.message;
        let body = &delivery.body;
        let key = self.key(message);
        let call = Call {
            run: self,
            message,
            body,
            outer,
        };
        match delivery.form {
            Form::Claim => {
                let Claimed::Fresh(mut claim) = idem::claim(source, CONSUMER, &key).await? else {
                    return Ok(());
                };
                match call.body(&mut claim).await {
                    Ok(_) => claim.commit().await?,
                    Err(error) => {
                        claim.rollback().await;
                        return Err(error);
                    }
                }
            }
            Form::Once => {
                let body = async |tx: &mut Conn| call.body(tx).await;
                let _ = idem::once(source, CONSUMER, &key, body).await?;
            }
            Form::Handler => {
                let _ = handler(source, &key, call).await?;
            }
            Form::Replay => {
                if let Outcome::Replayed(attempt) = replaying(source, &key, call).await? {
                    self.model().replayed(attempt, message);
                }
            }
            Form::Each => {
                let mut batch = idem::Batch::of(CONSUMER);
                for message in messages(delivery) {
                    batch.push(self.key(message));
                }
                let claimed = batch.claim(source).await?;
                let Some(mut claim) = claimed.claim else {
                    return Ok(());
                };
                let messages: Vec<u8> = messages(delivery).collect();
                let fresh: Vec<u8> = claimed.fresh.iter().map(|index| messages[*index]).collect();
                match call.body_of_batch(&mut claim, &fresh).await {
                    Ok(()) => claim.commit().await?,
                    Err(error) => {
                        claim.rollback().await;
                        return Err(error);
                    }
                }
            }
        }
        Ok(())
    }
}

/// Whether a caller closes the connection on which its own transaction was dropped, because sqlx does not leave it
/// clean. The same applies to a dropped COPY.
fn closes_plain(outer: &Outer) -> bool {
    db::CLOSES_WHAT_WAS_CANCELLED
        || db::BEGIN_LEAKS_ON_0_9_0 && crate::is_on_sqlx("0.9.0")
        || format!("{outer:?}").contains("Copy")
}

/// The caller's transaction.
#[allow(clippy::large_enum_variant, reason = "there is only one at a time")]
enum Begun<'t> {
    Plain(Transaction<'t, Db>),
    Ours(idem::delivery::Outer<'t, Db>),
}

async fn plain(conn: &mut Conn) -> Result<Begun<'_>, Fail> {
    Ok(Begun::Plain(conn.begin().await?))
}

async fn ours<'t>(source: impl idem::Source<'t, Database = Db>) -> Result<Begun<'t>, Fail> {
    Ok(Begun::Ours(idem::begin(source).await?))
}

impl Begun<'_> {
    fn conn(&mut self) -> &mut Conn {
        match self {
            Begun::Plain(tx) => tx,
            Begun::Ours(tx) => tx,
        }
    }

    async fn commit(self) -> Result<(), Error> {
        match self {
            Begun::Plain(tx) => idem::commit(tx).await,
            Begun::Ours(tx) => tx.commit().await,
        }
    }

    async fn plain_commit(self) -> Result<(), Fail> {
        match self {
            Begun::Plain(tx) => Ok(tx.commit().await?),
            Begun::Ours(tx) => Ok(tx.commit().await?),
        }
    }

    async fn rollback(self) {
        match self {
            Begun::Plain(tx) => {
                tx.rollback().await.ok();
            }
            Begun::Ours(tx) => tx.rollback().await,
        }
    }
}

/// Whether a body in it is dropped halfway, as by a panic.
fn drops(outer: &Outer) -> bool {
    let text = format!("{outer:?}");
    // sqlx 0.9.0 still counts a transaction that SQLite has ended.
    let is_ended = db::ENDS_TRANSACTIONS && crate::is_on_sqlx("0.9.0");
    text.contains("Panics") || text.contains("Some(Cancel") || is_ended
}

fn step_drops(step: &Step) -> bool {
    matches!(step, Step::Outer(outer) if outer.is_plain && drops(outer))
}

/// The messages of a delivery. A batch has three.
fn messages(delivery: &Delivery) -> impl Iterator<Item = u8> + use<> {
    let more = if delivery.form == Form::Each { 3 } else { 1 };
    let first = delivery.message;
    (first..first + more).map(|message| message % MESSAGES)
}

/// What a handler is called with.
#[derive(Clone, Copy)]
struct Call<'a> {
    run: &'a Run<'a>,
    message: u8,
    body: &'a Body,
    outer: usize,
}

impl Call<'_> {
    fn place(self, attempt: usize) -> Place {
        Place {
            attempt,
            outer: self.outer,
            depth: self.outer + 1,
            is_in_savepoint: false,
            careless: self.body.careless,
        }
    }

    /// Writes, does what the program says, and ends. Returns the number of the attempt.
    async fn body(self, conn: &mut Conn) -> Result<usize, Fail> {
        let attempt = self.run.model().attempt(Some(self.message));
        self.run.write(conn, attempt).await?;
        self.run.acts(conn, &self.body.acts, self.place(attempt)).await?;
        self.end()?;
        Ok(attempt)
    }

    /// Writes each fresh message before and after what the program says.
    async fn body_of_batch(self, conn: &mut Conn, fresh: &[u8]) -> Result<(), Fail> {
        let mut attempts = Vec::new();
        for message in fresh {
            let attempt = self.run.model().attempt(Some(*message));
            attempts.push(attempt);
            self.run.write(conn, attempt).await?;
        }
        let place = self.place(attempts[0]);
        self.run.acts(conn, &self.body.acts, place).await?;
        for attempt in attempts {
            let written = self.run.write(conn, attempt).await;
            if !place.careless {
                written?;
            }
        }
        self.end()
    }

    fn end(self) -> Result<(), Fail> {
        match self.body.end {
            BodyEnd::Succeeds => {
                self.run.model().done();
                Ok(())
            }
            BodyEnd::Fails => Err(Fail::Refused),
            // Like `panic!`, without its message.
            BodyEnd::Panics => std::panic::resume_unwind(Box::new("the body panics")),
        }
    }
}

#[idempotent(key = "key", consumer = "programs", allow_shared_consumer)]
async fn handler(#[tx] tx: &mut Conn, key: &str, call: Call<'_>) -> Result<usize, Fail> {
    call.body(tx).await
}

#[idempotent(key = "key", consumer = "programs", allow_shared_consumer, replay)]
async fn replaying(#[tx] tx: &mut Conn, key: &str, call: Call<'_>) -> Result<usize, Fail> {
    call.body(tx).await
}
