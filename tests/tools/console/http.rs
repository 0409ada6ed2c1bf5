//! Talks to a console as a script does.

use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Request};
use http_body_util::BodyExt as _;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use idem_console::{Access, Console};

pub(crate) const TOKEN: &str = "a-token-for-the-tests";
pub(crate) const BEARER: (&str, &str) = ("authorization", "Bearer a-token-for-the-tests");

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: String,
}

impl Answer {
    #[track_caller]
    pub(crate) fn has(&self, status: u16, parts: &[&str]) -> &Self {
        assert_eq!(self.status, status, "{self:?}");
        for part in parts {
            assert!(self.body.contains(part), "{part:?} is not in {self:?}");
        }
        self
    }

    #[track_caller]
    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self
            .headers
            .get(name)
            .unwrap_or_else(|| panic!("no {name} in {self:?}"));
        value.to_str().unwrap()
    }

    /// The address of the first link whose text starts with this.
    #[track_caller]
    pub(crate) fn link(&self, text: &str) -> String {
        let mut links = self.body.split(" href=\"").filter_map(|rest| rest.split_once("\">"));
        let link = links.find(|(_, rest)| rest.starts_with(text));
        let (address, _) = link.unwrap_or_else(|| panic!("no link {text:?} in {self:?}"));
        address.replace("&amp;", "&")
    }

    /// The hidden fields of the page, as a form. Their values must not need escaping.
    pub(crate) fn form(&self) -> String {
        let inputs = self.body.split("<input type=\"hidden\" name=\"").skip(1);
        let fields = inputs.map(|input| input.split("\">").next().unwrap().replace("\" value=\"", "="));
        fields.collect::<Vec<_>>().join("&")
    }
}

/// A server on loopback.
pub(crate) struct Site {
    pub(crate) origin: String,
    log: Arc<Mutex<Vec<String>>>,
}

impl Site {
    pub(crate) fn at(origin: String) -> Self {
        let log = Arc::default();
        Self { origin, log }
    }

    pub(crate) async fn serve(router: Router) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let site = Self::at(format!("http://{}", listener.local_addr().unwrap()));
        tokio::spawn(axum::serve(listener, router).into_future());
        site
    }

    /// Serves a console under the [`TOKEN`], and keeps its log.
    pub(crate) async fn of<DB: idem::Backend>(console: Console<DB>) -> Self {
        let log = Arc::<Mutex<Vec<String>>>::default();
        let kept = Arc::clone(&log);
        let console = console.on_change(move |change| kept.lock().unwrap().push(change.to_string()));
        let Self { origin, .. } = Self::serve(console.router(Access::token(TOKEN).unwrap())).await;
        Self { origin, log }
    }

    pub(crate) fn log(&self) -> Vec<String> {
        self.log.lock().unwrap().clone()
    }

    pub(crate) async fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        let mut request = Request::builder().method(method).uri(format!("{}{path}", self.origin));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let client = Client::builder(TokioExecutor::new()).build_http();
        let response = client.request(request.body(Body::from(body.to_owned())).unwrap());
        let (head, body) = response.await.unwrap().into_parts();
        Answer {
            status: head.status.as_u16(),
            headers: head.headers,
            body: String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes()).into_owned(),
        }
    }

    pub(crate) async fn get(&self, path: &str) -> Answer {
        self.send("GET", path, &[BEARER], "").await
    }

    pub(crate) async fn post(&self, path: &str, form: &str) -> Answer {
        self.send("POST", path, &[BEARER], &form.replace(' ', "+")).await
    }

    /// Loads a question until it counts this many letters, and returns its form. A letter is only counted once its
    /// millisecond has passed.
    pub(crate) async fn ask(&self, path: &str, count: u32) -> String {
        self.wait_for(path, &format!("name=\"count\" value=\"{count}\""))
            .await
            .form()
    }

    /// Loads a page until it has this text.
    pub(crate) async fn wait_for(&self, path: &str, text: &str) -> Answer {
        let mut last = None;
        crate::until(text, async || last.insert(self.get(path).await).body.contains(text)).await;
        last.unwrap()
    }
}
