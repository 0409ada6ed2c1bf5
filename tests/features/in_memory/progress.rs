//! P16 through the loop's options: the timeout, the rate, the budget, and what the health says.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::error::Marked;
use idem::{Policy, idempotent};
use idem_consume::testing::InMemory;
use idem_consume::{Id, Limit, Message, Order};
use idem_tests::consuming::{database, effects, letters, until};
use sqlx::{PgConnection, Postgres};
use tokio::time::Instant;

use crate::{Act, bill_all, consumer, settled};

/// Long enough for a loaded machine to record a failure. A call that needs longer is only tried again.
const TIMEOUT: Duration = Duration::from_millis(500);
const PATIENCE: Duration = Duration::from_millis(300);

#[idempotent(key = "id", consumer = "hanging", attempts = 2)]
async fn hang(tx: &mut PgConnection, id: &str) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO effects (id) VALUES ($1)")
        .bind(id)
        .execute(tx)
        .await?;
    pending().await
}

#[tokio::test]
async fn p15_a_timeout_counts_towards_the_handlers_attempts() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    broker.publish("hangs", "");
    let handler = async |message: Message<Postgres>| hang(message.source(), message.id()).await;
    let consumer = consumer(&broker, Id::Producer).timeout(TIMEOUT);
    consumer.run(&pool, settled(&broker), handler).await.unwrap();
    let letter = &letters(&pool).await[0].letter;
    assert_eq!((letter.key.as_deref(), letter.attempts), (Some("hangs"), 2));
    assert!(letter.error.contains("after its timeout of 500ms"), "{}", letter.error);
    assert_eq!(effects(&pool).await, [""; 0]);
}

#[tokio::test]
async fn p15_the_retry_policy_counts_timeouts_if_the_handler_has_no_attempts_argument() {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    broker.publish("hangs", "");
    let handler = async |_| {
        CALLS.fetch_add(1, SeqCst);
        pending::<anyhow::Result<()>>().await
    };
    let consumer = consumer(&broker, Id::Producer).timeout(Duration::from_millis(20));
    consumer.run(&pool, settled(&broker), handler).await.unwrap();
    assert_eq!((CALLS.load(SeqCst), letters(&pool).await.len()), (3, 1));
}

#[tokio::test]
async fn p15_a_timeout_while_no_database_connection_is_available_does_not_count_as_an_attempt() {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let (database, pool) = database().await;
    let broker = InMemory::new();
    let narrow = database.pool(1).await;
    let handler = async |message: Message<Postgres>| {
        CALLS.fetch_add(1, SeqCst);
        hang(message.source(), message.id()).await
    };
    let consumer = consumer(&broker, Id::Producer).timeout(Duration::from_millis(20));
    let control = consumer.control();
    let stop = async {
        until("the start", async || control.health().is_connected).await;
        let _only = narrow.acquire().await.unwrap();
        broker.publish("waits", "");
        until("many calls", async || CALLS.load(SeqCst) >= 12).await;
        let counted = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM idem_attempts");
        assert_eq!(counted.fetch_one(&pool).await.unwrap(), 0);
        assert_eq!(control.health().unsettled, 1);
    };
    consumer.run(&narrow, stop, handler).await.unwrap();
}

#[tokio::test]
async fn a_timeout_in_a_batch_does_not_dead_letter_the_other_messages() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    for id in ["a", "hangs", "c"] {
        broker.publish(id, "");
    }
    let source = pool.clone();
    let handler = move |messages: Vec<Message<Postgres>>| {
        let acts: Vec<_> = messages
            .iter()
            .map(|message| (message.id().to_owned(), Act::Pay))
            .collect();
        let source = source.clone();
        async move {
            if acts.iter().any(|(id, _)| id == "hangs") {
                pending::<()>().await;
            }
            bill_all(&source, acts).await
        }
    };
    let consumer = consumer(&broker, Id::Producer).policy(&Policy::new().attempts(1));
    // The neighbours have one attempt each, which must end in time on a loaded machine too.
    let running = consumer
        .timeout(10 * TIMEOUT)
        .run_batches(&pool, settled(&broker), 10, handler);
    running.await.unwrap();
    assert_eq!((effects(&pool).await.len(), letters(&pool).await.len()), (2, 1));
}

#[tokio::test]
async fn a_rate_limit_spaces_deliveries_evenly_even_after_an_idle_period() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    let starts = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&starts);
    let handler = move |_| {
        noted.lock().unwrap().push(Instant::now());
        async { anyhow::Ok(()) }
    };
    let consumer = consumer(&broker, Id::Producer).rate(30, Duration::from_hours(1));
    let control = consumer.control();
    let stop = async {
        until("the start", async || control.health().is_connected).await;
        tokio::time::pause();
        tokio::time::sleep(Duration::from_mins(10)).await;
        (0..5).for_each(|_| broker.publish("m", ""));
        while starts.lock().unwrap().len() < 5 {
            assert_eq!(control.health().stall, None);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        tokio::time::resume();
    };
    consumer.run(&pool, stop, handler).await.unwrap();
    let starts = starts.lock().unwrap();
    let gaps: Vec<_> = starts
        .windows(2)
        .map(|pair| (pair[1] - pair[0]).as_secs_f64().round())
        .collect();
    assert_eq!(gaps, [120.0; 4]);
}

#[tokio::test]
async fn a_consumer_with_a_zero_rate_or_timeout_refuses_to_run() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    let new = || consumer(&broker, Id::Producer);
    for (consumer, setting) in [
        (new().rate(0, Duration::from_secs(1)), "`rate`"),
        (new().rate(1, Duration::MAX), "`rate`"),
        (new().timeout(Duration::ZERO), "`timeout`"),
    ] {
        let ran = consumer.run(&pool, pending::<()>(), async |_| anyhow::Ok(())).await;
        assert!(ran.unwrap_err().to_string().contains(setting));
    }
    broker.publish("m", "larger than the budget");
    let extreme = new()
        .timeout(Duration::MAX)
        .grace(Duration::MAX)
        .stall_after(Duration::MAX);
    let ran = extreme
        .max_bytes(0)
        .run(&pool, settled(&broker), async |_| anyhow::Ok(()));
    ran.await.unwrap();
}

#[tokio::test]
async fn p16_the_consumer_is_unhealthy_while_a_handler_hangs_or_its_loop_is_not_running() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    (0..10).for_each(|_| broker.publish("m", [0; 1000]));
    let consumer = consumer(&broker, Id::Producer).limit(&Limit::new(1)).max_bytes(2500);
    let control = consumer.control();
    let says = |reason| {
        control
            .health()
            .stall
            .is_some_and(|stall| stall.reason.contains(reason))
    };
    control.pause();
    assert!(says("is not running"));
    control.resume();
    let stop = async {
        until("a full budget", async || control.health().unsettled >= 3).await;
        until("the stall", async || says("a message is still in its handler")).await;
        let health = control.health();
        assert_eq!(
            (health.is_healthy(), health.is_connected, health.unsettled),
            (false, true, 3)
        );
    };
    let consumer = consumer.stall_after(PATIENCE).grace(Duration::ZERO);
    consumer
        .run(&pool, stop, |_| pending::<anyhow::Result<()>>())
        .await
        .unwrap();
    assert!(says("is not running"));
}

#[tokio::test]
async fn p16_a_long_retry_delay_is_healthy_until_it_blocks_another_message() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    broker.publish("first", "");
    let handler = async |_| Err::<(), _>(Marked::declined("later").retry_after(Duration::from_hours(3)));
    let consumer = consumer(&broker, Id::Producer).order(Order::Header("account"));
    let control = consumer.control();
    let stop = async {
        until("the start", async || control.health().is_connected).await;
        tokio::time::pause();
        tokio::time::sleep(Duration::from_mins(10)).await;
        let health = control.health();
        assert_eq!(health.stall, None);
        assert!(health.wait.unwrap().reason.contains("will be retried in 2h"));
        broker.publish("second", "");
        tokio::time::sleep(Duration::from_secs(1)).await;
        let reason = control.health().stall.unwrap().reason;
        assert!(
            reason.contains("1 with the same ordering key") && reason.contains("later"),
            "{reason}"
        );
        tokio::time::resume();
    };
    consumer.run(&pool, stop, handler).await.unwrap();
}
