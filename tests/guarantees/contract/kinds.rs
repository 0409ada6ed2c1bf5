//! Deliveries of every kind, from every source, to a body that ends its transaction or changes its session.

use super::*;

/// One action of a body.
#[allow(dead_code, reason = "each suite uses some of it")]
#[derive(Debug, Clone, Copy)]
pub(crate) enum Act<'a> {
    /// Writes the message's effect.
    Writes,
    /// Runs a statement.
    Runs(&'a str),
    /// Runs a statement that fails, and ignores the error.
    Drops(&'a str),
}

async fn act(conn: &mut Conn, message: &str, acts: &[Act<'_>]) -> Result<(), sqlx::Error> {
    for act in acts {
        match act {
            Act::Writes => effect(conn, message).await?,
            Act::Runs(sql) => run(conn, *sql).await?,
            Act::Drops(sql) => {
                let failed = run(conn, *sql).await;
                assert!(failed.is_err(), "{sql}");
            }
        }
    }
    Ok(())
}

/// Like [`act`], but also ignores errors of its own writes.
async fn act_regardless(conn: &mut Conn, message: &str, acts: &[Act<'_>]) {
    for one in acts {
        act(conn, message, &[*one]).await.ok();
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Plain,
    /// Ignores every error.
    Careless,
    Replay,
    BusinessKey,
    Batch,
    /// In `idem::savepoint`.
    Part,
}

pub(crate) const KINDS: [Kind; 6] = [
    Kind::Plain,
    Kind::Careless,
    Kind::Replay,
    Kind::BusinessKey,
    Kind::Batch,
    Kind::Part,
];

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn plain(#[tx] tx: &mut Conn, message: &str, acts: &[Act<'_>]) -> Result<u64, Fail> {
    act(tx, message, acts).await?;
    Ok(7)
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn careless(#[tx] tx: &mut Conn, message: &str, acts: &[Act<'_>]) -> Result<u64, Fail> {
    act_regardless(tx, message, acts).await;
    Ok(7)
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer, replay)]
async fn replay(#[tx] tx: &mut Conn, message: &str, acts: &[Act<'_>]) -> Result<u64, Fail> {
    act(tx, message, acts).await?;
    Ok(7)
}

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    business_key = "(message, \"charge\")"
)]
async fn business_key(#[tx] tx: &mut Conn, message: &str, acts: &[Act<'_>]) -> Result<u64, Fail> {
    act(tx, message, acts).await?;
    Ok(7)
}

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    each = "message in messages"
)]
async fn batch(#[tx] tx: &mut Conn, messages: Vec<String>, acts: &[Act<'_>]) -> Result<u64, Fail> {
    for message in messages {
        act(tx, &message, acts).await?;
    }
    Ok(7)
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn part(#[tx] tx: &mut Conn, message: &str, acts: &[Act<'_>]) -> Result<u64, Fail> {
    let part = async |conn: &mut Conn| {
        act(conn, message, acts).await?;
        Ok::<_, Fail>(7)
    };
    idem::savepoint(tx, part).await
}

impl Kind {
    pub(crate) async fn deliver<'c>(
        self,
        source: impl idem::Source<'c, Database = Db>,
        message: &str,
        acts: &[Act<'_>],
    ) -> Result<Outcome<u64>, Fail> {
        match self {
            Kind::Plain => plain(source, message, acts).await,
            Kind::Careless => careless(source, message, acts).await,
            Kind::Replay => replay(source, message, acts).await,
            Kind::BusinessKey => business_key(source, message, acts).await,
            Kind::Part => part(source, message, acts).await,
            Kind::Batch => {
                let outcome = batch(source, vec![message.to_owned()], acts).await?;
                Ok(match outcome.value {
                    Some(value) => Outcome::Processed(value),
                    None => Outcome::Duplicate,
                })
            }
        }
    }

    /// The outcome for a message that was already processed.
    #[allow(dead_code, reason = "each suite uses some of it")]
    pub(crate) fn again(self) -> Outcome<u64> {
        match self {
            Kind::Replay => Outcome::Replayed(7),
            _ => Outcome::Duplicate,
        }
    }
}

/// Where the delivery's transaction comes from.
#[allow(dead_code, reason = "each suite uses some of it")]
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum From {
    Pool,
    Held,
    /// A connection that the library does not recognise as a pool's.
    Plain,
    Joined,
}

#[allow(dead_code, reason = "each suite uses some of it")]
pub(crate) const SOURCES: [From; 4] = [From::Pool, From::Held, From::Plain, From::Joined];

impl From {
    /// The result of the delivery, and that of the caller's commit if it joined the caller's transaction.
    pub(crate) async fn deliver(
        self,
        test: &Test,
        kind: Kind,
        message: &str,
        acts: &[Act<'_>],
    ) -> (Result<Outcome<u64>, Fail>, Option<Result<(), Error>>) {
        match self {
            From::Pool => (kind.deliver(&test.pool, message, acts).await, None),
            From::Held => {
                let mut held = test.pool.acquire().await.unwrap();
                (kind.deliver(&mut held, message, acts).await, None)
            }
            From::Plain => {
                let mut held = test.pool.acquire().await.unwrap();
                (kind.deliver(&mut *held, message, acts).await, None)
            }
            From::Joined => {
                let mut outer = test.pool.begin().await.unwrap();
                effect(&mut outer, &format!("outer {message}")).await.unwrap();
                let result = kind.deliver(&mut outer, message, acts).await;
                (result, Some(idem::commit(outer).await))
            }
        }
    }

    #[allow(dead_code, reason = "each suite uses some of it")]
    /// Delivers to a body that loses its transaction. The delivery must fail and leave nothing behind, and the
    /// redelivery must have the effect once.
    pub(crate) async fn assert_nothing_stays(self, test: &Test, kind: Kind, message: &str, acts: &[Act<'_>]) {
        // Each further delivery is another chance to leave something behind unnoticed.
        for _ in 0..3 {
            let (result, committed) = self.deliver(test, kind, message, acts).await;
            let error = result.expect_err(message);
            assert!(error.is_transient(), "{message}: {error:?}");
            assert_eq!(test.effects_of(message).await, 0, "{message}: {error:?}");
            let outer = test.effects_of(&format!("outer {message}")).await;
            let is_committed = committed.is_some_and(|committed| committed.is_ok());
            assert_eq!(outer, i64::from(is_committed), "{message}: the caller's");
            assert!(!is_committed, "{message}: the server has ended it");
            test.assert_pool_is_clean(message).await;
        }
        let (again, _) = self.deliver(test, kind, message, &[Act::Writes]).await;
        assert_eq!(again.unwrap(), Outcome::Processed(7), "{message}");
        assert_eq!(test.effects_of(message).await, 1, "{message}");
    }
}
