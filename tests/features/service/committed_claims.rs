//! On MySQL and MariaDB, a handler whose stored procedure commits the claim, and then fails.

use std::future::{Ready, ready};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use axum::body::{Body, to_bytes};
use axum::http::Request;
use idem::effects::{EffectKey, Failed, Provider};
use idem::operator::{Actions, Operator, Table};
use idem::replicas::Replicas;
use idem_axum::{IdempotencyKey, Reply, endpoint};
use idem_consume::service::{Call, Harness};
use idem_consume::{Message, Order};
use sqlx::{MySql, MySqlConnection, MySqlPool};
use tower::ServiceExt as _;

use super::hazards::assert_has;
use super::*;

const MESSAGES: usize = 20;
const PAYLOAD: &[u8] = br#"{"key": "a"}"#;

/// The procedure writes in its second transaction, because MySQL lets it write in its first.
const TABLES: &str = "CREATE TABLE bookings (id varchar(20) NOT NULL); \
    CREATE PROCEDURE book(id varchar(20)) BEGIN START TRANSACTION; COMMIT; \
    START TRANSACTION; INSERT INTO bookings VALUES (id); COMMIT; END";

#[derive(Clone, Default)]
struct Books {
    is_fixed: Arc<AtomicBool>,
    has_begun: Arc<AtomicBool>,
    /// While this is locked, no body gets to its statement.
    gate: Arc<tokio::sync::RwLock<()>>,
    largest_batch: Arc<AtomicUsize>,
}

impl Books {
    async fn book(&self, tx: &mut MySqlConnection, id: &str) -> anyhow::Result<()> {
        self.has_begun.store(true, SeqCst);
        drop(self.gate.read().await);
        if id == "first" {
            return Ok(());
        }
        let sql = if self.is_fixed.load(SeqCst) {
            "INSERT INTO bookings VALUES (?)"
        } else {
            "CALL book(?)"
        };
        sqlx::query(sql).bind(id).execute(tx).await?;
        Ok(())
    }
}

#[idempotent(key = "id", consumer = "single-books", retain = "forever")]
async fn single(tx: &mut MySqlConnection, id: MessageId, State(books): State<Books>) -> anyhow::Result<()> {
    books.book(tx, &id).await
}

#[idempotent(key = "id", consumer = "grouped-books", coalesce, attempts = 3, retain = "forever")]
async fn grouped(tx: &mut MySqlConnection, id: MessageId, books: State<Books>) -> anyhow::Result<()> {
    books.book(tx, &id).await
}

#[idempotent(each = "id in ids", key = "id", consumer = "batched-books", retain = "forever")]
async fn batched(tx: &mut MySqlConnection, ids: Vec<MessageId>, State(books): State<Books>) -> anyhow::Result<()> {
    books.largest_batch.fetch_max(ids.len(), SeqCst);
    for id in &ids {
        books.book(tx, id).await?;
    }
    Ok(())
}

struct Shop {
    _fixture: Fixture<MySql>,
    pool: MySqlPool,
    broker: InMemory,
    books: Books,
}

type Way = fn(Consumer) -> Router<MySql, Books>;

impl Shop {
    async fn new() -> Self {
        let fixture = Fixture::<MySql>::new().await;
        let pool = fixture.pool(4).await;
        // The tests share a process, so each store has its own tenant.
        Tenant::new(fixture.name()).unwrap().assign(&pool).unwrap();
        sqlx::raw_sql(TABLES).execute(&pool).await.unwrap();
        DeadLetters::new(&pool).migrate().await.unwrap();
        Self {
            _fixture: fixture,
            pool,
            broker: InMemory::new(),
            books: Books::default(),
        }
    }

    fn publish_all(&self) {
        for number in 0..MESSAGES {
            self.broker.publish(&format!("m{number}"), PAYLOAD);
        }
    }

    fn consumer(&self) -> Consumer {
        Consumer::new("orders", self.broker.clone(), Id::Producer)
    }

    fn service(&self, way: Way) -> Service<MySql, Books> {
        let service = Service::new(&self.pool, "tests").waive("durability");
        service.state(self.books.clone()).consume(way(self.consumer()))
    }

    async fn count(&self, table: &str) -> usize {
        let select = sqlx::AssertSqlSafe(format!("SELECT count(*) FROM {table}"));
        let count: i64 = sqlx::query_scalar(select).fetch_one(&self.pool).await.unwrap();
        count.try_into().unwrap()
    }

    async fn assert_all_are_dead_letters(&self) {
        let table = DeadLetters::new(&self.pool);
        let letters = table.list(&Filter::all(), 100).await.unwrap();
        assert_eq!((letters.len(), self.count("bookings").await), (MESSAGES, 0));
        for letter in letters {
            assert_has(&letter.error, "`idem forget`");
            let contents = table.show(letter.id).await.unwrap().unwrap();
            assert_eq!(contents.received.payload(), PAYLOAD);
            assert_eq!(contents.done_by, [""; 0]);
        }
    }

    async fn replay(&self, way: Way) {
        DeadLetters::new(&self.pool).replay(&Filter::all()).await.unwrap();
        self.service(way).run_until_settled(&self.broker).await.unwrap();
    }

    async fn forget_all(&self, consumer: &str) {
        let actions = Actions::new(&self.pool, "tests");
        let operator = Operator::new(&self.pool);
        for number in 0..MESSAGES {
            let claims = operator.find(Table::Plain, consumer, &format!("m{number}")).await;
            let plan = actions.plan_forget(&claims.unwrap()).await.unwrap();
            assert!(actions.apply_forget(&plan).await.unwrap().is_complete());
        }
    }

    /// Runs a service, and then repairs its dead letters. Its first message succeeds, but only once `together` calls have
    /// begun, so that those can share a transaction.
    async fn fail_and_repair(&self, consumer: &str, together: usize, way: Way) {
        let _turn = TURN.lock().await;
        let gate = self.books.gate.write().await;
        let begun = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&begun);
        let service = self.service(way).around(move |call: Call| {
            counted.fetch_add(1, SeqCst);
            call.run()
        });
        let monitor = service.monitor();
        let story = async {
            self.broker.publish("first", PAYLOAD);
            until("the first body", async || self.books.has_begun.load(SeqCst)).await;
            self.publish_all();
            until("the calls", async || begun.load(SeqCst) >= together).await;
            drop(gate);
            let mut calls = (0, 0);
            until("a report of all calls", async || {
                let replicas = Replicas::read(&self.pool).await.unwrap();
                let loads = replicas.processes.iter().flat_map(|process| &process.report.loads);
                calls = loads.fold((0, 0), |sum, load| (sum.0 + load.succeeded, sum.1 + load.failed));
                calls.0 + calls.1 > MESSAGES as u64
            })
            .await;
            assert_eq!(calls, (1, MESSAGES as u64), "successes and failures");
            self.broker.settled().await;
        };
        Box::pin(service.run_until(story)).await.unwrap();
        assert_has(&monitor.health().findings.concat(), "stored procedure");
        self.assert_all_are_dead_letters().await;

        self.books.is_fixed.store(true, SeqCst);
        self.replay(way).await;
        self.assert_all_are_dead_letters().await;

        self.forget_all(consumer).await;
        self.replay(way).await;
        assert_eq!(self.count("idem_dead_letters").await, 0);
        assert_eq!(self.count("bookings").await, MESSAGES);
    }
}

#[tokio::test]
async fn p15_a_message_with_a_committed_claim_stays_a_dead_letter_until_the_claim_is_forgotten() {
    let shop = Shop::new().await;
    Box::pin(shop.fail_and_repair("single-books", 1, |consumer| consumer.on("#", single))).await;
}

#[tokio::test]
async fn p15_messages_that_share_a_transaction_become_dead_letters_if_they_commit_their_claims_alone() {
    let shop = Shop::new().await;
    Box::pin(shop.fail_and_repair("grouped-books", MESSAGES, |consumer| consumer.on("#", grouped))).await;
}

#[tokio::test]
async fn p15_each_message_of_a_batch_that_has_committed_its_claims_becomes_a_dead_letter() {
    let unordered: Way = |consumer| consumer.on("#", batched);
    let ordered: Way = |consumer| consumer.order(Order::Field("/key")).on("#", batched);
    for way in [unordered, ordered] {
        let shop = Shop::new().await;
        Box::pin(shop.fail_and_repair("batched-books", 10, way)).await;
        assert!(shop.books.largest_batch.load(SeqCst) > 1);
    }
}

#[tokio::test]
async fn p13_a_job_that_has_committed_its_claim_is_repaired_without_calling_its_effect_again() {
    const BANK: Provider = Provider::keyed(Duration::from_hours(24));
    static CHARGES: AtomicUsize = AtomicUsize::new(0);
    fn charge(_: &EffectKey) -> Ready<Result<usize, Failed>> {
        ready(Ok(CHARGES.fetch_add(1, SeqCst)))
    }
    #[idempotent(key = "id", consumer = "charged-books", redelivery = "1h", retain = "2d")]
    async fn charged(
        tx: &mut MySqlConnection,
        id: MessageId,
        State(books): State<Books>,
        #[effect(via = "BANK", call = "charge(key)")] number: usize,
    ) -> anyhow::Result<()> {
        books.book(tx, &number.to_string()).await
    }
    let _turn = TURN.lock().await;
    let shop = Shop::new().await;
    let pool = shop.pool.clone();
    let books = shop.books.clone();
    let mut app = Harness::new(move || Service::new(&pool, "tests").state(books.clone()).on("book", charged)).await;
    app.allow_letters(usize::MAX);
    app.send("m0", Event::new("book", &())).await;
    assert_has(&app.letters().await[0].error, "`idem forget` for the message `m0`");

    shop.books.is_fixed.store(true, SeqCst);
    let table = DeadLetters::new(&shop.pool);
    table.replay(&Filter::all()).await.unwrap();
    assert_eq!((app.letters().await.len(), shop.count("bookings").await), (1, 0));
    shop.forget_all("charged-books").await;
    table.replay(&Filter::all()).await.unwrap();
    assert_eq!((app.letters().await.len(), shop.count("bookings").await), (0, 1));
    assert_eq!(CHARGES.load(SeqCst), 1);
}

/// The closure's handler never sees the messages, so only its error can tell the loop.
#[tokio::test]
async fn p15_a_consumer_of_batches_keeps_the_dead_letters_of_committed_claims_until_they_are_forgotten() {
    let shop = Shop::new().await;
    shop.publish_all();
    let pool = shop.pool.clone();
    let books = shop.books.clone();
    let deliver = move |messages: Vec<Message<MySql>>| {
        let ids = messages.iter().map(|message| MessageId(message.id().to_owned()));
        let ids = ids.collect();
        let pool = pool.clone();
        let books = State(books.clone());
        async move { batched(&pool, ids, books).await }
    };
    let running = shop
        .consumer()
        .run_batches(&shop.pool, shop.broker.settled(), 8, deliver);
    Box::pin(running).await.unwrap();
    shop.assert_all_are_dead_letters().await;

    shop.books.is_fixed.store(true, SeqCst);
    DeadLetters::new(&shop.pool).replay(&Filter::all()).await.unwrap();
    let worker = DeadLetters::worker(&shop.pool).on("orders", |_| async { anyhow::Ok(()) });
    assert_eq!(worker.run_once().await.unwrap().done, 0);
}

#[tokio::test]
async fn p3_an_endpoint_that_has_committed_its_claim_answers_500() {
    #[idempotent(
        key = "request.of(1)",
        consumer = "book-requests",
        fingerprint = "request.of(1).1",
        replay
    )]
    async fn request(tx: &mut MySqlConnection, request: IdempotencyKey) -> anyhow::Result<Reply<()>> {
        Books::default().book(tx, "request").await?;
        Ok(Reply(axum::http::StatusCode::CREATED, ()))
    }
    let shop = Shop::new().await;
    let app = axum::Router::new().route("/", axum::routing::post(endpoint(&shop.pool, request)));
    for detail in ["may have taken effect", "Do not repeat it"] {
        let request = Request::post("/").header("idempotency-key", "k");
        let response = app.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(response.status(), 500);
        let body = to_bytes(response.into_body(), 10_000).await.unwrap();
        assert_has(str::from_utf8(&body).unwrap(), detail);
    }
}
