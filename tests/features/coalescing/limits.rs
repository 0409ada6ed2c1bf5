//! A consumer's limit, timeout and stop mean the same with `coalesce` as without.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use idem::effects::Provider;
use idem::idempotent;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id};
use idem_tests::consuming::{database, letters, until};
use sqlx::{Connection as _, PgConnection};

/// Work that takes a while, and is counted.
#[derive(Default)]
struct Work {
    open: AtomicUsize,
    most_open: AtomicUsize,
    done: AtomicUsize,
    returned: AtomicUsize,
}

impl Work {
    async fn run(&self) -> std::io::Result<()> {
        self.most_open.fetch_max(self.open.fetch_add(1, SeqCst) + 1, SeqCst);
        tokio::time::sleep(Duration::from_millis(40)).await;
        self.open.fetch_sub(1, SeqCst);
        self.done.fetch_add(1, SeqCst);
        Ok(())
    }
}

#[idempotent(key = "id", consumer = "mail", retain = "forever", coalesce)]
async fn mail(
    tx: &mut PgConnection,
    id: &str,
    work: &Work,
    #[effect(via = "Provider::once()", call = "work.run()")] _sent: (),
) -> sqlx::Result<()> {
    tx.ping().await
}

#[idempotent(key = "id", consumer = "quick", retain = "forever", coalesce)]
async fn quick(tx: &mut PgConnection, id: &str) -> sqlx::Result<()> {
    tx.ping().await
}

#[idempotent(key = "id", consumer = "hot", attempts = 1, retain = "forever", coalesce = "account")]
async fn hot(tx: &mut PgConnection, id: &str, account: u8, work: &Work) -> sqlx::Result<()> {
    if id == "hangs" {
        std::future::pending::<()>().await;
    }
    work.run().await?;
    tx.ping().await
}

fn backlog(messages: usize) -> InMemory {
    let broker = InMemory::new();
    for number in 0..messages {
        broker.publish_to("work", &number.to_string(), &[], "");
    }
    broker
}

#[tokio::test]
async fn p18_concurrent_external_calls_do_not_exceed_the_pool_size() {
    idem::effects::set_namespace("coalescing");
    for shape in ["alone", "after a group", "beside a group"] {
        let (_fixture, pool) = database().await;
        let broker = backlog(40);
        let work = Arc::new(Work::default());
        let shared = Arc::clone(&work);
        let consumer = Consumer::new("mail", broker.clone(), Id::Producer);
        let run = consumer.run(&pool, broker.settled(), move |message| {
            let work = Arc::clone(&shared);
            async move {
                let first = Box::pin(quick(message.source(), message.id()));
                let second = Box::pin(mail(message.source(), message.id(), &work));
                match shape {
                    "alone" => second.await,
                    "after a group" => first.await.and(second.await),
                    _ => futures_util::future::try_join(first, second).await.map(|both| both.1),
                }
            }
        });
        run.await.unwrap();
        assert_eq!(work.done.load(SeqCst), 40);
        assert!(work.most_open.load(SeqCst) <= 4, "{shape}: {:?}", work.most_open);
    }
}

/// Consumes messages of one account. Returns how often the closure was called, and the number of dead letters.
async fn consume_hot(consumer: Consumer, work: &Arc<Work>, stop: impl Future) -> (usize, usize) {
    let (_fixture, pool) = database().await;
    let calls = Arc::new(AtomicUsize::new(0));
    let shared = (Arc::clone(work), Arc::clone(&calls));
    let run = consumer.run(&pool, stop, move |message| {
        let (work, calls) = shared.clone();
        calls.fetch_add(1, SeqCst);
        async move {
            let result = hot(message.source(), message.id(), 0, &work).await;
            work.returned.fetch_add(1, SeqCst);
            result
        }
    });
    run.await.unwrap();
    (calls.load(SeqCst), letters(&pool).await.len())
}

#[tokio::test]
async fn p18_time_in_the_queue_does_not_count_towards_a_calls_timeout() {
    // The backlog takes longer than the timeout.
    let broker = backlog(100);
    broker.publish_to("work", "hangs", &[], "");
    let consumer = Consumer::new("hot", broker.clone(), Id::Producer).timeout(Duration::from_secs(3));
    // The message that hangs has a second call, which records its timeout.
    assert_eq!(consume_hot(consumer, &Arc::default(), broker.settled()).await, (102, 1));
}

#[tokio::test]
async fn p18_a_stopping_consumer_does_not_work_through_its_queued_calls() {
    let work = Arc::new(Work::default());
    // More than the queue can take, so the calls that have finished compete with new ones.
    let consumer = Consumer::new("hot", backlog(600), Id::Producer).grace(Duration::from_mins(2));
    consume_hot(
        consumer,
        &work,
        until("some outcomes", async || work.returned.load(SeqCst) > 20),
    )
    .await;
    assert!(work.done.load(SeqCst) < 200, "{:?}", work.done);
}
