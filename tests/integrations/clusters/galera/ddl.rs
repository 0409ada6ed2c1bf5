//! DDL on one node while all take deliveries: it aborts their transactions at any point.

use std::time::{Duration, Instant};

use idem::{Event, Outbox, Tx, idempotent};
use sqlx::{AssertSqlSafe, MySql, MySqlConnection, MySqlPool};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::{same_everywhere, turn};
use crate::{Failed, race};

/// Enough before each write that most aborted transactions are aborted while a statement is being prepared.
const PREPARED: i64 = 20;

/// How long the nodes take deliveries.
const TIME: Duration = Duration::from_secs(12);

/// Prepares one statement after the other, and then writes and publishes.
#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn prepares(tx: &mut Tx<'_, MySql>, message: i64) -> Result<(), Failed> {
    tx.publish(Event::new("written", &()).key(message))?;
    write(tx, message).await
}

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    each = "message in messages"
)]
async fn prepares_all(tx: &mut Tx<'_, MySql>, messages: Vec<i64>) -> Result<(), Failed> {
    for message in messages {
        tx.publish(Event::new("written", &()).key(message).caused_by(message))?;
        write(tx, message).await?;
    }
    Ok(())
}

async fn write(tx: &mut MySqlConnection, message: i64) -> Result<(), Failed> {
    for part in [message, -message] {
        for number in 0..PREPARED {
            sqlx::query("SELECT ? + 1")
                .bind(number)
                .persistent(false)
                .execute(&mut *tx)
                .await?;
        }
        sqlx::query("INSERT INTO effects (message) VALUES (?)")
            .bind(part)
            .execute(&mut *tx)
            .await?;
    }
    Ok(())
}

/// A third of the workers each: single deliveries, batches, and the consumer's own transaction.
async fn deliver(pool: &MySqlPool, worker: i64, message: i64) -> Result<(), Failed> {
    match worker % 3 {
        0 => {
            let _ = prepares(pool, message).await?;
        }
        1 => {
            let _ = prepares_all(pool, vec![message]).await?;
        }
        _ => {
            let mut outer = idem::begin(pool).await?;
            let _ = prepares(&mut outer, message).await?;
            outer.commit().await?;
        }
    }
    Ok(())
}

/// If a transaction is aborted while a statement is being prepared, the server answers OK, nobody is told of the
/// deadlock, and what follows would run outside any transaction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p2_ddl_under_load_applies_no_message_twice() {
    let cluster = turn().await;
    let pools = cluster.tables(4).await;
    Outbox::new(&pools[0]).migrate().await.unwrap();
    let until = Instant::now() + TIME;
    let operator = tokio::spawn(alters(pools[0].clone(), until));
    let mut workers = JoinSet::new();
    for (worker, pool) in (0..).zip(pools.iter().cycle()).take(12) {
        workers.spawn(delivers(pool.clone(), worker, until));
    }
    let mut messages = Vec::new();
    let mut errors = race::Errors::new();
    for (delivered, met) in workers.join_all().await {
        messages.extend(delivered);
        for error in met {
            *errors.entry(error).or_default() += 1;
        }
    }
    operator.await.unwrap();
    println!("{} messages, {errors:?}", messages.len());
    assert!(!errors.is_empty(), "no transaction was taken away");
    messages.sort_unstable();
    let events = "SELECT CAST(aggregateid AS SIGNED) AS message FROM outbox ORDER BY message";
    assert_eq!(same_everywhere(&pools, events).await, messages);
    messages.extend(messages.clone().into_iter().map(|message: i64| -message));
    messages.sort_unstable();
    let rows = same_everywhere(&pools, "SELECT message FROM effects ORDER BY message").await;
    let doubled: Vec<_> = rows.windows(2).filter(|two| two[0] == two[1]).collect();
    assert!(doubled.is_empty(), "applied twice: {doubled:?}");
    assert_eq!(rows, messages);
}

/// An operator's change, now and then.
async fn alters(pool: MySqlPool, until: Instant) {
    for number in 0.. {
        if Instant::now() > until {
            return;
        }
        let alter = format!("ALTER TABLE processed_messages COMMENT '{number}'");
        sqlx::raw_sql(AssertSqlSafe(alter)).execute(&pool).await.unwrap();
        sleep(Duration::from_millis(20)).await;
    }
}

/// Delivers one message after the other, each until it is acknowledged. Returns what was delivered, and the errors on
/// the way.
async fn delivers(pool: MySqlPool, worker: i64, until: Instant) -> (Vec<i64>, Vec<String>) {
    let mut messages = Vec::new();
    let mut errors = Vec::new();
    for number in 0.. {
        if Instant::now() > until {
            break;
        }
        let message = 1 + worker + 12 * number;
        loop {
            match deliver(&pool, worker, message).await {
                Ok(()) => break,
                Err(error) => {
                    assert!(idem::is_transient(&error), "{error:?}");
                    errors.push(race::kind(&error));
                }
            }
        }
        messages.push(message);
    }
    (messages, errors)
}
