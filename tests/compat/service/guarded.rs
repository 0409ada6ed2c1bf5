//! A service with a named sender, an endpoint and a change that an operator has accepted. Its data is checked in for each
//! release that has declarations.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::Path;
use axum::http::{Request, StatusCode};
use axum::routing::post;
use idem::declarations::Records;
use idem::effects::{EffectKey, Failed, Provider};
use idem::operator::Actions;
use idem::{Tx, idempotent};
use idem_axum::{IdempotencyKey, Reply, endpoint};
use idem_consume::inbox::{Acceptance, Verified, Webhook};
use idem_consume::service::{MessageId, State};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Inbox, Service};
use sqlx::Pool;
use tower::ServiceExt as _;

use super::{Db, data};

/// The provider remembers keys for as long as this test will run.
const BANK: Provider = Provider::keyed(Duration::from_hours(24 * 365 * 100));

/// The ids and the keys that the handlers and the provider have seen.
#[derive(Clone, Default)]
struct Seen {
    loses_answers: bool,
    texts: Arc<Mutex<Vec<String>>>,
}

impl Seen {
    fn note(&self, text: impl Into<String>) {
        self.texts.lock().unwrap().push(text.into());
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.texts.lock().unwrap())
    }

    async fn charge(&self, key: &EffectKey) -> Result<(), Failed> {
        tokio::task::yield_now().await;
        self.note(key.to_string());
        if self.loses_answers {
            return Err(Failed::unknown("no answer"));
        }
        Ok(())
    }
}

#[idempotent(key = "id", consumer = "credits", retain = "forever")]
async fn credit(_: &mut Tx<'_, Db>, MessageId(id): MessageId, State(seen): State<Seen>) -> anyhow::Result<()> {
    seen.note(&*id);
    Ok(())
}

#[idempotent(key = "id", consumer = "shipments", retain = "forever")]
async fn ship(_: &mut Tx<'_, Db>, MessageId(id): MessageId, State(seen): State<Seen>) -> anyhow::Result<()> {
    seen.note(&*id);
    Ok(())
}

#[idempotent(
    key = "request.of(\"ann\")",
    consumer = "charges",
    fingerprint = "invoice",
    replay,
    retain = "forever"
)]
async fn pay(
    _: &mut Tx<'_, Db>,
    request: IdempotencyKey,
    Path(invoice): Path<u32>,
    axum::extract::State(seen): axum::extract::State<Seen>,
    #[effect(via = "BANK", call = "seen.charge(key)")] _charge: (),
) -> anyhow::Result<Reply<u32>> {
    Ok(Reply(StatusCode::CREATED, invoice))
}

struct Program {
    pool: Pool<Db>,
    inbox: Inbox<Db>,
    broker: InMemory,
    routes: axum::Router,
    seen: Seen,
}

impl Program {
    fn new(pool: &Pool<Db>, seen: Seen) -> Self {
        let verify = async |request: Request<Bytes>| {
            let id = String::from_utf8(request.body().to_vec()).unwrap();
            Ok(Acceptance::new([Verified::new(id, "paid")]))
        };
        let inbox = Inbox::new(pool, "payments");
        let routes = axum::Router::new()
            .route("/bank", inbox.webhook(Webhook::from_fn(verify).name("bank").unwrap()))
            .route("/pay/{invoice}", post(endpoint(pool, pay)));
        Self {
            pool: pool.clone(),
            inbox,
            broker: InMemory::new(),
            routes: routes.with_state(seen.clone()),
            seen,
        }
    }

    /// Runs the service until it has nothing to do. The versions of the program differ in where an order's id is.
    async fn run(&self, order_id: Id) -> Result<(), idem_consume::Error> {
        let service = Service::new(&self.pool, "shop").state(self.seen.clone());
        let service = service
            .consume(self.inbox.consumer().on("bank:paid", credit))
            .consume(Consumer::new("orders", self.broker.clone(), order_id).on("order", ship));
        let service = service.pruner(None).waive("shared-consumer").waive("tenants");
        service.run_until_settled(&self.broker).await
    }

    async fn post(&self, path: &str, body: &'static str) -> u16 {
        let request = Request::post(path).header("idempotency-key", "k1");
        let response = self.routes.clone().oneshot(request.body(Body::from(body)).unwrap());
        response.await.unwrap().status().as_u16()
    }
}

/// Fills an empty database.
async fn write(pool: &Pool<Db>) {
    let seen = Seen {
        loses_answers: true,
        ..Seen::default()
    };
    let program = Program::new(pool, seen);
    program.inbox.migrate().await.unwrap();
    assert_eq!(program.post("/bank", "evt_1").await, 204);
    program.broker.publish_to("order", "order_1", &[], "{}");
    program.run(Id::Producer).await.unwrap();

    // The next version is refused, and an operator accepts its change.
    program.run(Id::Field("/id")).await.unwrap_err();
    let changes = Records::read(pool).await.unwrap().changes;
    let names: Vec<String> = changes.into_iter().map(|change| change.name).collect();
    assert_eq!(names.len(), 1);
    Actions::new(pool, "ops").accept(&names).await.unwrap();

    // A webhook waits, and a request's key is reserved for a charge whose answer was lost.
    assert_eq!(program.post("/bank", "evt_2").await, 204);
    assert_eq!(program.post("/pay/7", "").await, 503);
}

#[tokio::test]
async fn p17_declarations_acceptances_senders_and_reservations_of_earlier_releases_still_hold() {
    idem::effects::set_namespace("shop");
    for dump in data::dumps("guarded", write).await {
        let (_fixture, pool) = data::load(&dump).await;
        let program = Program::new(&pool, Seen::default());

        // The unchanged program starts, and knows the sender's and the broker's earlier messages.
        assert_eq!(program.post("/bank", "evt_1").await, 204);
        program.broker.publish_to("order", "order_1", &[], "{}");
        program.run(Id::Producer).await.unwrap();
        assert_eq!(program.seen.take(), ["bank:evt_2"]);

        // Only the change that was accepted starts.
        let refusal = program.run(Id::Header("id")).await.unwrap_err().to_string();
        assert!(refusal.contains("id header:id"), "{refusal}");
        program.run(Id::Field("/id")).await.unwrap();

        // The key is still bound to its request, whose call is repeated under the provider's same key.
        assert_eq!(program.post("/pay/8", "").await, 422);
        assert_eq!(program.post("/pay/7", "").await, 201);
        let calls = program.seen.take();
        assert!(calls.len() == 1 && dump.contains(&calls[0]), "{calls:?}");
    }
}
