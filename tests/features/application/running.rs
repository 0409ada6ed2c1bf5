//! A service that runs on a real port, and a client that writes its requests by hand.

use std::net::SocketAddr;

use idem::Tenant;
use idem_consume::Service;
use idem_consume::service::{Monitor, admin};
use idem_tests::consuming::until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::Db;
use super::world::{Bank, World};

pub(super) const PAY: &str =
    "POST /ann/payments HTTP/1.0\r\nidempotency-key: k\r\ncontent-type: application/json\r\ncontent-length: 1\r\n\r\n5";

pub(super) struct Running {
    pub(super) address: SocketAddr,
    pub(super) monitor: Monitor,
    stop: CancellationToken,
    task: JoinHandle<Result<(), idem_consume::Error>>,
}

impl Running {
    /// Runs the service, which serves the router if there is one.
    pub(super) async fn start(world: &World, service: Service<Db, Bank>, router: Option<axum::Router>) -> Self {
        let tenant = Tenant::new(world.fixture.name()).unwrap();
        let mut service = service.tenant(&tenant).waive("durability").waive("in-memory");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let monitor = service.monitor();
        let stop = CancellationToken::new();
        if let Some(router) = router {
            service = service.serve_on(listener, router.merge(admin::router([monitor.clone()])));
        }
        Self {
            task: tokio::spawn(service.run_until(stop.clone().cancelled_owned())),
            address,
            monitor,
            stop,
        }
    }

    pub(super) async fn started(self) -> Self {
        until("the start", async || self.monitor.health().is_healthy()).await;
        self
    }

    pub(super) async fn begin_stop(&self) {
        self.stop.cancel();
        until("a closed port", async || {
            TcpStream::connect(self.address).await.is_err()
        })
        .await;
    }

    pub(super) async fn end(self) {
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
    }
}

pub(super) async fn send(address: SocketAddr, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

pub(super) async fn answer(mut stream: TcpStream) -> (u16, String) {
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    (answer[9..12].parse().unwrap(), answer)
}

pub(super) async fn fetch(address: SocketAddr, path: &str) -> (u16, String) {
    answer(send(address, &format!("GET {path} HTTP/1.0\r\n\r\n")).await).await
}
