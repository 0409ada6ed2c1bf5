//! The axum route that verifies a webhook, and stores it in an inbox.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::{MatchedPath, OriginalUri, Request};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_LENGTH, RETRY_AFTER};
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodRouter, post};
use futures_util::future::BoxFuture;
use idem::Backend;
use idem::internal::NewRow;
use idem::internal::compiled::entry;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::error::describe;
use crate::health::finding::Finding;
use crate::inbox::Inbox;
use crate::inbox::statement::{LATE, MOST_REQUESTS, bounded};
use crate::inbox::webhook::body::{BodyBudget, too_large};
use crate::inbox::webhook::message::{self, RequestBody};
use crate::inbox::webhook::mode::{self, Admission};
use crate::inbox::webhook::outcome::{Outcome, Refusal};
use crate::inbox::webhook::senders::Sender;
use crate::inbox::webhook::strays::Routed;
use crate::inbox::webhook::traffic::Traffic;
use crate::inbox::webhook::verified::{Acceptance, Rejection};
use crate::inbox::webhook::{Check, DEFAULT_MAX_BYTES, Webhook};

/// How long the function of [`Webhook::from_fn`] may take.
const VERIFICATION: Duration = Duration::from_secs(30);
/// How long one statement of a large request may take.
const STORAGE: Duration = Duration::from_mins(1);

impl<DB: Backend> Inbox<DB> {
    /// A POST route that verifies each request, and adds it to this inbox.
    ///
    /// | Response | Means |
    /// |---|---|
    /// | 204 | The message is committed. A duplicate gets this too, and its handlers skip it. |
    /// | 400 | The request has no usable id or type, or its body was cut off. |
    /// | 401 | The signature is missing, wrong or too old. |
    /// | 413 | The body is over the [limit](Webhook::max_bytes). |
    /// | 503 | The message may not have been stored, so the sender has to try again. |
    ///
    /// Refusals are logged at a bounded rate, and counted in the metrics. A service on the same pool shows them in the
    /// console, and is unhealthy while messages cannot be stored, or wait in an inbox that no process reads.
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # async fn example(inbox: Inbox<Postgres>, secret: &str) -> anyhow::Result<()> {
    /// let stripe = Webhook::stripe(secret)?.name("stripe")?;
    /// let app: axum::Router = axum::Router::new().route("/stripe", inbox.webhook(stripe));
    /// # Ok(())
    /// # }
    /// ```
    pub fn webhook<S: Clone + Send + Sync + 'static>(&self, webhook: Webhook) -> MethodRouter<S> {
        self.webhook_at(webhook, &[])
    }

    /// Like [`webhook`](Self::webhook), for a route whose paths are known.
    pub(crate) fn webhook_at<S: Clone + Send + Sync + 'static>(
        &self,
        webhook: Webhook,
        paths: &[String],
    ) -> MethodRouter<S> {
        let route = Arc::new(Endpoint::new(self.clone(), webhook));
        if !paths.is_empty() {
            route.traffic.note_path(&paths.join(" "));
        }
        post(move |request: Request| async move { (Extension(Routed), respond(&route, request).await) })
    }
}

entry! {
    fn respond<'a, DB: Backend>(endpoint: &'a Endpoint<DB>, request: Request) -> BoxFuture<'a, Response> {
        Box::pin(endpoint.respond(request))
    }
}

struct Endpoint<DB: Backend> {
    inbox: Inbox<DB>,
    webhook: Webhook,
    bodies: BodyBudget,
    /// Lets one request at a time store a large batch or a large message, because the database's driver copies it.
    storing: Mutex<()>,
    traffic: Arc<Traffic>,
}

impl<DB: Backend> Endpoint<DB> {
    fn new(inbox: Inbox<DB>, webhook: Webhook) -> Self {
        let scheme = match webhook.check {
            Check::Signed(scheme, _) => Some(scheme),
            Check::Custom(_) => None,
        };
        let traffic = Traffic::register(
            inbox.pool(),
            inbox.name(),
            webhook.sender_name(),
            webhook.kind(),
            webhook.max_bytes,
            webhook.livemode,
            scheme,
        );
        for doubt in &webhook.doubts {
            let what = format!(
                "a secret of the webhook `{}` {doubt}, so the sender's requests are likely to be refused",
                traffic.label()
            );
            let remedy = "copy the endpoint's signing secret exactly as the sender shows it";
            traffic.warn(Finding::warning("webhook-secret", what, remedy));
        }
        Self {
            bodies: BodyBudget::new(webhook.max_bytes),
            storing: Mutex::default(),
            inbox,
            webhook,
            traffic,
        }
    }

    /// Handles one webhook request. If it is refused, counts and logs that, and answers with the matching status.
    async fn respond(&self, request: Request) -> Response {
        if let Some(path) = request.extensions().get::<MatchedPath>() {
            self.traffic.note_path(path.as_str());
        }
        let refusal = match self.receive(request).await {
            Ok(response) => return response,
            Err(refusal) => refusal,
        };
        self.traffic.refuse(&refusal);
        let status = match refusal.outcome {
            Outcome::NoSignature | Outcome::WrongSignature | Outcome::TooOld => StatusCode::UNAUTHORIZED,
            Outcome::Malformed | Outcome::Incomplete => StatusCode::BAD_REQUEST,
            Outcome::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            // Do not send the reason, because it may quote the database's error.
            _ => {
                return (
                    StatusCode::SERVICE_UNAVAILABLE,
                    [(RETRY_AFTER, "10")],
                    "try again later",
                )
                    .into_response();
            }
        };
        (status, refusal.why).into_response()
    }

    /// Reads and verifies a request, and commits its messages to the inbox. Returns the response for the sender.
    async fn receive(&self, request: Request) -> Result<Response, Refusal> {
        let (head, body) = request.into_parts();
        self.check_head(&head)?;
        let mut upload = self.bodies.read(body, self.webhook.max_bytes).await?;
        let mut acceptance = self.verify(&head, &upload.bytes).await?;

        if let Check::Signed(Sender::Stripe, _) = self.webhook.check {
            match mode::admit(&upload.bytes, &self.webhook) {
                Admission::Accept => {}
                // Answer with a success, so that the event is not sent again.
                Admission::LeaveOut => {
                    self.traffic.count(Outcome::OtherMode);
                    return Ok(StatusCode::NO_CONTENT.into_response());
                }
                Admission::DeadLetter(name) => {
                    for message in &mut acceptance.messages {
                        message.headers.push((mode::HEADER.to_owned(), name.to_owned()));
                    }
                }
            }
        }

        // `upload` keeps its share of the budget until the rows are stored.
        let body = RequestBody::new(&head.headers, std::mem::take(&mut upload.bytes));
        let count = acceptance.messages.len();
        let bodies = std::iter::repeat_n(body, count);
        let mut rows = Vec::new();
        for (verified, body) in acceptance.messages.into_iter().zip(bodies) {
            let row = message::row(&self.webhook, self.inbox.name(), verified, body);
            let locate = |why| match count {
                1 => why,
                _ => format!(
                    "{why}; this is message {} of {count}, and none was stored",
                    rows.len() + 1
                ),
            };
            let row = row.map_err(|why| Refusal::new(Outcome::Malformed, locate(why)))?;
            if let Some(pointer) = self.webhook.key {
                self.traffic.note_key(pointer, message::has_field(&row, pointer));
            }
            rows.push(row);
        }
        self.check_size(&rows).await?;
        let stored = self.store(rows).await;
        stored
            .inspect_err(|error| self.traffic.note_failure(error))
            .map_err(unavailable)?;
        self.traffic.count(Outcome::Accepted);
        let default = || StatusCode::NO_CONTENT.into_response();
        Ok(acceptance.response.unwrap_or_else(default))
    }

    /// Refuses a request that announces too large a body, or has no signature header, before its body is read.
    fn check_head(&self, head: &Parts) -> Result<(), Refusal> {
        let length = head.headers.get(CONTENT_LENGTH);
        let length = length.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        if length > Some(self.webhook.max_bytes as u64) {
            return Err(too_large(self.webhook.max_bytes));
        }
        match &self.webhook.check {
            Check::Signed(sender, _) => sender.require_signature(&head.headers),
            Check::Custom(_) => Ok(()),
        }
    }

    /// Checks that the request is authentic, with a built-in sender's signature scheme or with the user's own function.
    /// Returns the messages in it.
    async fn verify(&self, head: &Parts, body: &Bytes) -> Result<Acceptance, Refusal> {
        let verifier = match &self.webhook.check {
            Check::Signed(sender, keys) => {
                let message = sender.verify(keys, self.webhook.tolerance, &head.headers, body)?;
                return Ok(Acceptance::new([message]));
            }
            Check::Custom(verifier) => verifier,
        };
        let mut request = Request::from_parts(head.clone(), body.clone());
        // Restore the original URI: a nested router strips its prefix from the path, but some senders sign the URL.
        if let Some(OriginalUri(uri)) = head.extensions.get() {
            *request.uri_mut() = uri.clone();
        }
        match timeout(VERIFICATION, verifier(request)).await {
            Ok(Ok(acceptance)) => Ok(acceptance),
            Ok(Err(Rejection::Unauthorized(why))) => Err(Refusal::new(Outcome::WrongSignature, why)),
            Ok(Err(Rejection::Malformed(why))) => Err(Refusal::new(Outcome::Malformed, why)),
            Ok(Err(Rejection::Unavailable(why))) => Err(unavailable(why)),
            Err(_) => Err(unavailable("the verification took too long".to_owned())),
        }
    }

    /// Refuses a row that the database cannot hold. MySQL would drop the connection or, outside its strict mode, cut the
    /// payload short.
    async fn check_size(&self, rows: &[NewRow]) -> Result<(), Refusal> {
        let largest = rows.iter().map(NewRow::bytes).max().unwrap_or_default();
        if largest <= DEFAULT_MAX_BYTES {
            return Ok(());
        }
        let limit = bounded(self.inbox.largest_message()).await.map_err(unavailable)?;
        if largest > limit {
            return Err(too_large(limit));
        }
        Ok(())
    }

    /// Commits the rows in their order. If that fails halfway, the sender repeats the whole request, and handlers skip
    /// the rows that were already stored as duplicates.
    async fn store(&self, mut rows: Vec<NewRow>) -> Result<(), String> {
        let bytes: usize = rows.iter().map(NewRow::bytes).sum();
        if (1..=MOST_REQUESTS).contains(&rows.len()) && bytes <= NewRow::MAX_BYTES {
            // A request shares its statement with others, which keeps the order of each key, unless its size would hold them up.
            return self.inbox.inserts.submit(rows).await;
        }
        while !rows.is_empty() {
            let chunk = rows.drain(..chunk_length(&rows)).collect();
            let stored = timeout(STORAGE, async {
                let _turn = self.storing.lock().await;
                self.inbox.store(chunk).await
            });
            let stored = stored.await.map_err(|_| LATE.to_owned())?;
            stored.map_err(|error| describe(&error))?;
        }
        Ok(())
    }
}

/// How many of these rows fit into one statement. A large row gets one to itself.
fn chunk_length(rows: &[NewRow]) -> usize {
    let mut bytes = 0;
    let fitting = rows.iter().take(MOST_REQUESTS).take_while(|row| {
        bytes += row.bytes();
        bytes <= NewRow::MAX_BYTES
    });
    fitting.count().max(1)
}

fn unavailable(why: String) -> Refusal {
    Refusal::new(Outcome::Unavailable, why)
}
