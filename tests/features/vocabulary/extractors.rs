//! `MessageId` as a key and a value, and axum's extractors in the handlers of messages.

use std::net::{Ipv4Addr, SocketAddr};

use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRef, State};
use axum::routing::post;
use idem::{Tenant, Tx, idempotent};
use idem_consume::service::{self, MessageId, Router};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};
use idem_tests::Fixture;
use idem_tests::consuming::{effects, letters, until};
use sqlx::{PgConnection, PgPool, Postgres};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

#[derive(serde::Deserialize)]
struct Payment {
    id: String,
    amount: i64,
}

#[derive(Clone)]
struct App {
    fee: i64,
}

struct Fee(i64);

impl FromRef<App> for Fee {
    fn from_ref(app: &App) -> Self {
        Self(app.fee)
    }
}

async fn write(tx: &mut PgConnection, text: String) -> anyhow::Result<()> {
    let insert = sqlx::query("INSERT INTO effects (id) VALUES ($1)");
    insert.bind(text).execute(tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "credits")]
async fn credit(tx: &mut Tx<Postgres>, id: MessageId, Json(payment): Json<Payment>) -> anyhow::Result<()> {
    sqlx::query("UPDATE accounts SET credits = credits + $1")
        .bind(payment.amount)
        .execute(tx)
        .await?;
    Ok(())
}

struct Test {
    fixture: Fixture<Postgres>,
    pool: PgPool,
    broker: InMemory,
}

impl Test {
    async fn new() -> Self {
        let fixture = Fixture::<Postgres>::new().await;
        let pool = fixture.pool(4).await;
        let tables = "CREATE TABLE effects (number bigserial, id text NOT NULL); \
                      CREATE TABLE accounts AS SELECT 0::bigint AS credits";
        sqlx::raw_sql(tables).execute(&pool).await.unwrap();
        let broker = InMemory::new();
        Self { fixture, pool, broker }
    }

    fn pay(&self, message: &str, payment: &str, amount: i64) {
        let payload = format!(r#"{{"id": "{payment}", "amount": {amount}}}"#);
        self.broker.publish(message, payload);
    }

    fn consumer(&self) -> Consumer {
        Consumer::new("payments", self.broker.clone(), Id::Producer)
    }

    fn service(&self) -> Service<Postgres, App> {
        let service = Service::new(&self.pool, "tests").tenant(&Tenant::new(self.fixture.name()).unwrap());
        service.waive("durability").state(App { fee: 30 })
    }

    /// Returns the effects, sorted.
    async fn settle(&self, routes: Router<Postgres, App>) -> Vec<String> {
        let service = self.service().consume(routes);
        service.run_until_settled(&self.broker).await.unwrap();
        let mut effects = effects(&self.pool).await;
        effects.sort();
        effects
    }

    async fn credits(&self) -> i64 {
        let select = sqlx::query_scalar("SELECT credits FROM accounts");
        select.fetch_one(&self.pool).await.unwrap()
    }
}

#[tokio::test]
async fn p2_a_handler_keyed_by_message_id_skips_a_duplicate() {
    let test = Test::new().await;
    for (message, amount) in [("m-1", 5), ("m-2", 70), ("m-1", 5)] {
        test.pay(message, "p", amount);
    }
    test.settle(test.consumer().on("#", credit)).await;
    assert_eq!(test.credits().await, 75);
}

#[tokio::test]
async fn p17_changing_how_a_handler_destructures_its_extractors_does_not_change_its_keys() {
    #[idempotent(key = "(id, payment.id)", consumer = "moved")]
    async fn before(
        tx: &mut Tx<'_, Postgres>,
        MessageId(id): MessageId,
        service::Json(payment): service::Json<Payment>,
    ) -> anyhow::Result<()> {
        write(tx, format!("before {id}")).await
    }
    #[idempotent(key = "(id, payment.id)", consumer = "moved")]
    async fn after(tx: &mut Tx<Postgres>, id: MessageId, payment: Json<Payment>) -> anyhow::Result<()> {
        write(tx, format!("after {id}")).await
    }
    let test = Test::new().await;
    test.pay("m|1", "p", 5);
    test.settle(test.consumer().on("#", before)).await;
    test.pay("m|1", "p", 5);
    test.pay("m|2", "p", 5);
    assert_eq!(
        test.settle(test.consumer().on("#", after)).await,
        ["after m|2", "before m|1"]
    );
}

#[tokio::test]
async fn a_message_id_binds_to_a_query_and_serializes_to_json_as_text() {
    #[idempotent(key = "id", consumer = "texts")]
    async fn store(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
        assert_eq!(id, "m-1");
        let insert = sqlx::query("INSERT INTO effects (id) VALUES ($1), ($2)");
        insert
            .bind(&id)
            .bind(serde_json::to_string(&id)?)
            .execute(&mut *tx)
            .await?;
        write(tx, id.to_uppercase()).await
    }
    let test = Test::new().await;
    test.pay("m-1", "p", 5);
    assert_eq!(
        test.settle(test.consumer().on("#", store)).await,
        ["\"m-1\"", "M-1", "m-1"]
    );
}

#[tokio::test]
async fn a_key_can_read_a_payload_field_through_axums_json_and_idems_json() {
    #[idempotent(key = "payment.id", consumer = "axum")]
    async fn axums(tx: &mut Tx<Postgres>, payment: Json<Payment>, app: State<App>) -> anyhow::Result<()> {
        write(tx, format!("axum {}", payment.amount - app.fee)).await
    }
    #[idempotent(key = "payment.id", consumer = "own")]
    async fn own(
        tx: &mut Tx<Postgres>,
        payment: service::Json<Payment>,
        app: service::State<App>,
    ) -> anyhow::Result<()> {
        write(tx, format!("own {}", payment.amount - app.fee)).await
    }
    let test = Test::new().await;
    test.pay("m-1", "p", 500);
    test.pay("m-2", "p", 500);
    let routes = test.consumer().on("#", axums).on("#", own);
    assert_eq!(test.settle(routes).await, ["axum 470", "own 470"]);
}

#[tokio::test]
async fn a_batch_handler_accepts_axums_json_and_state_extractors() {
    #[idempotent(each = "(id, _) in payments", key = "id", consumer = "batches")]
    async fn book(
        tx: &mut Tx<Postgres>,
        payments: Vec<(MessageId, Json<Payment>)>,
        State(fee): State<Fee>,
    ) -> anyhow::Result<()> {
        for (id, payment) in payments {
            write(tx, format!("{id} {}", payment.amount - fee.0)).await?;
        }
        Ok(())
    }
    let test = Test::new().await;
    for (message, amount) in [("m-1", 100), ("m-2", 200), ("m-1", 100)] {
        test.pay(message, "p", amount);
    }
    assert_eq!(test.settle(test.consumer().on("#", book)).await, ["m-1 70", "m-2 170"]);
}

#[tokio::test]
async fn an_empty_or_invalid_payload_is_dead_lettered_even_if_its_extractor_is_optional() {
    #[idempotent(key = "id", consumer = "options")]
    async fn note(
        tx: &mut Tx<Postgres>,
        id: MessageId,
        payment: Option<Json<Payment>>,
        raw: Bytes,
    ) -> anyhow::Result<()> {
        let amount = payment.map(|payment| payment.amount);
        write(tx, format!("{id} {amount:?} {}", raw.len())).await
    }
    let test = Test::new().await;
    test.pay("full", "p", 5);
    test.broker.publish("empty", "");
    test.broker.publish("wrong", r#"{"id": "p", "amount": "five"}"#);
    assert_eq!(test.settle(test.consumer().on("#", note)).await, ["full Some(5) 24"]);
    let letters = letters(&test.pool).await;
    assert_eq!(letters.len(), 2);
    assert!(letters.iter().any(|shown| shown.letter.error.contains("amount")));
}

#[tokio::test]
async fn an_http_endpoint_can_use_the_same_extractors_as_message_handlers() {
    async fn quote(State(fee): State<Fee>, Json(payment): Json<Payment>) -> String {
        format!("net {}", payment.amount - fee.0)
    }
    let test = Test::new().await;
    let address: SocketAddr = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let app = axum::Router::new().route("/", post(quote)).with_state(App { fee: 30 });
    let service = test.service().consume(test.consumer().on("#", credit));
    let service = service.serve(address, app).admin(([127, 0, 0, 1], 0));
    let monitor = service.monitor();
    let mut answer = String::new();
    let request = async {
        until("the start", async || monitor.health().is_healthy()).await;
        let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
        let request = "POST / HTTP/1.0\r\ncontent-type: application/json\r\ncontent-length: 22\r\n\r\n{\"id\":\"p\",\"amount\":50}";
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_to_string(&mut answer).await.unwrap();
    };
    service.run_until(request).await.unwrap();
    assert!(answer.ends_with("net 20"), "{answer}");
    assert_eq!(monitor.admin_address().unwrap().ip(), Ipv4Addr::LOCALHOST);
}

#[expect(dead_code, reason = "it only has to compile")]
fn every_listen_address_type_of_earlier_releases_is_still_accepted(
    service: Service<Postgres>,
    text: &String,
    any: impl Into<String>,
) {
    struct Own;

    impl From<Own> for String {
        fn from(_: Own) -> Self {
            "127.0.0.1:0".to_owned()
        }
    }

    let app = axum::Router::new;
    let service = service.serve(text, app()).serve(text.clone(), app());
    drop(service.serve(Own, app()).serve(any, app()));
}
