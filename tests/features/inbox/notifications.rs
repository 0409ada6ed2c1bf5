//! On PostgreSQL, a process that only sends to an inbox notifies those that consume it.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant, SystemTime};

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use idem::inbox::Queue;
use idem::internal::{NewRow, Subscription};
use idem::{Event, Outbox, Tenant};
use idem_consume::Inbox;
use idem_tests::consuming::until;
use idem_tests::own::{self, Settings};
use idem_tests::{Fixture, Proxy, Wire};
use serde_json::{Value, json};
use sqlx::postgres::{PgConnectOptions, PgListener, PgPoolOptions};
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
        send(&self.queue, id, event).await;
    }

    /// Sends from now on through a proxy, on a pool with this many connections.
    async fn behind_proxy(&mut self, connections: u32) -> Proxy {
        let url = &self.fixture.url;
        let proxy = Proxy::start(Wire::Postgres, url, Duration::ZERO).await;
        let pool = self.fixture.options(connections).connect(&proxy.url(url)).await;
        self.queue = Queue::new(&pool.unwrap(), self.queue.name());
        proxy
    }

    /// The name of the sessions of [`pool_of_dead_connections`](Self::pool_of_dead_connections).
    fn application_name(&self) -> String {
        format!("of {}", self.fixture.name())
    }

    /// Returns a pool that is full of idle connections, which the server has ended.
    async fn pool_of_dead_connections(&self, options: PgPoolOptions) -> PgPool {
        let name = self.application_name();
        let server: PgConnectOptions = self.fixture.url.parse().unwrap();
        let pool = options.connect_lazy_with(server.application_name(&name));
        let size = pool.options().get_max_connections();
        drop(try_join_all((0..size).map(|_| pool.acquire())).await.unwrap());
        until("idle connections", async || pool.num_idle() == size as usize).await;

        let terminate = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = $1";
        let terminated = sqlx::query(terminate).bind(name).execute(&self.other_pool).await;
        assert_eq!(terminated.unwrap().rows_affected(), u64::from(size));
        pool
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

async fn send(queue: &Queue<Postgres>, id: &str, event: Event) {
    let mut tx = queue.pool().begin().await.unwrap();
    queue.send(&mut tx, id, event).await.unwrap();
    tx.commit().await.unwrap();
}

/// Sends until a notification has gone out. One is given up if no connection is idle in time.
async fn send_until_notified(queue: &Queue<Postgres>, proxy: &Proxy) {
    until("a notification", async || {
        send(queue, "a", job()).await;
        queue.until_notified().await;
        proxy.ended_connections() + notifications_through(proxy) > 0
    })
    .await;
}

/// Announces events until the proxy has ended a connection, and then ten more.
async fn publish_until_refused(pool: &PgPool, proxy: &Proxy) {
    let outbox = Outbox::new(pool);
    let mut after_refusal = 0;
    let publishing = until("a refused notification", async || {
        idem::outbox::wake();
        after_refusal += proxy.ended_connections().min(1);
        after_refusal > 10
    });
    tokio::select! {
        () = outbox.announce() => panic!("the pool was closed"),
        () = publishing => {}
    }
}

/// Counts the notifications since the last call.
fn notifications_through(proxy: &Proxy) -> usize {
    let (_, statements) = proxy.take();
    statements.iter().filter(|text| text.contains("NOTIFY")).count()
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

    send_until_notified(&sender.queue, &proxy).await;
    assert_eq!(pool.size(), 0);
    sender.send("b", job()).await;
}

#[tokio::test]
async fn p23_the_server_gives_a_notification_up_whose_lock_is_held_and_the_pool_keeps_its_connection() {
    let settings = Settings::default()
        .set("synchronous_standby_names", "absent")
        .set("synchronous_commit", "local");
    let server = own::Postgres::start(settings);
    let url = server.url("postgres");
    let other_pool = PgPool::connect(&url).await.unwrap();
    let waiting_for = async |event: &str| -> i64 {
        let count = sqlx::query_scalar("SELECT count(*) FROM pg_stat_activity WHERE wait_event = $1");
        count.bind(event).fetch_one(&other_pool).await.unwrap()
    };
    let proxy = Proxy::start(Wire::Postgres, &url, Duration::ZERO).await;
    let pool = PgPoolOptions::new().max_connections(1).connect(&proxy.url(&url)).await;
    let queue = Queue::new(&pool.unwrap(), "jobs");
    queue.migrate().await.unwrap();

    // This commit holds the lock while it waits for a standby that does not exist.
    let holding = "SET synchronous_commit = on; CREATE TABLE held (); NOTIFY other";
    let holder_pool = other_pool.clone();
    tokio::spawn(async move { sqlx::raw_sql(holding).execute(&holder_pool).await });
    until("the lock", async || waiting_for("SyncRep").await == 1).await;

    send_until_notified(&queue, &proxy).await;
    assert_eq!(waiting_for("object").await, 0);
    assert_eq!(queue.pool().size(), 1);

    send(&queue, "b", job()).await;
    queue.until_notified().await;
    assert_eq!(notifications_through(&proxy), 0);
}

#[tokio::test]
async fn p23_a_pooler_that_ends_a_connection_at_each_notification_gets_only_one() {
    let mut sender = Sender::with_connections(1).await;
    let proxy = sender.behind_proxy(3).await;
    proxy.end_connections_at("NOTIFY", "58000");
    send_until_notified(&sender.queue, &proxy).await;
    for number in 0..10 {
        sender.send(&number.to_string(), job()).await;
        sender.queue.until_notified().await;
    }
    assert_eq!(proxy.ended_connections(), 1);
}

#[tokio::test]
async fn p23_such_a_pooler_also_gets_only_one_notification_about_events() {
    let mut sender = Sender::with_connections(1).await;
    let proxy = sender.behind_proxy(3).await;
    proxy.end_connections_at("NOTIFY", "58000");
    publish_until_refused(sender.queue.pool(), &proxy).await;
    assert_eq!(proxy.ended_connections(), 1);
}

/// The first failure looks like a connection that the server had ended before. The second is on one that has just answered.
#[tokio::test]
async fn p23_a_pooler_whose_refusal_looks_like_a_restart_gets_at_most_two_notifications() {
    for connections in [1, 3] {
        let mut sender = Sender::with_connections(1).await;
        let proxy = sender.behind_proxy(connections).await;
        proxy.end_connections_at("NOTIFY", "57P01");
        send_until_notified(&sender.queue, &proxy).await;
        for number in 0..10 {
            sender.send(&number.to_string(), job()).await;
            sender.queue.until_notified().await;
        }
        assert!(proxy.ended_connections() <= 2, "{}", proxy.ended_connections());

        let proxy = sender.behind_proxy(connections).await;
        proxy.end_connections_at("NOTIFY", "57P01");
        publish_until_refused(sender.queue.pool(), &proxy).await;
        assert!(proxy.ended_connections() <= 2, "{}", proxy.ended_connections());
    }
}

#[tokio::test]
async fn p17_a_sender_whose_idle_connections_were_terminated_goes_on_notifying() {
    let mut sender = Sender::with_connections(1).await;
    let pool = sender.pool_of_dead_connections(sender.fixture.options(4)).await;
    sender.queue = Queue::new(&pool, sender.queue.name());

    // The pause would last for a minute, so without the limit on the tries, this would only take longer.
    for _ in 0..20 {
        sender.send("a", job()).await;
        if !sender.notifications().await.is_empty() {
            return;
        }
    }
    panic!("none of the messages has caused a notification");
}

#[tokio::test]
async fn p17_a_publisher_whose_idle_connections_were_terminated_goes_on_notifying() {
    let mut sender = Sender::with_connections(1).await;
    let untested = sender.fixture.options(4).test_before_acquire(false);
    let pool = sender.pool_of_dead_connections(untested).await;
    sender.listener.listen("idem_outbox").await.unwrap();

    let outbox = Outbox::new(&pool);
    let name = sender.application_name();
    let publishing = async {
        for _ in 0..200 {
            idem::outbox::wake();
            tokio::time::sleep(Duration::from_millis(50)).await;
            sqlx::Executor::execute(&mut sender.listener, "SELECT 1").await.unwrap();
            // All tests share the channel, but not the application's name.
            while let Some(notification) = sender.listener.next_buffered() {
                let select = sqlx::query("SELECT 1 FROM pg_stat_activity WHERE pid = $1 AND application_name = $2");
                let select = select.bind(i64::from(notification.process_id())).bind(&name);
                if select.fetch_optional(&sender.other_pool).await.unwrap().is_some() {
                    return;
                }
            }
        }
        panic!("none of the events has caused a notification");
    };
    tokio::select! {
        () = outbox.announce() => panic!("the pool was closed"),
        () = publishing => {}
    }
}

#[tokio::test]
async fn p17_a_thread_that_computes_for_over_a_second_after_a_send_keeps_its_connection() {
    let mut sender = Sender::with_connections(1).await;
    let proxy = sender.behind_proxy(1).await;
    let pool = sender.queue.pool();
    let session = || sqlx::query_scalar::<_, i32>("SELECT pg_backend_pid()").fetch_one(pool);
    let before = session().await.unwrap();

    // The proxy runs on this thread too, so the answer cannot arrive while the thread is blocked.
    let mut is_on_its_way = false;
    until("a notification", async || {
        sender.send("a", job()).await;
        while !is_on_its_way && sender.queue.until_notified().now_or_never().is_none() {
            tokio::task::yield_now().await;
            is_on_its_way = notifications_through(&proxy) > 0;
        }
        is_on_its_way
    })
    .await;
    std::thread::sleep(Duration::from_millis(1200));
    sender.queue.until_notified().await;
    assert_eq!(session().await.unwrap(), before);
}

/// With `panic = "abort"`, even a panic that is caught would end the process.
#[tokio::test(flavor = "multi_thread")]
async fn p17_a_send_on_a_thread_without_tokio_does_not_panic() {
    static PANICS: AtomicUsize = AtomicUsize::new(0);
    if crate::has_run_elsewhere() {
        return;
    }
    let sender = Sender::with_connections(1).await;
    let queue = sender.queue.clone();
    let mut tx = queue.pool().begin().await.unwrap();

    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.fetch_add(1, SeqCst);
        default_hook(panic);
    }));
    let sending = std::thread::spawn(move || {
        let mut sent = Box::pin(queue.send(&mut tx, "a", job()));
        let began = Instant::now();
        while (&mut sent).now_or_never().map(Result::unwrap).is_none() {
            assert!(began.elapsed() < Duration::from_mins(3), "the send has not ended");
            std::thread::yield_now();
        }
        drop(sent);
        tx
    });
    sending.join().unwrap().commit().await.unwrap();
    assert_eq!(PANICS.load(SeqCst), 0);
}

#[tokio::test]
async fn p23_a_queue_or_an_inbox_without_notifications_sends_none() {
    let mut sender = Sender::with_connections(4).await;
    sender.queue = sender.queue.without_notifications();
    sender.send("a", job()).await;
    assert!(sender.notifications().await.is_empty());

    let mut sender = Sender::with_connections(4).await;
    let inbox = Inbox::new(sender.queue.pool(), sender.queue.name()).without_notifications();
    sender.queue = Queue::clone(&inbox);
    sender.send("a", job()).await;
    assert!(sender.notifications().await.is_empty());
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
    assert!(woken.now_or_never().is_some());
}
