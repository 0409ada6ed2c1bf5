//! On PostgreSQL, a process that only sends to an inbox notifies those that consume it.

use std::time::{Duration, Instant, SystemTime};

use idem::inbox::{NewRow, Queue, Subscription};
use idem::{Event, Outbox, Tenant};
use idem_consume::Inbox;
use idem_tests::consuming::until;
use idem_tests::{Fixture, Proxy, Wire};
use serde_json::{Value, json};
use sqlx::postgres::PgListener;
use sqlx::{PgPool, Postgres};

const HOUR: Duration = Duration::from_hours(1);

/// An inbox with a name of its own, because all tests share the channel.
struct Sender {
    queue: Queue<Postgres>,
    listener: PgListener,
    other_pool: PgPool,
    fixture: Fixture<Postgres>,
}

impl Sender {
    async fn with_connections(connections: u32) -> Self {
        let fixture = Fixture::<Postgres>::new().await;
        let pool = fixture
            .options(connections)
            .min_connections(connections)
            .connect(&fixture.url)
            .await
            .unwrap();
        let queue = Queue::new(&pool, format!("it's {}", fixture.name()));
        queue.migrate().await.unwrap();
        let other_pool = fixture.pool(2).await;
        let mut listener = PgListener::connect_with(&other_pool).await.unwrap();
        listener.listen("idem_inbox").await.unwrap();
        Self {
            queue,
            listener,
            other_pool,
            fixture,
        }
    }

    async fn send(&self, id: &str, event: Event) {
        let mut tx = self.queue.pool().begin().await.unwrap();
        self.queue.send(&mut tx, id, event).await.unwrap();
        tx.commit().await.unwrap();
    }

    async fn notify(&self, payload: &str) {
        let notify = sqlx::query("SELECT pg_notify('idem_inbox', $1)").bind(payload);
        notify.execute(&self.other_pool).await.unwrap();
    }

    /// Returns the notifications for this inbox since the last call.
    async fn notifications(&mut self) -> Vec<Value> {
        self.queue.until_notified().await;
        let end = self.fixture.name();
        self.notify(end).await;
        let mut found = Vec::new();
        loop {
            match self.listener.recv().await.unwrap().payload() {
                payload if payload == end => return found,
                payload if payload.contains(end) => found.push(serde_json::from_str(payload).unwrap()),
                _ => {}
            }
        }
    }
}

fn job() -> Event {
    Event::new("job", &())
}

#[tokio::test]
async fn p19_a_send_a_stored_webhook_and_a_reschedule_notify_but_a_delayed_message_does_not() {
    let mut sender = Sender::with_connections(4).await;
    Tenant::new("acme").unwrap().assign(sender.queue.pool()).unwrap();
    let one = [json!({ "inbox": sender.queue.name(), "tenant": "acme" })];
    sender.send("now", job()).await;
    assert_eq!(sender.notifications().await, one);

    let row = NewRow::message(sender.queue.name(), "hook", job()).unwrap();
    sender.queue.store(vec![row]).await.unwrap();
    assert_eq!(sender.notifications().await, one);

    sender.send("later", job().not_before(SystemTime::now() + HOUR)).await;
    assert!(sender.notifications().await.is_empty());

    // The transaction is still open, so the notification is not a part of it.
    let mut tx = sender.queue.pool().begin().await.unwrap();
    assert!(
        sender
            .queue
            .reschedule(&mut tx, "later", SystemTime::now())
            .await
            .unwrap()
    );
    assert_eq!(sender.notifications().await, one);
}

#[tokio::test]
async fn p23_many_sends_share_one_notification_in_20_ms() {
    let mut sender = Sender::with_connections(4).await;
    let began = Instant::now();
    for number in 0..200 {
        sender.send(&number.to_string(), job()).await;
    }
    let count = sender.notifications().await.len() as u128;
    assert!((1..=began.elapsed().as_millis() / 20).contains(&count), "{count}");
}

#[tokio::test]
async fn p10_without_an_idle_connection_the_notification_is_given_up_and_none_is_opened() {
    let mut sender = Sender::with_connections(1).await;
    let pool = sender.fixture.pool(5).await;
    sender.queue = Queue::new(&pool, sender.queue.name());
    let mut tx = pool.begin().await.unwrap();
    sender.queue.send(&mut tx, "a", job()).await.unwrap();
    assert!(sender.notifications().await.is_empty());
    assert_eq!(pool.size(), 1);
    tx.commit().await.unwrap();
}

#[tokio::test]
async fn p10_a_connection_that_does_not_answer_the_notification_leaves_the_pool() {
    let mut sender = Sender::with_connections(1).await;
    let url = &sender.fixture.url;
    let proxy = Proxy::start(Wire::Postgres, url, Duration::ZERO).await;
    proxy.replace("NOTIFY idem_inbox, ", "SELECT pg_sleep(9),");
    let pool = sender.fixture.options(1).connect(&proxy.url(url)).await.unwrap();
    sender.queue = Queue::new(&pool, sender.queue.name());

    // A notification is given up if the sender's connection is not back in time, so send until one has gone out.
    while !proxy.take().1.iter().any(|statement| statement.starts_with("NOTIFY")) {
        sender.send("a", job()).await;
        sender.queue.until_notified().await;
    }
    assert_eq!(pool.size(), 0);
    sender.send("b", job()).await;
}

#[tokio::test]
async fn p23_nothing_is_sent_by_a_process_that_consumes_the_inbox_or_on_a_pool_without_notifications() {
    let mut sender = Sender::with_connections(4).await;
    let mut subscription = Subscription::new(sender.queue.clone(), HOUR);
    subscription.take_by_type(&[], 1, true, usize::MAX).await.unwrap();
    sender.send("a", job()).await;
    assert!(sender.notifications().await.is_empty());

    drop(subscription);
    sender.send("b", job()).await;
    assert_eq!(sender.notifications().await.len(), 1);

    let pool = sender.queue.pool();
    drop(
        Outbox::new(pool)
            .relay(Inbox::new(pool, "events"))
            .without_notifications(),
    );
    sender.send("c", job()).await;
    assert!(sender.notifications().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_a_pool_still_notifies_after_the_runtime_of_an_earlier_send_has_ended() {
    let mut sender = Sender::with_connections(4).await;
    let queue = sender.queue.clone();
    let mut tx = queue.pool().begin().await.unwrap();
    let sending = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(queue.send(&mut tx, "a", job())).unwrap();
        tx
    });
    sending.join().unwrap().commit().await.unwrap();
    sender.send("b", job()).await;
    assert_eq!(sender.notifications().await.len(), 1);
}

#[tokio::test]
async fn p19_a_relay_passes_a_notification_on_to_the_subscription_of_its_inbox() {
    if crate::has_run_elsewhere() {
        return;
    }
    let sender = Sender::with_connections(4).await;
    let pool = sender.queue.pool();
    let outbox = Outbox::new(pool);
    outbox.migrate().await.unwrap();
    let mut subscription = Subscription::new(sender.queue.clone(), HOUR);
    subscription.take_by_type(&[], 1, true, usize::MAX).await.unwrap();
    assert_eq!(subscription.until_announced(), None);

    let woken = subscription.listen();
    let heard = until("the relay's listener", async || {
        sender
            .notify(&json!({ "inbox": sender.queue.name() }).to_string())
            .await;
        subscription.until_announced().is_some()
    });
    let relay = outbox.relay(Inbox::new(pool, "events"));
    tokio::select! {
        ended = relay.run(std::future::pending::<()>()) => panic!("the relay has ended: {ended:?}"),
        () = heard => {}
    }
    assert!(futures_util::FutureExt::now_or_never(woken).is_some());
}
