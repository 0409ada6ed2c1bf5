//! Whose inboxes and relays a tenant's jobs and events wake.

use std::future::pending;
use std::time::Duration;

use futures_util::FutureExt as _;
use idem::inbox::Queue;
use idem::internal::{NewRow, Subscription};
use idem::{Claimed, Event, Outbox, Tenant};
use idem_consume::testing::InMemory;
use idem_tests::consuming::until;
use idem_tests::own::{self, Settings};
use idem_tests::{Fixture, Proxy, Wire};
use sqlx::{PgPool, Postgres};

use crate::{count, execute, tenant};

const HOUR: Duration = Duration::from_hours(1);

/// Whether a job wakes a subscription to `reader`, and makes it search. `commits_itself` says whether idem or the
/// caller commits the job.
async fn is_woken(reader: &Queue<Postgres>, sender: &Queue<Postgres>, commits_itself: bool) -> bool {
    let subscription = Subscription::new(reader.clone(), HOUR);
    let woken = subscription.listen();
    let job = Event::new("bill", &());
    if commits_itself {
        let row = NewRow::message(sender.name(), "id", job).unwrap();
        sender.put(&[row]).await.unwrap();
    } else {
        let mut tx = idem::begin(sender.pool()).await.unwrap();
        sender.send(&mut tx, "id", job).await.unwrap();
        tx.commit().await.unwrap();
    }
    let is_woken = woken.now_or_never().is_some();
    assert_eq!(subscription.until_announced().is_some(), is_woken);
    is_woken
}

#[tokio::test]
async fn p23_a_job_wakes_only_its_tenants_inbox_unless_its_sender_has_no_tenant() {
    let fixtures = [Fixture::<Postgres>::new().await, Fixture::new().await];
    let mut queues = Vec::new();
    for fixture in &fixtures {
        let pool = fixture.pool(2).await;
        tenant(fixture).assign(&pool).unwrap();
        let queue = Queue::new(&pool, "jobs");
        queue.migrate().await.unwrap();
        queues.push(queue);
    }
    let (acme, globex) = (&queues[0], &queues[1]);
    let nameless = Queue::new(&fixtures[0].pool(2).await, "jobs");

    // The sender without a tenant comes last, because every subscription awaits its job for a while.
    for commits_itself in [true, false] {
        assert!(!is_woken(globex, acme, commits_itself).await);
        assert!(is_woken(acme, acme, commits_itself).await);
        assert!(is_woken(&nameless, acme, commits_itself).await);
    }
    for commits_itself in [true, false] {
        assert!(is_woken(globex, &nameless, commits_itself).await);
    }
}

/// Gives a tenant a schema, and a relay that only works when it is woken.
async fn relayed(url: &str, name: &str) -> PgPool {
    let url = format!("{url}&options[search_path]={name}");
    let pool = PgPool::connect(&url).await.unwrap();
    execute(&pool, &format!("CREATE SCHEMA {name}")).await;
    Tenant::new(name).unwrap().assign(&pool).unwrap();
    idem::migrate(&pool).await.unwrap();
    let outbox = Outbox::new(&pool);
    outbox.migrate().await.unwrap();
    let relay = outbox.relay(InMemory::new()).every(HOUR).lease(HOUR);
    tokio::spawn(async move { relay.run(pending::<()>()).await });
    pool
}

/// The test has its own server, because the notifications of other tests would wake its relays.
#[tokio::test]
async fn p23_an_event_wakes_only_its_tenants_relay_and_wake_wakes_all() {
    let server = own::Postgres::start(Settings::default());
    let url = server.url("postgres");
    let proxy = Proxy::start(Wire::Postgres, &url, Duration::ZERO).await;
    let acme = relayed(&url, "acme").await;
    let globex = relayed(&proxy.url(&url), "globex").await;
    let listeners = "pg_stat_activity WHERE query = 'LISTEN idem_outbox'";
    until("both listeners", async || count(&acme, listeners).await == 2).await;
    until("a quiet relay", async || {
        tokio::time::sleep(Duration::from_millis(500)).await;
        proxy.take().0 == 0
    })
    .await;

    for id in 0..20 {
        if let Claimed::Fresh(mut claim) = idem::claim(&acme, "orders", &id).await.unwrap() {
            claim.publish(Event::new("paid", &id)).unwrap();
            claim.commit().await.unwrap();
        }
        until("the event", async || count(&acme, "outbox").await == 0).await;
    }
    let (round_trips, statements) = proxy.take();
    assert!(round_trips < 20, "{round_trips} round trips: {statements:#?}");

    let mut tx = idem::begin(&globex).await.unwrap();
    idem::publish(&mut tx, Event::new("paid", &())).await.unwrap();
    tx.commit().await.unwrap();
    idem::outbox::wake();
    until("the other event", async || count(&globex, "outbox").await == 0).await;
}
