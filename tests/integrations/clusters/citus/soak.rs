//! Deliveries under load, while workers and the coordinator crash between the two phases of a commit.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use idem::{Event, Tx, idempotent};
use idem_tests::Broker;
use idem_tests::consuming::until;
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, PgPool, Postgres};
use tokio::task::JoinSet;

use crate::Cluster;

/// How many crashes of workers have to leave a prepared transaction behind.
const CRASHES: usize = 4;

const PREPARED: &str = "SELECT FROM pg_prepared_xacts";
/// The coordinator records each transaction that it has prepared on a worker.
const DECIDING: &str = "SELECT FROM pg_locks WHERE relation = 'pg_dist_transaction'::regclass";

/// An even message writes to one shard. An odd one writes its negative too, which is often on the other worker.
async fn apply(tx: &mut Tx<'_, Postgres>, message: i64) -> sqlx::Result<()> {
    for row in rows(message) {
        let insert = sqlx::query("INSERT INTO payments VALUES ($1)");
        insert.bind(row).execute(&mut **tx).await?;
    }
    tx.publish(Event::new("paid", &message).key(message))?;
    Ok(())
}

fn rows(message: i64) -> impl Iterator<Item = i64> {
    [message].into_iter().chain((message % 2 == 1).then_some(-message))
}

#[idempotent(key = "message", consumer = "alone")]
async fn alone(tx: &mut Tx<'_, Postgres>, message: i64) -> sqlx::Result<()> {
    apply(tx, message).await
}

#[idempotent(key = "message", consumer = "grouped", coalesce)]
async fn grouped(tx: &mut Tx<'_, Postgres>, message: i64) -> sqlx::Result<()> {
    apply(tx, message).await
}

async fn consume(pool: PgPool, broker: Arc<Broker>) {
    while let Some(message) = broker.next().await {
        let result = if message % 3 == 0 {
            alone(&pool, message).await
        } else {
            grouped(&pool, message).await
        };
        broker.settle(message, &result);
        if result.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Kills a process of the node as soon as `moment` returns a row. PostgreSQL then ends all others, and recovers as after
/// any crash. Returns how many prepared transactions the node has kept.
async fn crash(node: &PgConnectOptions, moment: &str) -> i64 {
    let host = node.get_host();
    let is_local = host == "localhost" || host.parse().is_ok_and(|host: IpAddr| host.is_loopback());
    assert!(is_local, "only nodes on loopback are crashed, and {host} is not");
    let mut conn = PgConnection::connect_with(node).await.unwrap();
    let kill = format!(
        "SET statement_timeout = '3min'; DO $$ BEGIN \
           WHILE NOT EXISTS ({moment}) LOOP PERFORM pg_sleep(0.001); END LOOP; \
           COPY (SELECT 1) TO PROGRAM 'kill -9 $PPID'; END $$"
    );
    let mut witness = PgConnection::connect_with(node).await.unwrap();
    let error = sqlx::raw_sql(AssertSqlSafe(kill)).execute(&mut conn).await.unwrap_err();
    assert!(matches!(error, sqlx::Error::Io(_)), "{error}");
    until("the end of all sessions", async || witness.ping().await.is_err()).await;
    let mut kept = None;
    until("the node's recovery", async || {
        // Recovery starts a new checkpointer, which tells old transactions from those of the running load.
        let count = "SELECT count(*) FROM pg_prepared_xacts \
            WHERE prepared < (SELECT backend_start FROM pg_stat_activity WHERE backend_type = 'checkpointer')";
        if let Ok(mut conn) = PgConnection::connect_with(node).await {
            kept = sqlx::query_scalar(count).fetch_one(&mut conn).await.ok();
        }
        kept.is_some()
    })
    .await;
    kept.unwrap()
}

/// Does at once what Citus does every minute: commits or rolls back what crashes have left prepared.
async fn recover(cluster: &Cluster) {
    const LEFT: &str = "SELECT coalesce(bool_and(success AND result = '0'), false) \
        FROM run_command_on_workers('SELECT count(*) FROM pg_prepared_xacts')";
    until("the end of all prepared transactions", async || {
        let recover = sqlx::raw_sql("SELECT recover_prepared_transactions()");
        let left = sqlx::query_scalar(LEFT);
        recover.execute(&cluster.pool).await.is_ok() && left.fetch_one(&cluster.pool).await.unwrap_or(false)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p2_p3_each_message_is_applied_once_when_nodes_crash_during_two_phase_commits() {
    let cluster = Cluster::new().await;
    let workers = cluster.workers().await;
    let broker = Broker::endless(1);
    let load = sqlx::pool::PoolOptions::new().max_connections(4);
    let load = load.connect_lazy_with((*cluster.pool.connect_options()).clone());
    let mut consumers = JoinSet::new();
    for _ in 0..16 {
        consumers.spawn(consume(load.clone(), Arc::clone(&broker)));
    }
    let mut crashes = 0;
    let mut in_doubt = 0;
    while in_doubt < CRASHES {
        assert!(crashes < 100 * CRASHES, "no crash finds a prepared transaction");
        let enough = broker.count().processed + 100;
        until("progress", async || {
            assert!(consumers.try_join_next().is_none(), "a consumer has ended");
            broker.count().processed >= enough
        })
        .await;
        if crashes % 3 == 2 {
            crash(&cluster.pool.connect_options(), DECIDING).await;
        } else {
            in_doubt += usize::from(crash(&workers[crashes % 3], PREPARED).await > 0);
        }
        crashes += 1;
        recover(&cluster).await;
    }
    let messages = broker.stop();
    consumers.join_all().await;
    recover(&cluster).await;
    println!("{messages} messages, {crashes} crashes: {:?}", broker.count());

    let mut expected: Vec<i64> = (0..messages).flat_map(rows).collect();
    expected.sort_unstable();
    assert_eq!(
        cluster.numbers("SELECT message FROM payments ORDER BY 1").await,
        expected
    );
    let events = cluster
        .numbers("SELECT aggregateid::bigint FROM outbox ORDER BY 1")
        .await;
    assert_eq!(events, (0..messages).collect::<Vec<_>>());
    assert!(broker.count().failed > 0);
}
