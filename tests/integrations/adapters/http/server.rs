//! A server whose endpoint inserts a row, and then does what the request's header `then` says.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::handler::Handler;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, request::Parts};
use axum::response::{AppendHeaders, IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Router, serve};
use idem_axum::{IdempotencyLayer, Transaction};
use idem_tests::Fixture;
use idem_tests::examples::PATIENCE;
use sqlx::Pool;
use tokio::sync::Semaphore;

use super::Db;
use crate::client::Request;

pub(super) struct Server {
    pub(super) pool: Pool<Db>,
    pub(super) pause: Arc<Pause>,
    address: SocketAddr,
    pub(super) fixture: Fixture<Db>,
}

/// Stops an endpoint after its write.
pub(super) struct Pause {
    reached: Semaphore,
    ended: Semaphore,
}

impl Pause {
    async fn hold(&self) {
        self.reached.add_permits(1);
        self.ended.acquire().await.unwrap().forget();
    }

    pub(super) async fn reached(&self) {
        let reached = tokio::time::timeout(PATIENCE, self.reached.acquire());
        reached.await.unwrap().unwrap().forget();
    }

    pub(super) fn end(&self) {
        self.ended.add_permits(1);
    }
}

/// The header `client` stands in for authentication.
pub(super) fn client(request: &Parts) -> Option<String> {
    Some(request.headers.get("client")?.to_str().ok()?.to_owned())
}

pub(super) fn layer(pool: &Pool<Db>) -> IdempotencyLayer<Db> {
    IdempotencyLayer::atomic(pool, "payments", client)
}

/// A router with this endpoint at the path of [`Server::request`].
pub(super) fn route<T: 'static>(endpoint: impl Handler<T, Arc<Pause>>) -> Router<Arc<Pause>> {
    Router::new().route("/v1/payments", post(endpoint))
}

impl Server {
    /// A server with a pool of two connections.
    pub(super) async fn start() -> Self {
        let fixture = Fixture::<Db>::new().await;
        let pool = fixture.pool(2).await;
        idem::migrate(&pool).await.unwrap();
        let table = sqlx::raw_sql("CREATE TABLE payments (cents integer NOT NULL)");
        table.execute(&pool).await.unwrap();
        let pause = Arc::new(Pause {
            reached: Semaphore::new(0),
            ended: Semaphore::new(0),
        });
        Self {
            address: listen(layer(&pool), Arc::clone(&pause)).await,
            pool,
            pause,
            fixture,
        }
    }

    pub(super) fn request(&self, key: &str) -> Request {
        Request {
            address: self.address,
            method: Method::POST,
            path: "/v1/payments".to_owned(),
            headers: vec![("client", "ann".into()), ("idempotency-key", key.into())],
            body: "100".into(),
        }
    }

    /// A request to another server with the same database.
    pub(super) async fn request_through(&self, layer: IdempotencyLayer<Db>, key: &str) -> Request {
        let address = listen(layer, Arc::clone(&self.pause)).await;
        Request {
            address,
            ..self.request(key)
        }
    }

    /// A request with the key `k1` to a server with this router.
    pub(super) async fn request_to(&self, router: Router<Arc<Pause>>) -> Request {
        Request {
            address: start(router.with_state(Arc::clone(&self.pause))).await,
            ..self.request("k1")
        }
    }

    /// A pool whose one connection is open and idle, and which does not wait long for it.
    pub(super) async fn impatient_pool(&self) -> Pool<Db> {
        let options = self.fixture.options(1).test_before_acquire(false);
        let options = options.acquire_timeout(Duration::from_millis(500));
        let pool = options.connect_lazy(&self.fixture.url).unwrap();
        // On a busy machine, connecting may take longer than the pool waits.
        while matches!(pool.acquire().await, Err(sqlx::Error::PoolTimedOut)) {}
        while pool.num_idle() < pool.size() as usize {
            tokio::task::yield_now().await;
        }
        pool
    }

    pub(super) async fn payments(&self) -> i64 {
        let count = sqlx::query_scalar("SELECT count(*) FROM payments");
        count.fetch_one(&self.pool).await.unwrap()
    }
}

async fn listen(layer: IdempotencyLayer<Db>, pause: Arc<Pause>) -> SocketAddr {
    let api = Router::new()
        .route("/payments", post(pay).put(pay).get(async || "a list"))
        .route("/refunds", post(pay))
        .route("/unsafe-get", get(pay))
        .route_layer(layer)
        .with_state(pause);
    start(Router::new().nest("/v1", api.clone()).nest("/v2", api)).await
}

async fn start(router: Router) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { serve(listener, router).await });
    address
}

pub(super) async fn pay(
    State(pause): State<Arc<Pause>>,
    mut tx: Transaction<Db>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let insert = sqlx::query("INSERT INTO payments VALUES (100)");
    insert.execute(&mut *tx).await.unwrap();
    let count = sqlx::query_scalar("SELECT count(*) FROM payments");
    let count: i64 = count.fetch_one(&mut *tx).await.unwrap();
    let header = |name| headers.get(name).map(|value| value.to_str().unwrap());
    let status = header("status").map_or(StatusCode::CREATED, |status| status.parse().unwrap());
    let note = HeaderValue::from_bytes(b"caf\xe9").unwrap();
    let mut answer = Body::from([count.to_string().as_bytes(), b"\xff\0"].concat());
    let mut notes = vec![("note", note), ("note", HeaderValue::from(count))];
    let filler = || vec![b'x'; str::from_utf8(&body).unwrap().parse().unwrap()];
    if header("keep").is_some() {
        tx.keep();
    }
    match header("then") {
        None => {}
        Some("pause") => pause.hold().await,
        Some("panic") => panic!("the endpoint panics"),
        Some("discard") => tx.discard(),
        Some("publish") => drop(tx.publish(idem::Event::new("paid", &count)).await.unwrap()),
        Some("fill") => answer = Body::from(filler()),
        Some("stream") => {
            answer = Body::from_stream(futures_util::stream::repeat(Ok::<_, String>("more".repeat(1000))));
        }
        Some("break") => answer = Body::from_stream(futures_util::stream::iter([Ok("half"), Err("broken")])),
        Some("header") => notes.push(("note", HeaderValue::from_bytes(&filler()).unwrap())),
        Some("spawn") => drop(tokio::spawn(async move {
            pause.hold().await;
            drop(tx);
        })),
        Some(sql) => drop(sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut *tx).await),
    }
    (status, [("set-cookie", "session=secret")], AppendHeaders(notes), answer).into_response()
}
