//! Three processes of one service, behind a proxy that takes turns among them and adds a prefix to their path.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use idem_tests::examples::Process;
use tokio::task::block_in_place;

use crate::http::Site;

pub(crate) const PREFIX: &str = "/ops/idem";

/// Has the database's URL in a process that is to be a replica, and that replica's number.
pub(crate) const URL: &str = "IDEM_REPLICA_URL";
pub(crate) const NUMBER: &str = "IDEM_REPLICA_NUMBER";

pub(crate) struct Balancer {
    /// The proxy. Its paths start with the [`PREFIX`].
    pub(crate) site: Site,
    _replicas: Vec<Process>,
}

impl Balancer {
    /// Runs the calling test again in three processes, where it has to serve, and to print its admin address.
    pub(crate) async fn start(url: &str) -> Self {
        let test = std::thread::current().name().unwrap().to_owned();
        let mut replicas = Vec::new();
        let mut addresses = Vec::new();
        for number in ["0", "1", "2"] {
            let mut command = Command::new(std::env::current_exe().unwrap());
            command
                .args([&test, "--exact", "--nocapture"])
                .env(URL, url)
                .env(NUMBER, number);
            let mut replica = Process::start(&mut command, number);
            addresses.push(block_in_place(|| {
                let line = replica.wait_for("its address", |line| line.contains("serving at "));
                line.rsplit(' ').next().unwrap().to_owned()
            }));
            replicas.push(replica);
        }
        let addresses = Arc::new(addresses);
        let turn = Arc::new(AtomicUsize::new(0));
        let proxy = move |request: Request| {
            let address = addresses[turn.fetch_add(1, Ordering::Relaxed) % addresses.len()].clone();
            async move { forward(request, &address).await.into_response() }
        };
        Self {
            site: Site::serve(Router::new().fallback(proxy)).await,
            _replicas: replicas,
        }
    }
}

/// Like most proxies, this one knows nothing outside its prefix, and replaces the host.
async fn forward(mut request: Request, address: &str) -> Result<axum::response::Response, StatusCode> {
    let path = request.uri().to_string();
    let path = path.strip_prefix(&format!("{PREFIX}/")).ok_or(StatusCode::NOT_FOUND)?;
    *request.uri_mut() = format!("http://{address}/console/{path}").parse().unwrap();
    let host = request.headers_mut().remove("host").unwrap();
    request.headers_mut().insert("x-forwarded-host", host);
    let response = Client::builder(TokioExecutor::new())
        .build_http()
        .request(request)
        .await;
    Ok(response.map_err(|_| StatusCode::BAD_GATEWAY)?.map(Body::new))
}
