//! The console of a service that runs in three processes, on one database.

use std::time::Duration;

use idem::error::Marked;
use idem::failures::{Filter, State};
use idem::{Event, Policy, Tx, idempotent};
use idem_console::{Access, Console};
use idem_consume::service::{Json, MessageId};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Inbox, Service};
use sqlx::pool::PoolOptions;

use super::Db;
use crate::balancer::{self, Balancer, PREFIX};
use crate::http::TOKEN;
use crate::store::Store;
use crate::until;

#[idempotent(key = "id", consumer = "payments", attempts = 5, retain = "forever")]
async fn pay(tx: &mut Tx<'_, Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    let status: i64 = sqlx::query_scalar("SELECT status FROM provider")
        .fetch_one(&mut **tx)
        .await?;
    let error = format!("the payment provider answered HTTP {status}");
    match status {
        200 => {}
        503 => return Err(Marked::outage(error).into()),
        _ => return Err(Marked::permanent(error).into()),
    }
    sqlx::query("UPDATE provider SET paid = paid + 1")
        .execute(&mut **tx)
        .await?;
    Ok(())
}

#[idempotent(key = "order", consumer = "stock", attempts = 9, retain = "forever")]
async fn reserve(tx: &mut Tx<'_, Db>, Json(order): Json<String>) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(&mut **tx).await?;
    Err(Marked::transient(format!("the warehouse has no <pallet> for {order}")).into())
}

/// In a replica's process, serves until that is killed. Otherwise starts three of them.
pub(crate) async fn start() -> (Store<Db>, Balancer) {
    if let Ok(url) = std::env::var(balancer::URL) {
        Box::pin(serve(&url)).await;
    }
    let store = Store::<Db>::new().await;
    Inbox::new(&store.pool, "orders").migrate().await.unwrap();
    store
        .execute("CREATE TABLE provider (status bigint, paid bigint)")
        .await;
    store.execute("INSERT INTO provider VALUES (402, 0)").await;
    let balancer = Balancer::start(&store.url()).await;
    (store, balancer)
}

async fn serve(url: &str) {
    let pool = PoolOptions::<Db>::new().max_connections(5).connect(url).await.unwrap();
    let broker = InMemory::new();
    let hour = Duration::from_hours(1);
    if std::env::var(balancer::NUMBER).unwrap() == "0" {
        broker.publish_to("reserve", "from-the-broker", &[], "\"order-1\"");
    }
    let four_and_a_pause = Policy::new()
        .immediate(3)
        .backoff(hour, hour)
        .jitter(0)
        .without_breaker();
    let direct = Consumer::new("direct", broker, Id::Producer).policy(&four_and_a_pause);
    let queued = Inbox::new(&pool, "warehouse").consumer().policy(&four_and_a_pause);
    let orders = Inbox::new(&pool, "orders").consumer();
    let console = Console::new(&pool).name("shop-production").base_path(PREFIX).unwrap();
    let service = Service::new(&pool, "test")
        .consume(direct.on("reserve", reserve))
        .consume(queued.on("reserve", reserve))
        .consume(orders.policy(&Policy::new()).on("pay", pay))
        .replay_every(Duration::from_millis(200))
        .waive("durability")
        .admin("127.0.0.1:0")
        .console(console, Access::token(TOKEN).unwrap());
    let monitor = service.monitor();
    let announce = async {
        until("the start", async || monitor.health().is_healthy()).await;
        println!("serving at {}", monitor.admin_address().unwrap());
        std::future::pending::<()>().await;
    };
    Box::pin(service.run_until(announce)).await.unwrap();
    unreachable!("the service has stopped");
}

/// Sends a message for each of these numbers, with the id `TOPIC-NUMBER`.
pub(crate) async fn send(store: &Store<Db>, (inbox, topic): (&str, &str), numbers: std::ops::Range<u32>) {
    let inbox = Inbox::new(&store.pool, inbox);
    let mut tx = store.pool.begin().await.unwrap();
    for number in numbers {
        let event = Event::new(topic, &format!("order-{number}"));
        inbox.send(&mut tx, &format!("{topic}-{number}"), event).await.unwrap();
    }
    tx.commit().await.unwrap();
}

/// How many letters are dead and how many are marked, and how many payments were made.
pub(crate) async fn counts(store: &Store<Db>) -> [u64; 3] {
    let letters = async |state| store.letters.count(&Filter::all().state(state)).await.unwrap();
    let paid: i64 = sqlx::query_scalar("SELECT paid FROM provider")
        .fetch_one(&store.pool)
        .await
        .unwrap();
    [
        letters(State::Dead).await,
        letters(State::Replay).await,
        paid.unsigned_abs(),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn p20_a_replay_job_can_be_watched_and_stopped_behind_a_load_balancer() {
    let (store, balancer) = start().await;
    let site = &balancer.site;
    send(&store, ("orders", "pay"), 0..6).await;
    until("six dead letters", async || counts(&store).await == [6, 0, 0]).await;
    let replay = format!("{PREFIX}/letters/replay");

    // The outage keeps the letters marked until the stop.
    store.execute("UPDATE provider SET status = 503").await;
    let started = site.post(&replay, &site.ask(&format!("{replay}?all=1"), 6).await).await;
    let job = started.header("location");
    site.wait_for(job, "<dt>Still marked</dt><dd>6</dd>").await;
    for _ in 0..3 {
        site.get(job)
            .await
            .has(200, &["Replaying…", "0 of 6 dead letters", ">Stop<"]);
    }
    site.post(&format!("{job}/stop"), "").await.has(303, &[]);
    for _ in 0..3 {
        site.get(job)
            .await
            .has(200, &["Replay stopped", "<dt>Unmarked</dt><dd>6</dd>"]);
    }
    assert_eq!(counts(&store).await, [6, 0, 0]);

    store.execute("UPDATE provider SET status = 200").await;
    for letter in store.letters.list(&Filter::all(), 6).await.unwrap() {
        let form = site.get(&format!("{PREFIX}/letters/{}", letter.id)).await.form();
        let clicked = site.post(&replay, &form).await;
        site.get(clicked.header("location"))
            .await
            .has(200, &["of 1 dead letter"]);
    }
    until("six payments", async || counts(&store).await == [0, 0, 6]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn p20_every_replica_shows_the_last_error_of_a_failing_message() {
    let (store, balancer) = start().await;
    send(&store, ("warehouse", "reserve"), 2..3).await;
    for (id, order) in [("from-the-broker", "order-1"), ("reserve-2", "order-2")] {
        let error = format!("the warehouse has no &lt;pallet&gt; for {order}");
        for search in [id, order] {
            let page = format!("{PREFIX}/message?id={search}");
            balancer.site.wait_for(&page, ">in 59m").await;
            for _ in 0..3 {
                let answer = balancer.site.get(&page).await;
                answer.has(200, &["failed 4 times", &error, "Next attempt", ">in 59m"]);
            }
        }
    }
    let page = format!("{PREFIX}/message?id=reserve-2");
    balancer.site.wait_for(&page, "failed, will be retried").await;
    let shown = store.idem("show stock order-1");
    assert!(
        shown.stderr.contains("after 4 failures") && shown.stderr.contains("no <pallet>"),
        "{shown:?}"
    );
}
