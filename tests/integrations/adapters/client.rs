//! An HTTP client that opens a connection for each request, and closes it if the request is dropped.

use std::net::SocketAddr;

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Method};
use http_body_util::BodyExt as _;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use idem_tests::examples::PATIENCE;
use serde_json::Value;

#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) address: SocketAddr,
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) headers: Vec<(&'static str, Vec<u8>)>,
    pub(crate) body: Bytes,
}

impl Request {
    /// Replaces the header's values.
    pub(crate) fn with(self, name: &'static str, value: impl AsRef<[u8]>) -> Self {
        let mut request = self.without(name);
        request.headers.push((name, value.as_ref().to_vec()));
        request
    }

    pub(crate) fn without(mut self, name: &str) -> Self {
        self.headers.retain(|(other, _)| *other != name);
        self
    }

    pub(crate) fn to(self, method: Method, path: &str) -> Self {
        let path = path.to_owned();
        Self { method, path, ..self }
    }

    pub(crate) fn body(self, body: impl Into<Bytes>) -> Self {
        let body = body.into();
        Self { body, ..self }
    }

    pub(crate) async fn send(self) -> Answer {
        let uri = format!("http://{}{}", self.address, self.path);
        let mut request = axum::http::Request::builder().method(self.method).uri(uri);
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        let client = Client::builder(TokioExecutor::new()).build_http();
        let response = client.request(request.body(Body::from(self.body)).unwrap());
        let response = tokio::time::timeout(PATIENCE, response).await;
        let (head, body) = response.unwrap().unwrap().into_parts();
        Answer {
            status: head.status.as_u16(),
            headers: head.headers,
            body: body.collect().await.unwrap().to_bytes(),
        }
    }

    /// Repeats the request for as long as the answer is a 409, as a client would.
    pub(crate) async fn settle(self) -> Answer {
        let settled = async {
            loop {
                let answer = self.clone().send().await;
                if answer.status != 409 {
                    return answer;
                }
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(PATIENCE, settled).await.unwrap()
    }
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Answer {
    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    #[track_caller]
    pub(crate) fn assert_fresh(&self, status: u16) {
        assert_eq!(
            (self.status, self.header("idempotent-replayed")),
            (status, None),
            "{self:?}"
        );
    }

    #[track_caller]
    pub(crate) fn assert_replays(&self, first: &Self) {
        assert_eq!(self.header("idempotent-replayed"), Some("true"), "{self:?}");
        assert_eq!((self.status, &self.body), (first.status, &first.body));
    }

    #[track_caller]
    pub(crate) fn assert_problem(&self, status: u16, detail: &str) -> Value {
        self.assert_fresh(status);
        assert_eq!(self.header("content-type"), Some("application/problem+json"));
        let retry_after = if matches!(status, 409 | 503) { Some("1") } else { None };
        assert_eq!(self.header("retry-after"), retry_after);
        assert_eq!(self.header("set-cookie"), None);
        let problem: Value = serde_json::from_slice(&self.body).unwrap();
        assert!(problem["status"] == status && problem["title"].is_string(), "{problem}");
        assert!(problem["detail"].as_str().unwrap().contains(detail), "{problem}");
        problem
    }
}
