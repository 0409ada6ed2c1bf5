//! Delivers a task's messages in one of the ways.

mod postgres;

use std::time::Duration;

use anyhow::{Result, bail};
use idem::delivery::Workers;
use idem::{Event, Memory, Tx, Worker, idempotent};
use sqlx::Connection as _;

use crate::database::Pool;
use crate::statements::{CLAIM, EFFECT, MYSQL_CLAIM, MYSQL_EFFECT};
use crate::task::Task;
use crate::way::Way;

/// A pool, and the workers that all tasks of a turn share.
#[derive(Clone)]
pub(crate) enum Sources {
    Postgres(Workers<sqlx::Postgres>),
    MySql(Workers<sqlx::MySql>),
    Sqlite(Workers<sqlx::Sqlite>),
}

impl Sources {
    pub(crate) fn new(pool: &Pool, tasks: u32) -> Self {
        match pool {
            Pool::Postgres(pool) => Self::Postgres(Workers::new(pool, tasks)),
            Pool::MySql(pool) => Self::MySql(Workers::new(pool, tasks)),
            Pool::Sqlite(pool) => Self::Sqlite(Workers::new(pool, tasks)),
        }
    }
}

/// Delivers messages for as long as the task has any.
pub(crate) async fn run(way: Way, sources: Sources, mut task: Task) -> Result<Task> {
    match &sources {
        Sources::Postgres(workers) if postgres::run(way, workers.pool(), &mut task).await? => {}
        Sources::Postgres(workers) => on_postgres(way, workers, &mut task).await?,
        Sources::MySql(workers) => on_mysql(way, workers, &mut task).await?,
        Sources::Sqlite(workers) => on_sqlite(way, workers, &mut task).await?,
    }
    Ok(task)
}

/// The ways that every database has.
macro_rules! ways {
    ($name:ident, $database:ty, $connection:ty, $begin:literal, $claim:expr, $effect:expr, $event:expr) => {
        async fn $name(way: Way, workers: &Workers<$database>, task: &mut Task) -> Result<()> {
            #[idempotent(key = id, consumer = "bench", allow_shared_consumer)]
            async fn handler(#[tx] tx: &mut $connection, id: &str, account: i32) -> sqlx::Result<()> {
                sqlx::query($effect).bind(account).execute(tx).await.map(drop)
            }

            #[idempotent(key = id, consumer = "bench", allow_shared_consumer)]
            async fn publishing(tx: &mut Tx<'_, $database>, id: &str, account: i32) -> sqlx::Result<()> {
                sqlx::query($effect).bind(account).execute(&mut **tx).await?;
                tx.publish(Event::new("credited", &(account, id)).key(account))?;
                Ok(())
            }

            #[idempotent(key = id, consumer = "bench", allow_shared_consumer)]
            async fn inserting(#[tx] tx: &mut $connection, id: &str, account: i32) -> sqlx::Result<()> {
                sqlx::query($effect).bind(account).execute(&mut *tx).await?;
                let event = sqlx::query($event).bind(account.to_string()).bind(id.as_bytes());
                let headers =
                    format!(r#"{{"causation-id":"{id}","content-type":"application/json","correlation-id":"{id}"}}"#);
                event
                    .bind(i64::from(account))
                    .bind(headers)
                    .execute(tx)
                    .await
                    .map(drop)
            }

            async fn by_hand(conn: &mut $connection, id: &str, account: i32) -> sqlx::Result<()> {
                let mut tx = conn.begin_with($begin).await?;
                if sqlx::query($claim)
                    .bind(id)
                    .execute(&mut *tx)
                    .await?
                    .rows_affected()
                    == 0
                {
                    return tx.rollback().await;
                }
                sqlx::query($effect).bind(account).execute(&mut *tx).await?;
                tx.commit().await
            }

            let pool = workers.pool();
            let mut worker = Worker::new(pool);
            let memory = Memory::new(pool, 10_000, Duration::from_secs(30));
            let mut held = match way {
                Way::Held | Way::ByHandHeld => Some(pool.acquire().await?),
                _ => None,
            };
            while let Some((id, account)) = task.next().await {
                match (way, &mut held) {
                    (Way::ByHand, _) => by_hand(&mut *pool.acquire().await?, id, account).await?,
                    (Way::ByHandHeld, Some(held)) => by_hand(held, id, account).await?,
                    (Way::Held, Some(held)) => _ = handler(held, id, account).await?,
                    (Way::Pool, _) => _ = handler(pool, id, account).await?,
                    (Way::Publishing, _) => _ = publishing(pool, id, account).await?,
                    (Way::PublishingByHand, _) => _ = inserting(pool, id, account).await?,
                    (Way::Worker, _) => _ = handler(&mut worker, id, account).await?,
                    (Way::Workers, _) => _ = handler(workers.clone(), id, account).await?,
                    (Way::WorkersInTasks, _) => {
                        let workers = workers.clone();
                        let id = id.to_owned();
                        _ = tokio::spawn(async move { handler(workers, &id, account).await }).await??;
                    }
                    (Way::Memory, _) => _ = handler(&memory, id, account).await?,
                    (Way::ClaimOnly, _) => _ = sqlx::query($claim).bind(id).execute(pool).await?,
                    _ => bail!("`{}` is measured on PostgreSQL only", way.name()),
                }
            }
            Ok(())
        }
    };
}

/// Inserts an event with these four parameters. The id and the time are constants, which favours this way.
macro_rules! event {
    ($parameters:literal) => {
        concat!(
            "INSERT INTO outbox (id, published_at, aggregatetype, type, aggregateid, payload, key_hash, headers) \
             VALUES ('00000000-0000-0000-0000-000000000000', 0, 'credited', 'credited', ",
            $parameters,
            ")"
        )
    };
}

const EVENT: &str = event!("$1, $2, $3, $4");
const MYSQL_EVENT: &str = event!("?, ?, ?, ?");

ways!(
    on_postgres,
    sqlx::Postgres,
    sqlx::PgConnection,
    "BEGIN",
    CLAIM,
    EFFECT,
    EVENT
);
ways!(
    on_sqlite,
    sqlx::Sqlite,
    sqlx::SqliteConnection,
    "BEGIN IMMEDIATE",
    CLAIM,
    EFFECT,
    EVENT
);
ways!(
    on_mysql,
    sqlx::MySql,
    sqlx::MySqlConnection,
    "BEGIN",
    MYSQL_CLAIM,
    MYSQL_EFFECT,
    MYSQL_EVENT
);
