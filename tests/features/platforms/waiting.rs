//! Requests that arrive after a service has opened its port, and before it has started.

use std::io::Read as _;
use std::net::SocketAddr;
use std::sync::{LazyLock, Mutex};

use axum::routing::get;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use idem_tests::Fixture;
use idem_tests::examples::PATIENCE;
use sqlx::Postgres;
use sqlx::pool::PoolConnection;
use tempfile::NamedTempFile;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::{Running, execute, shop};

/// The warnings of all tests in this process.
static LOG: LazyLock<NamedTempFile> = LazyLock::new(|| {
    let log = NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
    subscriber.with_writer(Mutex::new(log.reopen().unwrap())).init();
    log
});

/// A service that cannot start until the test gives back its pool's only connection.
struct Starting {
    address: SocketAddr,
    running: Running,
    connection: Option<PoolConnection<Postgres>>,
    fixture: Fixture<Postgres>,
}

impl Starting {
    async fn new() -> Self {
        LazyLock::force(&LOG);
        let fixture = Fixture::new().await;
        let pool = fixture.pool(1).await;
        // Create the tables now, so that the start is quick once it has the connection.
        Running::start(shop(&fixture, &pool)).await.stop().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self {
            address: listener.local_addr().unwrap(),
            connection: Some(pool.acquire().await.unwrap()),
            running: Running::spawn(shop(&fixture, &pool).serve_on(listener, router())),
            fixture,
        }
    }

    fn warnings(&self) -> usize {
        let log = std::fs::read_to_string(LOG.path()).unwrap();
        let own = log.lines().filter(|line| line.contains(self.fixture.name()));
        own.filter(|line| line.contains("requests get a 503")).count()
    }
}

fn router() -> axum::Router {
    axum::Router::new().route("/", get(async || ()).post(async || ()))
}

async fn send(address: SocketAddr, method: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("{method} / HTTP/1.0\r\ncontent-length: 0\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

/// Sends a POST, and returns once a later GET has been served.
async fn post(address: SocketAddr) -> TcpStream {
    let waiting = send(address, "POST").await;
    assert_eq!(status(send(address, "GET").await).await, 200);
    waiting
}

async fn status(mut stream: TcpStream) -> u16 {
    let mut answer = String::new();
    let read = stream.read_to_string(&mut answer);
    timeout(PATIENCE, read).await.unwrap().unwrap();
    answer[9..12].parse().unwrap()
}

#[tokio::test]
async fn p16_a_post_that_arrives_during_the_start_is_served_after_it() {
    let mut starting = Starting::new().await;
    let waiting = post(starting.address).await;
    starting.connection = None;
    assert_eq!(status(waiting).await, 200);
    assert_eq!(starting.warnings(), 0);
    starting.running.stop().await;
}

#[tokio::test]
async fn p16_posts_get_a_503_with_one_warning_if_the_start_takes_too_long() {
    let starting = Starting::new().await;
    for waiting in [post(starting.address).await, post(starting.address).await] {
        assert_eq!(status(waiting).await, 503);
    }
    assert_eq!(starting.warnings(), 1);
    starting.running.stop().await;
}

/// Both ends of each connection are in this process, so it needs more than 1,024 file descriptors.
#[tokio::test]
async fn p16_a_post_gets_a_503_at_once_if_512_are_waiting() {
    let mut starting = Starting::new().await;
    let mut answers = FuturesUnordered::new();
    for _ in 0..513 {
        answers.push(status(send(starting.address, "POST").await));
    }
    assert_eq!(answers.next().await, Some(503));
    starting.connection = None;
    assert_eq!(answers.collect::<Vec<_>>().await, [200; 512]);
    starting.running.stop().await;
}

/// Expects a 503 without letting the runtime do anything more, as if the process had exited.
fn assert_is_refused(waiting: TcpStream) {
    let mut answer = [0; 12];
    waiting.into_std().unwrap().read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"HTTP/1.0 503");
}

#[tokio::test]
async fn p16_a_waiting_post_has_its_503_before_a_service_that_is_stopped_during_the_start_returns() {
    let fixture = Fixture::new().await;
    let pool = fixture.pool(1).await;
    let _connection = pool.acquire().await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();

    let mut waiting = None;
    let stop = async { waiting = Some(post(address).await) };
    let service = shop(&fixture, &pool).serve_on(listener, router());
    timeout(PATIENCE, service.run_until(stop)).await.unwrap().unwrap();
    assert_is_refused(waiting.unwrap());
}

#[tokio::test]
async fn p16_a_waiting_post_has_its_503_before_a_service_that_fails_to_start_returns() {
    let fixture = Fixture::new().await;
    let pool = fixture.pool(1).await;
    execute(&pool, "CREATE TABLE processed_messages (of_another_program int)").await;
    let connection = pool.acquire().await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();

    let mut waiting = None;
    let never = async {
        waiting = Some(post(address).await);
        drop(connection);
        std::future::pending::<()>().await;
    };
    let service = shop(&fixture, &pool).serve_on(listener, router());
    timeout(PATIENCE, service.run_until(never)).await.unwrap().unwrap_err();
    assert_is_refused(waiting.unwrap());
}
