//! Cancellations, killed backends, and restarts of the pooler and the server.

use std::sync::Arc;
use std::time::Duration;

use idem::inbox::Queue;
use idem::internal::NewRow;
use idem::{Event, Unprepared};
use idem_tests::consuming::until;
use idem_tests::{Broker, Proxy, Wire, cancelled_after};
use sqlx::postgres::{PgConnection, PgPoolOptions};
use tokio::task::JoinSet;

use crate::handlers::{bill, bill_soon};
use crate::setup::{Setup, pool};

/// Wherever it is dropped, a delivery leaves no session in a transaction, and no changed setting.
#[tokio::test]
async fn p5_a_cancelled_delivery_leaves_no_transaction_or_setting_in_the_pooled_session() {
    let setup = Setup::start().await;
    // Each answer takes a moment, so a delivery can be dropped at each of them.
    let delay = Duration::from_millis(2);
    let url = setup.pooler.url("postgres");
    let proxy = Proxy::start(Wire::Postgres, &url, delay).await;
    let pool = pool(&proxy.url(&url), 2).await;
    let mut points = 0;
    for message in 0_i64.. {
        let delivery = bill_soon(Unprepared(&pool), message);
        let done = cancelled_after(usize::try_from(message).unwrap(), delivery).await;
        setup.assert_idle().await;
        if done.is_some() {
            points = message;
            break;
        }
        let redelivered = bill_soon(Unprepared(&pool), message).await;
        assert!(redelivered.is_ok(), "{redelivered:?}");
    }
    assert!(points >= 5, "{points}");
    setup.assert_once(points + 1).await;
    setup.assert_clean().await;
}

const WAITING: &str = "SELECT count(*) FROM pg_locks WHERE NOT granted";

#[tokio::test]
async fn p9_the_server_ends_a_wait_for_a_locked_table_behind_the_pooler() {
    let setup = Setup::start().await;
    Queue::new(&setup.direct, "billing").migrate().await.unwrap();
    let mut locker = setup.direct.acquire().await.unwrap().detach();
    let lock = sqlx::raw_sql("BEGIN; LOCK idem_inbox");
    lock.execute(&mut locker).await.unwrap();

    let clients = setup.clients(2).await;
    Queue::trust_pool(&clients);
    let queue = Queue::new(&clients, "billing").without_notifications();
    let rows = [NewRow::message("billing", "m", Event::new("paid", &1)).unwrap()];
    let put = tokio::spawn(async move { queue.put(&rows).await });
    until("the wait's end", async || put.is_finished()).await;
    let error = put.await.unwrap().unwrap_err();
    assert!(format!("{error:?}").contains("55P03"), "{error:?}");
    let waiting = sqlx::query_scalar::<_, i64>(WAITING).fetch_one(&setup.direct);
    assert_eq!(waiting.await.unwrap(), 0);

    sqlx::raw_sql("COMMIT").execute(&mut locker).await.unwrap();
    setup.assert_clean().await;
}

/// Makes each insert into the inbox wait in a way that nothing ends, as a COMMIT does for a standby. That lasts until the returned
/// connection is closed.
async fn stall_inserts(setup: &Setup) -> PgConnection {
    const STALL: &str = "SELECT pg_advisory_lock(1); \
        CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0 \
          AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NEW; END'; \
        CREATE TRIGGER stall BEFORE INSERT ON idem_inbox FOR EACH ROW EXECUTE FUNCTION stall()";
    Queue::new(&setup.direct, "billing").migrate().await.unwrap();
    let mut locker = setup.direct.acquire().await.unwrap().detach();
    sqlx::raw_sql(STALL).execute(&mut locker).await.unwrap();
    locker
}

/// The pooler replaces the session of each client that leaves, and has none left for asking how many are stuck.
#[tokio::test]
async fn p16_behind_a_full_pooler_a_pool_abandons_its_stuck_connections_only_one_by_one() {
    let setup = Setup::with_sessions(2).await;
    let _locker = stall_inserts(&setup).await;

    let clients = setup.clients(2).await;
    Queue::trust_pool(&clients);
    let queue = Queue::new(&clients, "billing").without_notifications();
    for message in 1..=4_i64 {
        let rows = [NewRow::message("billing", "m", Event::new("paid", &1)).unwrap()];
        let is_stuck = async || {
            let waiting = sqlx::query_scalar::<_, i64>(WAITING).fetch_one(&setup.direct);
            waiting.await.unwrap() == message
        };
        tokio::select! {
            ended = queue.put(&rows) => panic!("{ended:?}"),
            () = until("the lock", is_stuck) => {}
        }
    }
    until("a free place", async || clients.size() < 2).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(clients.size(), 1);
}

/// The server may have been replaced meanwhile, which the pool only finds out by closing a connection. It closes nine in
/// about two minutes. With intervals that keep growing, that would take four, which is longer than `until` waits.
#[tokio::test]
async fn p16_behind_a_full_pooler_a_pool_keeps_closing_connections_however_long_the_stall_has_lasted() {
    const CONNECTIONS: u32 = 8;
    let setup = Setup::with_sessions(CONNECTIONS).await;
    let _locker = stall_inserts(&setup).await;

    let clients = setup.clients(CONNECTIONS).await;
    Queue::trust_pool(&clients);
    let queue = Queue::new(&clients, "billing").without_notifications();
    let traffic = async {
        loop {
            let rows = [NewRow::message("billing", "m", Event::new("paid", &1)).unwrap()];
            tokio::time::timeout(Duration::from_millis(200), queue.put(&rows))
                .await
                .ok();
        }
    };
    // Each connection that is closed leaves a session behind. The pool closes its first eight at once, and holds eight more.
    let has_closed_more = async || {
        let waiting = sqlx::query_scalar::<_, i64>(WAITING).fetch_one(&setup.direct);
        waiting.await.unwrap() >= i64::from(2 * CONNECTIONS + 9)
    };
    tokio::select! {
        () = traffic => {}
        () = until("nine more closed connections", has_closed_more) => {}
    }
}

#[tokio::test]
async fn p5_a_call_dropped_in_a_slow_query_ends_it_behind_the_pooler() {
    let setup = Setup::start().await;
    let clients = setup.clients(2).await;
    let call = idem::once(Unprepared(&clients), "billing", 0, async |tx: &mut PgConnection| {
        let slow = "UPDATE accounts SET credits = 1; SELECT pg_sleep(900)";
        sqlx::raw_sql(slow).execute(tx).await
    });
    let is_asleep = async || {
        let sql = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep')";
        sqlx::query_scalar(sql).fetch_one(&setup.direct).await.unwrap()
    };
    tokio::select! {
        ended = call => panic!("{ended:?}"),
        () = until("the slow query", is_asleep) => {}
    }
    setup.assert_idle().await;
    assert!(bill(Unprepared(&clients), 0).await.unwrap().is_processed());
    setup.assert_once(1).await;
    setup.assert_clean().await;
}

/// Backends are killed, the pooler is killed, the server restarts: all errors are transient, and each message is
/// applied once.
#[tokio::test]
async fn p2_p4_each_message_is_applied_once_despite_killed_backends_and_restarts() {
    const MESSAGES: i64 = 900;
    let mut setup = Setup::start().await;
    let broker = Broker::new(2, 0..MESSAGES);
    let mut workers = JoinSet::new();
    for _ in 0..12 {
        let pool = PgPoolOptions::new()
            .max_connections(1)
            .acquire_timeout(Duration::from_secs(2))
            .connect_lazy(&setup.pooler.url("postgres"))
            .unwrap();
        let broker = Arc::clone(&broker);
        workers.spawn(async move {
            while let Some(message) = broker.next().await {
                let result = bill(Unprepared(&pool), message).await;
                broker.settle(message, &result);
                if result.is_err() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        });
    }
    let terminate = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
    for enough in [100, 200, 300] {
        acknowledged(&broker, enough).await;
        sqlx::query(terminate).execute(&setup.direct).await.unwrap();
    }
    acknowledged(&broker, 400).await;
    setup.pooler.kill();
    setup.pooler.run();
    acknowledged(&broker, 500).await;
    setup.server.restart_immediate();
    acknowledged(&broker, 600).await;
    setup.server.kill();
    setup.server.run();
    workers.join_all().await;
    println!("{:?}", broker.count());
    assert!(broker.count().failed > 0);
    setup.assert_once(MESSAGES).await;
    setup.assert_clean().await;
}

async fn acknowledged(broker: &Broker, enough: usize) {
    let wait = async {
        while broker.acknowledged().len() < enough {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_mins(3), wait).await;
    waited.expect("the load does not go on");
}
