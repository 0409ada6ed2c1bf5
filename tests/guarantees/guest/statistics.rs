//! Work that succeeds leaves no rollback, no error and no growing list of statements on the server.

use std::time::Duration;

use futures_util::future::try_join_all;
use idem::delivery::Workers;
use idem::effects::{EffectKey, Provider};
use idem::{Event, Tenant, Tx, Unprepared, Worker, idempotent};
use idem_consume::service::MessageId;
use idem_consume::{Inbox, Service};
use idem_tests::consuming::until;
use sqlx::{Pool, Transaction};

use super::{Conn, Db, Server};

const MESSAGES: u32 = 300;

const PROVIDER: Provider = Provider::keyed(Duration::from_hours(24));

async fn work(conn: &mut Conn) -> sqlx::Result<()> {
    sqlx::query("INSERT INTO work (n) VALUES (1)")
        .execute(conn)
        .await
        .map(drop)
}

fn charge(_: &EffectKey) -> std::future::Ready<std::io::Result<u32>> {
    std::future::ready(Ok(1))
}

#[idempotent(key = "id", consumer = "plain", allow_shared_consumer)]
async fn plain(#[tx] tx: &mut Conn, id: &str) -> sqlx::Result<()> {
    work(tx).await
}

#[idempotent(key = "id", consumer = "transaction", allow_shared_consumer, business_key = "id")]
async fn in_transaction(tx: &mut Transaction<'_, Db>, id: &str) -> sqlx::Result<()> {
    work(tx).await
}

#[idempotent(key = "id", consumer = "batch", allow_shared_consumer, each = "id in ids")]
async fn batched(#[tx] tx: &mut Conn, ids: Vec<String>) -> sqlx::Result<()> {
    for _ in ids {
        work(tx).await?;
    }
    Ok(())
}

#[idempotent(key = "id", consumer = "replay", allow_shared_consumer, replay)]
async fn replayed(#[tx] tx: &mut Conn, id: &str) -> sqlx::Result<u32> {
    work(tx).await.map(|()| 7)
}

#[idempotent(key = "id", consumer = "group", allow_shared_consumer, coalesce = "id.is_empty()")]
async fn coalesced(#[tx] tx: &mut Conn, id: &str) -> sqlx::Result<()> {
    work(tx).await
}

#[idempotent(key = "id", consumer = "events")]
async fn publishes(tx: &mut Tx<'_, Db>, id: &str) -> sqlx::Result<()> {
    tx.publish(Event::new("charged", &1))?;
    work(tx).await
}

#[idempotent(key = "id", consumer = "effects")]
async fn charges(
    tx: &mut Tx<'_, Db>,
    id: MessageId,
    #[effect(via = "PROVIDER", call = "charge(key)")] receipt: u32,
) -> anyhow::Result<()> {
    tx.publish(Event::new("charged", &receipt))?;
    Ok(work(tx).await?)
}

#[idempotent(key = "id", consumer = "receipts")]
async fn notes(_: &mut Tx<'_, Db>, id: MessageId) -> anyhow::Result<()> {
    Ok(())
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Pool,
    Unprepared,
    Transaction,
    Held,
    Worker,
    Workers,
    Joined,
    JoinedToSqlx,
    Replay,
    Events,
    Effects,
    Batches,
    Coalesce,
    Service,
}

const KINDS: [Kind; 14] = [
    Kind::Pool,
    Kind::Unprepared,
    Kind::Transaction,
    Kind::Held,
    Kind::Worker,
    Kind::Workers,
    Kind::Joined,
    Kind::JoinedToSqlx,
    Kind::Replay,
    Kind::Events,
    Kind::Effects,
    Kind::Batches,
    Kind::Coalesce,
    Kind::Service,
];

/// Delivers three new messages.
async fn deliver(kind: Kind, pool: &Pool<Db>, ids: &[String]) -> anyhow::Result<()> {
    let mut worker = Worker::new(pool);
    let workers = Workers::new(pool, 2);
    match kind {
        Kind::Batches => return Ok(batched(pool, ids.to_vec()).await.map(drop)?),
        Kind::Coalesce => return Ok(try_join_all(ids.iter().map(|id| coalesced(pool, id))).await.map(drop)?),
        _ => {}
    }
    for id in ids {
        let outcome = match kind {
            Kind::Unprepared => plain(Unprepared(pool), id).await?,
            Kind::Transaction => in_transaction(pool, id).await?,
            Kind::Held => plain(&mut pool.acquire().await?, id).await?,
            Kind::Worker => plain(&mut worker, id).await?,
            Kind::Workers => plain(workers.clone(), id).await?,
            Kind::Replay => replayed(pool, id).await?.map(drop),
            Kind::Events => publishes(pool, id).await?,
            Kind::Effects => charges(pool, MessageId(id.clone())).await?,
            Kind::Joined => {
                let mut tx = idem::begin(pool).await?;
                let outcome = plain(&mut tx, id).await?;
                tx.commit().await?;
                outcome
            }
            Kind::JoinedToSqlx => {
                let mut tx = pool.begin().await?;
                let outcome = plain(&mut tx, id).await?;
                idem::commit(tx).await?;
                outcome
            }
            _ => plain(pool, id).await?,
        };
        assert!(outcome.is_processed());
    }
    Ok(())
}

/// Runs a service until it has processed these jobs, and the events that they publish.
async fn serve(pool: &Pool<Db>, ids: &[String]) {
    let service = Service::new(pool, "guest").tenant(&Tenant::new(module_path!()).unwrap());
    let service = service.on("job", charges).on("charged", notes);
    let service = ["durability", "growth", "shared-consumer", "tenants"]
        .into_iter()
        .fold(service, Service::waive);
    let monitor = service.monitor();
    let send = async {
        until("the start", async || monitor.health().is_healthy()).await;
        let inbox = Inbox::new(pool, "guest");
        for id in ids {
            let mut tx = pool.begin().await.unwrap();
            inbox.send(&mut tx, id, Event::new("job", &())).await.unwrap();
            tx.commit().await.unwrap();
        }
        let waiting = "SELECT (SELECT count(*) FROM idem_inbox) + (SELECT count(*) FROM outbox)";
        until("the jobs", async || count(pool, waiting).await == 0).await;
    };
    Box::pin(service.run_until(send)).await.unwrap();
}

async fn count(pool: &Pool<Db>, query: &'static str) -> i64 {
    sqlx::query_scalar(query).fetch_one(pool).await.unwrap()
}

/// Whether the statement has a number as long as a nonce. The hash in a prepared statement's name is the same each time.
fn has_nonce(statement: &str) -> bool {
    let mut words = statement.split(|character: char| !character.is_ascii_alphanumeric());
    words.any(|word| word.len() >= 10 && word.parse::<u64>().is_ok())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p23_work_that_succeeds_leaves_no_rollback_no_error_and_no_nonce_on_the_server() {
    idem::effects::set_namespace("guest");
    let server = Server::start();
    server.statistics().await;
    let pool = Pool::<Db>::connect(&server.url).await.unwrap();
    sqlx::raw_sql("CREATE TABLE work (n integer)")
        .execute(&pool)
        .await
        .unwrap();
    serve(&pool, &[]).await;
    pool.close().await;

    let mut faults = Vec::new();
    let mut before = server.statistics().await;
    for (round, kind) in (1..).zip(KINDS) {
        let pool = Pool::<Db>::connect(&server.url).await.unwrap();
        let ids: Vec<String> = (0..MESSAGES).map(|number| format!("{kind:?}-{number}")).collect();
        if let Kind::Service = kind {
            serve(&pool, &ids).await;
        } else {
            for ids in ids.chunks(3) {
                Box::pin(deliver(kind, &pool, ids)).await.unwrap();
            }
        }
        assert_eq!(
            count(&pool, "SELECT count(*) FROM work").await,
            i64::from(round * MESSAGES)
        );
        pool.close().await;

        let after = server.statistics().await;
        let commits = after.commits - before.commits;
        let rollbacks = after.rollbacks - before.rollbacks;
        let statements = after.statements.len() - before.statements.len();
        println!("{kind:?}: {commits} commits, {rollbacks} rollbacks, {statements} new statements");
        if 100 * rollbacks >= commits {
            faults.push(format!("{kind:?}: {rollbacks} rollbacks beside {commits} commits"));
        }
        let errors = after.errors.iter().filter(|error| !before.errors.contains(error));
        faults.extend(errors.take(3).map(|error| format!("{kind:?}: {error}")));
        before = after;
    }
    faults.extend(before.statements.into_iter().filter(|text| has_nonce(text)).take(3));
    assert!(faults.is_empty(), "{faults:#?}");
}
