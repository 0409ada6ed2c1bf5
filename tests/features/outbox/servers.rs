//! Notifications, and servers that restart or fail over.

use std::future::pending;
use std::time::Duration;

use idem::Outbox;
use idem_tests::Fixture;
use idem_tests::own::{MariaDb, Postgres, Settings};
use sqlx::Pool;
use sqlx::postgres::PgListener;

use crate::broker::{Broker, event, until};

async fn outbox<DB: idem::Backend>(pool: &Pool<DB>) -> Outbox<DB> {
    idem::migrate(pool).await.unwrap();
    let outbox = Outbox::new(pool);
    outbox.migrate().await.unwrap();
    outbox
}

/// Publishes an event without waking any relay, as if another process had published it.
async fn publish<DB: idem::Backend>(pool: &Pool<DB>, text: &str) {
    let mut transaction = pool.begin().await.unwrap();
    idem::publish(&mut transaction, event(text)).await.unwrap();
    transaction.commit().await.unwrap();
}

/// Relays an event before the fault, and one after it.
async fn outlasts<DB: idem::Backend>(pool: &Pool<DB>, fault: impl Future<Output = ()>) {
    let outbox = outbox(pool).await;
    let broker = Broker::new();
    let relay = outbox
        .relay(broker.clone())
        .on_error(|error| println!("relay: {error}"));
    let story = async {
        publish(pool, "a1").await;
        broker.receives("a1").await;
        fault.await;
        publish(pool, "a2").await;
        broker.receives("a2").await;
    };
    tokio::select! {
        result = relay.run(pending()) => panic!("{result:?}"),
        () = story => assert_eq!(broker.firsts(""), ["a1", "a2"]),
    }
}

#[tokio::test]
async fn p14_the_relay_keeps_sending_after_postgres_restarts() {
    let mut server = Postgres::start(Settings::default());
    let pool = sqlx::PgPool::connect(&server.url("postgres")).await.unwrap();
    outlasts(&pool, async { server.restart_immediate() }).await;
}

#[tokio::test]
async fn p14_the_relay_keeps_sending_after_mariadb_restarts() {
    let mut server = MariaDb::start(Settings::default());
    let administrator = sqlx::MySqlPool::connect(&server.url("")).await.unwrap();
    sqlx::raw_sql("CREATE DATABASE shop")
        .execute(&administrator)
        .await
        .unwrap();
    let pool = sqlx::MySqlPool::connect(&server.url("shop")).await.unwrap();
    outlasts(&pool, async { server.restart_immediate() }).await;
}

#[tokio::test]
async fn p14_the_relay_keeps_sending_after_a_failover() {
    let mut primary = Postgres::start(Settings::default());
    let standby = primary.standby("standby", &Settings::default());
    let pool = sqlx::PgPool::connect(&primary.url("postgres")).await.unwrap();
    let failover = async {
        let replica = sqlx::PgPool::connect(&standby.url("postgres")).await.unwrap();
        let has_tables = async || sqlx::raw_sql("SELECT FROM idem_leases").execute(&replica).await.is_ok();
        until("the standby", has_tables).await;
        primary.kill();
        standby.promote();
        pool.set_connect_options(standby.url("postgres").parse().unwrap());
    };
    outlasts(&pool, Box::pin(failover)).await;
}

/// It also starts listening again.
#[tokio::test]
async fn p14_the_relay_keeps_sending_when_its_listen_connection_is_killed() {
    let fixture = Fixture::<sqlx::Postgres>::new().await;
    let pool = fixture.pool(3).await;
    let kill_listener = async || {
        let kill = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = $1 AND query LIKE 'LISTEN%'";
        !sqlx::query(kill)
            .bind(fixture.name())
            .fetch_all(&pool)
            .await
            .unwrap()
            .is_empty()
    };
    let twice = async {
        until("a listener", &kill_listener).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        until("another listener", &kill_listener).await;
    };
    outlasts(&pool, twice).await;
}

/// A server of its own, because a channel belongs to the whole database.
#[tokio::test]
async fn committing_an_event_notifies_listeners_in_other_processes() {
    let server = Postgres::start(Settings::default());
    let pool = sqlx::PgPool::connect(&server.url("postgres")).await.unwrap();
    let outbox = outbox(&pool).await;
    let mut listener = PgListener::connect_with(&pool).await.unwrap();
    listener.listen("idem_outbox").await.unwrap();
    let delivered = async {
        let Ok(idem::Claimed::Fresh(mut claim)) = idem::claim(&pool, "shipping", "m1").await else {
            panic!()
        };
        claim.publish(event("a1")).unwrap();
        claim.commit().await.unwrap();
        tokio::time::timeout(Duration::from_mins(1), listener.recv()).await
    };
    tokio::select! {
        () = outbox.announce() => panic!("the pool is open"),
        notified = delivered => assert!(notified.unwrap().is_ok()),
    }
}
