//! The handler that the tests share with the processes that they start.

use idem::error::Marked;
use idem::idempotent;
use sqlx::{AssertSqlSafe, Executor as _};

use super::Db;

pub(super) type Conn = <Db as sqlx::Database>::Connection;

/// Writes its effect, and then does as it is told.
#[idempotent(key = "id", consumer = "billing", allow_shared_consumer, attempts = 3)]
pub(super) async fn bill(#[tx] tx: &mut Conn, id: &str, then: &str) -> anyhow::Result<()> {
    act(tx, id, then).await
}

pub(super) async fn act(tx: &mut Conn, id: &str, then: &str) -> anyhow::Result<()> {
    tx.execute(AssertSqlSafe(format!("INSERT INTO effects VALUES ('{id}')")))
        .await?;
    match then {
        "succeed" => Ok(()),
        "fail" => Err(Marked::transient(format!("no answer for {id}")).into()),
        "refuse" => anyhow::bail!("no account for {id}"),
        "outage" => Err(Marked::outage("the provider is down").into()),
        "panic" => panic!("at {id}"),
        "abort" => std::process::abort(),
        "hang" => {
            println!("hangs {id}");
            std::future::pending().await
        }
        "kill" => {
            // MySQL only answers this with "interrupted". The next statement finds that the connection is lost.
            tx.execute("KILL CONNECTION_ID()").await.unwrap_err();
            Ok(tx.execute("SELECT 1").await.map(drop)?)
        }
        sql => Ok(tx.execute(AssertSqlSafe(sql)).await.map(drop)?),
    }
}
