//! The handlers with `attempts`, which get the poison.

use std::sync::LazyLock;
use std::time::Duration;

use idem::failures::Rule;
use idem::{Policy, Received};

use super::{Delivered, Fault};
use crate::event::tell;
use crate::harm::{Conduct, Point, reach};
use crate::message::{Kind, Message, Poison};
use crate::store::Store;

/// Without the breaker: to a restarted worker, three failing messages in an otherwise empty queue are an outage.
static POLICY: LazyLock<Policy> = LazyLock::new(|| {
    Policy::new()
        .backoff(Duration::from_millis(20), Duration::from_millis(40))
        .without_breaker()
        .on(|fault: &Fault| matches!(fault, Fault::OnPurpose | Fault::Poison(Poison::Transient)).then_some(Rule::Retry))
});

macro_rules! handlers {
    ($module:ident, $connection:ident) => {
        mod $module {
            use idem::idempotent;
            use sqlx::$connection;

            use super::{Conduct, Delivered, Fault, Kind, Message, Point, Received, reach, swallow};
            use crate::handlers::$module::{Pool, end, enter};

            /// The schedule's harm also costs attempts, and may hit a message several times.
            #[idempotent(
                key = "message.key()",
                consumer = "patient",
                attempts = 20,
                coalesce = "message.lane()",
                isolation = "read committed",
                retain = "7d",
                redelivery = "1d"
            )]
            async fn patient(tx: &mut $connection, message: &Message, conduct: Conduct) -> Result<(), Fault> {
                reach(Point::AfterClaim);
                enter(tx, message).await?;
                reach(Point::InTheBody);
                swallow(message)?;
                end(tx, message, conduct).await
            }

            /// A single crash that is blamed on the wrong message makes a letter.
            #[idempotent(
                key = "message.key()",
                consumer = "strict",
                attempts = 1,
                retain = "7d",
                redelivery = "1d"
            )]
            async fn strict(tx: &mut $connection, message: &Message) -> Result<(), Fault> {
                enter(tx, message).await?;
                swallow(message)
            }

            pub(super) async fn deliver(
                pool: &Pool,
                received: &Received,
                message: &Message,
                conduct: Conduct,
            ) -> Delivered {
                match message.kind {
                    Kind::Strict => Box::pin(strict(received.on(pool), message)).await,
                    _ => Box::pin(patient(received.on(pool), message, conduct)).await,
                }
            }
        }
    };
}

handlers!(postgres, PgConnection);
handlers!(mysql, MySqlConnection);
handlers!(sqlite, SqliteConnection);

fn swallow(message: &Message) -> Result<(), Fault> {
    match message.poison {
        None => Ok(()),
        Some(Poison::Fatal) => {
            tell(format_args!("abort"));
            std::process::abort()
        }
        Some(poison) => Err(Fault::Poison(poison)),
    }
}

impl Message {
    /// `strict` acts as if the broker had no flag. That saves a crash, after which NATS waits for seconds.
    pub(crate) fn received(&self, is_redelivered: bool) -> Received {
        let is_flagged = is_redelivered || self.kind == Kind::Strict;
        Received::new(self.payload()).redelivered(is_flagged).policy(&POLICY)
    }
}

impl Store {
    pub(crate) async fn attempt(&self, received: &Received, message: &Message, conduct: Conduct) -> Delivered {
        match self {
            Self::Postgres(pool) => postgres::deliver(pool, received, message, conduct).await,
            Self::MySql(pool) => mysql::deliver(pool, received, message, conduct).await,
            Self::Sqlite(pool) => sqlite::deliver(pool, received, message, conduct).await,
        }
    }
}
