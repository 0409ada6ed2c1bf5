//! Finds out whether a web process has a route that this worker lacks, as it does if it was deployed first.
//!
//! A web process does not wait until the workers have seen it. But it writes its report before it takes a request, so a query
//! that begins after a message has arrived finds the web process that sent it. Only a message without a route causes a query.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use idem::health::thresholds::STALL;
use idem::internal::{LEASE, routes_of_newer_web_processes};
use idem::replicas::Warning;
use idem::{Backend, Received};
use parking_lot::Mutex;
use sqlx::Pool;
use tokio::time::Instant;

use crate::brokers::INBOX;
use crate::consumer::Consumer;
use crate::delivery::replicas::{Replicas as _, WebRoutes};
use crate::error::describe;
use crate::health::finding::Finding;
use crate::message::id::Order;
use crate::replicas::{Peers, Table};
use crate::service::builder::Settings;
use crate::service::health::Monitor;

/// What one consumer of an inbox knows about the routes of newer web processes.
pub(super) struct WebRouteWatch<DB: Backend> {
    pool: Pool<DB>,
    peers: Arc<Peers>,
    monitor: Monitor,
    started: Instant,
    /// The lock is held during a query, so that all messages that arrive meanwhile share the next one.
    last_answer: tokio::sync::Mutex<Option<Answer>>,
    /// The last message that has had to wait for each handler.
    awaited: Mutex<BTreeMap<String, Awaited>>,
}

struct Answer {
    asked: Instant,
    versions: Vec<Table>,
}

struct Awaited {
    types: Vec<String>,
    seen: Instant,
}

impl<DB: Backend> WebRouteWatch<DB> {
    /// Returns `None` unless the consumer reads an inbox in the order of the inbox's own keys. Elsewhere, later messages would
    /// overtake one that waits.
    pub(super) fn new(consumer: &Consumer, peers: &Arc<Peers>, settings: &Settings<DB>) -> Option<Arc<Self>> {
        let keeps_order = matches!(consumer.reader.order, Order::Any | Order::Key | Order::EventKey);
        if consumer.reader.system != INBOX || !keeps_order {
            return None;
        }
        Some(Arc::new(Self {
            pool: settings.pool.clone(),
            peers: Arc::clone(peers),
            monitor: settings.monitor.clone(),
            started: Instant::now(),
            last_answer: tokio::sync::Mutex::default(),
            awaited: Mutex::default(),
        }))
    }

    /// Returns the handler to which a newer web process routes a message with these types.
    async fn find_handler(&self, types: &[String], arrived: Instant) -> Result<Option<String>, idem::Error> {
        let mut last_answer = self.last_answer.lock().await;
        if let Some(answer) = &*last_answer {
            // A dead letter needs an answer that is newer than its message. A wait can do with a recent one.
            let handler = self.handler_in(&answer.versions, types);
            if answer.asked > arrived || (handler.is_some() && answer.asked.elapsed() < LEASE) {
                return Ok(handler);
            }
        }

        let asked = Instant::now();
        let service = &self.peers.address.service;
        let consumers = routes_of_newer_web_processes(&self.pool, service, self.started.elapsed()).await?;
        let versions = consumers.into_iter().map(Table::new).collect();
        let answer = last_answer.insert(Answer { asked, versions });
        Ok(self.handler_in(&answer.versions, types))
    }

    /// Only a version that reads this inbox, and finds a message's types in the same way, can be compared.
    fn handler_in(&self, versions: &[Table], types: &[String]) -> Option<String> {
        let own = &self.peers.own.consumer;
        let is_alike = |other: &&Table| other.consumer.queue == own.queue && other.consumer.reading == own.reading;
        let mut handlers = versions.iter().filter(is_alike).flat_map(|other| other.matching(types));
        handlers.next().map(|handler| handler.consumer.clone())
    }

    fn finding(&self, handler: &str) -> Finding {
        let what = format!(
            "messages in the inbox `{}` wait for the handler `{handler}`, because a web process has a route to it that no \
             running worker has",
            self.peers.address.consumer
        );
        let remedy = "deploy the workers, or the web process if you have removed that route. A message that has waited for ten \
            minutes becomes a dead letter, which you can replay";
        Finding::warning("route", what, remedy)
    }

    /// Returns a warning for each handler that messages are still waiting for. A message that waits comes by more often than
    /// once in `STALL`.
    pub(super) fn warnings(&self) -> Vec<Warning> {
        let view = self.peers.view();
        let mut warnings = Vec::new();
        for (handler, Awaited { types, seen }) in &*self.awaited.lock() {
            let has_worker = view.others.iter().any(|other| other.matching(types).next().is_some());
            if !has_worker && seen.elapsed() < STALL {
                warnings.push(self.finding(handler).to_report());
            }
        }
        warnings
    }
}

impl<DB: Backend> WebRoutes for WebRouteWatch<DB> {
    fn expects<'a>(&'a self, message: &'a Received, arrived: Instant) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(async move {
            if !self.peers.view().has_tables() || !self.peers.has_no_route(message) {
                return Ok(false);
            }
            let types = self.peers.types(message).unwrap_or_default();
            let found = self.find_handler(&types, arrived).await;
            let Some(handler) = found.map_err(|error| describe(&error))? else {
                return Ok(false);
            };
            self.monitor.warn(&self.finding(&handler));
            let seen = Instant::now();
            self.awaited.lock().insert(handler, Awaited { types, seen });
            Ok(true)
        })
    }
}
