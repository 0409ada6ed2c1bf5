//! What it costs to write a message, counted on the wire.

use std::time::Duration;

use idem::Event;
use idem::inbox::Queue;
use idem::internal::NewRow;
use idem_tests::consuming::until;
use idem_tests::{Proxy, Wire};

use super::world::World;

#[tokio::test]
async fn p19_adding_a_message_to_the_inbox_takes_the_expected_number_of_round_trips() {
    let world = World::new().await;
    let url = &world.fixture.url;
    // The round trips of `send` and of `put`: on a connection without prepared statements, and on one with some. Here `send` is
    // the first write of a plain transaction, which costs one more on PostgreSQL.
    let (wire, expected) = if url.starts_with("postgres") {
        (Wire::Postgres, [[3, 4], [2, 1]])
    } else {
        (Wire::MySql, [[3, 2], [3, 2]])
    };
    let proxy = Proxy::start(wire, url, Duration::ZERO).await;
    let options = world.fixture.options(1).test_before_acquire(false);
    let pool = options.connect(&proxy.url(url)).await.unwrap();
    // Leave out the notification, which would be counted unless another test happens to read an inbox of this name.
    let queue = Queue::new(&pool, "billing").without_notifications();
    let is_idle = async || pool.num_idle() == 1;
    let cost = async || {
        let mut tx = pool.begin().await.unwrap();
        let _ = proxy.take();
        queue.send(&mut tx, "m", Event::new("paid", &1)).await.unwrap();
        let (send, _) = proxy.take();
        tx.commit().await.unwrap();
        until("the pool's ping", is_idle).await;
        let _ = proxy.take();
        let row = NewRow::message("billing", "m", Event::new("paid", &1)).unwrap();
        queue.put(&[row]).await.unwrap();
        until("the pool's ping", is_idle).await;
        let (put_and_ping, packets) = proxy.take();
        // MySQL gets the COMMIT together with the INSERT. On PostgreSQL, a prepared INSERT commits by itself.
        let insert = packets.iter().find(|packet| packet.contains("INSERT INTO idem_inbox"));
        assert!(
            wire == Wire::Postgres || insert.unwrap().contains("; COMMIT"),
            "{packets:?}"
        );
        [send, put_and_ping - 1]
    };
    for expected in expected {
        cost().await;
        assert_eq!(cost().await, expected);
        sqlx::query("SELECT 1").execute(&pool).await.unwrap();
    }
}

#[super::only_on(postgres)]
#[tokio::test]
async fn p19_the_check_for_poolers_outlasts_a_new_password_but_not_a_new_address() {
    let world = World::new().await;
    let url = &world.fixture.url;
    let checked = Proxy::start(Wire::Postgres, url, Duration::ZERO).await;
    let unchecked = Proxy::start(Wire::Postgres, url, Duration::ZERO).await;
    let options = world.fixture.options(1).test_before_acquire(false);
    let pool = options.connect(&checked.url(url)).await.unwrap();
    Queue::trust_pool(&pool);
    let queue = Queue::new(&pool, "billing").without_notifications();
    let put = async || {
        let row = NewRow::message("billing", "m", Event::new("paid", &1)).unwrap();
        queue.put(&[row]).await.unwrap();
        until("the pool's ping", async || pool.num_idle() == 1).await;
    };
    for (proxy, expected) in [(&checked, 1), (&unchecked, 4)] {
        // New options stand for a new password, which the test's server does not ask for.
        pool.set_connect_options(proxy.url(url).parse().unwrap());
        pool.acquire().await.unwrap().close().await.unwrap();
        put().await;
        let _ = proxy.take();
        put().await;
        let (put_and_ping, packets) = proxy.take();
        assert_eq!(put_and_ping - 1, expected, "{packets:?}");
    }
}

#[super::only_on(postgres)]
#[tokio::test]
async fn storing_a_message_waits_while_the_table_is_locked() {
    let world = World::with_connections(2).await;
    let queue = Queue::new(&world.pool, "billing");
    let put = async |id| {
        queue
            .put(&[NewRow::message("billing", id, Event::new("paid", &1)).unwrap()])
            .await
    };
    Queue::trust_pool(&world.pool);
    put("before").await.unwrap();
    let mut locker = world.fixture.pool(1).await.acquire().await.unwrap().detach();
    sqlx::raw_sql("BEGIN; LOCK idem_inbox")
        .execute(&mut locker)
        .await
        .unwrap();
    let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted AND relation = 'idem_inbox'::regclass";
    let unlock = async {
        while sqlx::query_scalar::<_, i64>(waiting)
            .fetch_one(&mut locker)
            .await
            .unwrap()
            == 0
        {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        sqlx::Connection::close(locker).await.unwrap();
    };
    tokio::join!(put("locked"), unlock).0.unwrap();
    put("after").await.unwrap();
    let ids: Vec<String> = world.entries().await.into_iter().map(|entry| entry.id).collect();
    assert_eq!(ids, ["before", "locked", "after"]);
}
