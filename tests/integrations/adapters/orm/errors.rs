//! An error inside `DbErr` is judged like the same error from sqlx, however it is wrapped.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::join_all;
use idem::failures::{Filter, Reason, Rule};
use idem::{DeadLetters, Policy, Received, idempotent};
use idem_sea_orm::Orm;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, TransactionError, TransactionTrait};
use tokio::sync::Barrier;

use super::Connection;
use super::world::{World, add};

#[derive(Debug, thiserror::Error)]
enum Mine {
    #[error("database: {0}")]
    Sourced(#[source] DbErr),
    #[error(transparent)]
    Transparent(DbErr),
}

fn wrappings(error: &DbErr) -> [anyhow::Error; 7] {
    let error = || error.clone();
    [
        error().into(),
        anyhow::Error::from(error()).context("billing"),
        Mine::Sourced(error()).into(),
        Mine::Transparent(error()).into(),
        Box::new(error()).into(),
        TransactionError::Transaction(error()).into(),
        TransactionError::<DbErr>::Connection(error()).into(),
    ]
}

fn reason(policy: &Policy, payload: &str, error: anyhow::Error) -> Reason {
    Received::new(payload)
        .policy(policy)
        .verdict(&Err::<(), _>(error))
        .reason()
}

#[track_caller]
fn assert_judged(error: &DbErr, expected: Reason) {
    for wrapped in wrappings(error) {
        let text = format!("{wrapped:?}");
        assert_eq!(idem::is_transient(&*wrapped), expected != Reason::Permanent, "{text}");
        assert_eq!(reason(&Policy::new(), "m1", wrapped), expected, "{text}");
    }
}

/// Statements that fail with a transient error.
fn transient(db: &impl ConnectionTrait) -> &'static str {
    match db.get_database_backend() {
        DbBackend::Sqlite => "PRAGMA max_page_count = 1; INSERT INTO invoices VALUES (9, zeroblob(1000000), 1)",
        _ => "SELECT 1 FROM not_yet_migrated",
    }
}

#[tokio::test]
async fn p4_a_db_err_is_classified_by_the_sqlx_error_inside_it() {
    let world = World::new(1).await;
    let fail = async |sql| {
        let result = world.deliver(async |db| db.execute_unprepared(sql).await.map(drop));
        result.await.unwrap_err()
    };
    let null = fail("INSERT INTO invoices (name, cents) VALUES (NULL, 1)").await;
    assert_judged(&null, Reason::Permanent);
    assert_judged(&DbErr::RecordNotUpdated, Reason::Permanent);
    assert_judged(&idem::Error::Mismatch.into(), Reason::Permanent);
    assert_judged(
        &idem::Error::InFlight(sqlx::Error::RowNotFound).into(),
        Reason::InFlight,
    );
    let transient = fail(transient(&world.db)).await;
    assert_judged(&transient, Reason::Failed);

    let rule = Policy::new().on::<sqlx::Error>(|_| Some(Rule::Retry));
    assert_eq!(reason(&rule, "m1", null.into()), Reason::Failed);
    let breaker = Policy::new();
    let reasons = ["m1", "m2", "m3"].map(|id| reason(&breaker, id, transient.clone().into()));
    assert_eq!(reasons, [Reason::Failed, Reason::Failed, Reason::Outage]);
}

#[tokio::test]
async fn p15_an_exhausted_or_closed_sea_orm_pool_counts_as_an_outage() {
    let world = World::new(1).await;
    let options = world.fixture.options(1).acquire_timeout(Duration::from_millis(50));
    let pool = options.connect_lazy(&world.fixture.url).unwrap();
    // On a busy machine, connecting may take longer than the pool waits.
    let _held = loop {
        match pool.acquire().await {
            Err(sqlx::Error::PoolTimedOut) => {}
            other => break other.unwrap(),
        }
    };
    let db = DatabaseConnection::from(pool);
    assert_judged(&add(&db, "none").await.unwrap_err(), Reason::Outage);
    world.pool().close().await;
    assert_judged(&add(&world.db, "none").await.unwrap_err(), Reason::Outage);
    assert_judged(&world.deliver(async |_| Ok(())).await.unwrap_err(), Reason::Outage);
}

#[idempotent(key = "id", consumer = "counted", attempts = 5, coalesce)]
async fn counted(#[tx] tx: &mut Connection, id: &str, sql: &'static str) -> anyhow::Result<()> {
    let db = Orm::new(tx);
    let run = db.transaction(|inner| Box::pin(async move { inner.execute_unprepared(sql).await.context("billing") }));
    run.await.map(drop)
}

#[tokio::test]
async fn p15_only_a_permanent_error_dead_letters_a_message_on_the_first_attempt() {
    let world = World::new(1).await;
    let letters = DeadLetters::new(world.pool());
    letters.migrate().await.unwrap();
    let null = "INSERT INTO invoices (name, cents) VALUES (NULL, 1)";
    for (id, sql, expected) in [
        ("m1", null, Reason::GivenUp),
        ("m2", transient(&world.db), Reason::Failed),
    ] {
        let received = Received::new(id).policy(&Policy::new());
        let result = counted(received.on(world.pool()), id, sql).await;
        assert_eq!(received.verdict(&result).reason(), expected, "{result:?}");
    }
    assert_eq!(letters.count(&Filter::all()).await.unwrap(), 1);
}

#[idempotent(key = "id", consumer = "transfer", retries = 10)]
async fn transfer(#[tx] tx: &mut Connection, id: i32, both: &Barrier, runs: &AtomicU32) -> Result<(), DbErr> {
    let db = Orm::new(tx);
    let update = |id: i32| format!("UPDATE invoices SET cents = cents + 1 WHERE id = {id}");
    db.execute_unprepared(&update(id)).await?;
    if runs.fetch_add(1, Ordering::SeqCst) < 2 {
        both.wait().await;
    }
    let second = update(3 - id);
    let run = db.transaction(|inner| Box::pin(async move { inner.execute_unprepared(&second).await }));
    run.await.map(drop)
}

/// SQLite has one writer at a time, so there the two transfers wait for each other instead of deadlocking.
#[tokio::test]
async fn a_deadlock_inside_a_savepoint_is_retried() {
    let world = World::new(2).await;
    add(&world.db, "one").await.unwrap();
    add(&world.db, "two").await.unwrap();
    let deadlocks = world.db.get_database_backend() != DbBackend::Sqlite;
    let both = Barrier::new(1 + usize::from(deadlocks));
    let runs = AtomicU32::new(0);
    let deliver = |id| transfer(world.pool(), id, &both, &runs);
    let (one, two) = tokio::join!(deliver(1), deliver(2));
    assert!(one.unwrap().is_processed() && two.unwrap().is_processed());
    assert_eq!(runs.into_inner() > 2, deadlocks);
    let cents = sqlx::query_scalar::<_, i64>("SELECT cents FROM invoices");
    assert_eq!(cents.fetch_all(world.pool()).await.unwrap(), [3, 3]);
}

#[idempotent(key = "id", consumer = "careless")]
async fn careless(#[tx] tx: &mut Connection, id: i32, both: &Barrier) -> Result<(), DbErr> {
    let db = Orm::new(tx);
    let update = |id: i32| format!("UPDATE invoices SET cents = cents + 1 WHERE id = {id}");
    add(&db, &format!("before {id}")).await?;
    db.execute_unprepared(&update(id)).await?;
    both.wait().await;
    db.begin().await?.execute_unprepared(&update(3 - id)).await.ok();
    add(&db, &format!("after {id}")).await.ok();
    Ok(())
}

/// PostgreSQL loses only the savepoint to a deadlock, and MySQL the whole transaction.
#[tokio::test]
async fn p4_an_ignored_deadlock_error_never_commits_part_of_a_handlers_writes() {
    let world = World::new(2).await;
    add(&world.db, "one").await.unwrap();
    add(&world.db, "two").await.unwrap();
    let backend = world.db.get_database_backend();
    let both = Barrier::new(1 + usize::from(backend != DbBackend::Sqlite));
    let results = join_all([1, 2].map(|id| careless(world.pool(), id, &both))).await;
    let names = world.names().await;
    for (id, result) in (1..).zip(&results) {
        let writes = names.iter().filter(|name| name.ends_with(&format!(" {id}")));
        assert_eq!(writes.count(), if result.is_ok() { 2 } else { 0 }, "{names:?}");
    }
    let errors: Vec<&DbErr> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    assert_eq!(errors.len(), usize::from(backend == DbBackend::MySql), "{errors:?}");
    assert!(errors.iter().all(|error| idem::is_transient(*error)), "{errors:?}");
}

/// An application's error, as it comes out of code that is generic over `TransactionTrait`.
async fn in_transaction<E>(db: &impl TransactionTrait, sql: String, wrap: fn(DbErr) -> E) -> anyhow::Result<()>
where
    E: std::fmt::Display + std::fmt::Debug + Send + Sync + 'static,
{
    let run =
        db.transaction::<_, _, E>(|inner| Box::pin(async move { inner.execute_unprepared(&sql).await.map_err(wrap) }));
    Ok(run.await.map(drop)?)
}

#[idempotent(key = "id", consumer = "generic", retries = 10)]
async fn generic_transfer(#[tx] tx: &mut Connection, id: i32, both: &Barrier, runs: &AtomicU32) -> anyhow::Result<()> {
    let db = Orm::new(tx);
    let update = |id: i32| format!("UPDATE invoices SET cents = cents + 1 WHERE id = {id}");
    db.execute_unprepared(&update(id)).await?;
    if runs.fetch_add(1, Ordering::SeqCst) < 2 {
        both.wait().await;
    }
    let result = in_transaction(&db, update(3 - id), Mine::Sourced).await;
    result.inspect_err(|error| assert!(idem::is_transient(&**error), "{error:?}"))
}

#[tokio::test]
async fn p18_a_deadlock_wrapped_in_a_transaction_error_is_retried() {
    let world = World::new(2).await;
    add(&world.db, "one").await.unwrap();
    add(&world.db, "two").await.unwrap();
    let deadlocks = world.db.get_database_backend() != DbBackend::Sqlite;
    let both = Barrier::new(1 + usize::from(deadlocks));
    let runs = AtomicU32::new(0);
    for outcome in join_all([1, 2].map(|id| generic_transfer(world.pool(), id, &both, &runs))).await {
        assert!(outcome.unwrap().is_processed());
    }
    assert_eq!(runs.into_inner() > 2, deadlocks);
}

#[derive(Debug, thiserror::Error)]
#[error("internal error")]
struct Sourceless(DbErr);

#[idempotent(key = "id", consumer = "hiding", attempts = 5)]
async fn hiding(#[tx] tx: &mut Connection, id: &str, wrapping: u8, sql: String) -> anyhow::Result<()> {
    let db = Orm::new(tx);
    match wrapping {
        0 => in_transaction(&db, sql, Mine::Transparent).await,
        1 => in_transaction(&db, sql, Sourceless).await,
        2 => in_transaction(&db, sql, |error| anyhow::Error::from(error).context("billing")).await,
        3 => in_transaction(&db, sql, |error| DbErr::Custom(error.to_string())).await,
        _ => in_transaction(&db, sql, |error| Sourceless(DbErr::Custom(error.to_string()))).await,
    }
}

#[tokio::test]
async fn p18_a_transaction_error_is_a_dead_letter_only_if_its_cause_is_permanent() {
    let world = World::new(1).await;
    DeadLetters::new(world.pool()).migrate().await.unwrap();
    let null = "INSERT INTO invoices (name, cents) VALUES (NULL, 1)";
    for (sql, expected) in [(null, Reason::GivenUp), (transient(&world.db), Reason::Failed)] {
        for wrapping in 0..5 {
            let id = format!("{expected:?} {wrapping}");
            let received = Received::new(id.as_str()).policy(&Policy::new());
            let result = hiding(received.on(world.pool()), &id, wrapping, sql.to_owned()).await;
            assert_eq!(received.verdict(&result).reason(), expected, "{id}: {result:?}");
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the account does not exist yet")]
struct NotYet;

impl idem::error::Transience for NotYet {
    fn is_transient(&self) -> Option<bool> {
        Some(true)
    }
}

idem::transience!(NotYet);

#[test]
fn p18_an_error_wrapped_in_a_transaction_error_keeps_its_classification() {
    let judged = |error| reason(&Policy::new(), "m1", error);
    let outage = || idem::error::Marked::outage("the bank is down");
    assert_eq!(judged(TransactionError::Transaction(NotYet).into()), Reason::Failed);
    assert_eq!(judged(TransactionError::Transaction(outage()).into()), Reason::Outage);
    let boxed: Box<dyn std::error::Error + Send + Sync> = outage().into();
    assert_eq!(judged(TransactionError::Transaction(boxed).into()), Reason::Outage);
    let exhausted = DbErr::ConnectionAcquire(sea_orm::ConnAcquireErr::Timeout);
    assert!(idem::is_transient(&TransactionError::<Mine>::Connection(exhausted)));
    assert_eq!(
        judged(TransactionError::Transaction("no payee").into()),
        Reason::Permanent
    );
}

#[idempotent(key = "id", consumer = "bypassing", allow_pool)]
async fn bypassing(#[tx] _: &mut Connection, id: &str, world: &World) -> Result<(), DbErr> {
    world.db.execute_unprepared("SELECT 1").await.map(drop)
}

#[tokio::test]
async fn p17_allow_pool_permits_a_database_connection_in_the_state() {
    let world = World::new(2).await;
    assert!(bypassing(world.pool(), "m1", &world).await.unwrap().is_processed());
}
