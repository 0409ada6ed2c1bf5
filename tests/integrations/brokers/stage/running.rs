//! Runs a consumer in the test's own process, where the test can read its health.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::error::Marked;
use idem_consume::{Consumer, Control, Health, Message};
use sqlx::PgPool;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::until;

/// A consumer in the test's own process. The handler only notes the ids. Those that start with `slow` wait for `go`,
/// and `tomorrow` asks for a delay.
pub(crate) struct Running {
    pub(crate) go: CancellationToken,
    control: Control,
    seen: Arc<Mutex<Vec<String>>>,
    stop: CancellationToken,
    task: JoinHandle<Result<(), idem_consume::Error>>,
}

impl Running {
    pub(crate) async fn start(consumer: Consumer, pool: &PgPool) -> Self {
        let go = CancellationToken::new();
        let stop = CancellationToken::new();
        let control = consumer.control();
        let seen = Arc::<Mutex<Vec<String>>>::default();
        let noted = Arc::clone(&seen);
        let gate = go.clone();
        let stopped = stop.clone();
        let pool = pool.clone();
        let handler = move |message: Message<_>| {
            noted.lock().unwrap().push(message.id().to_owned());
            let gate = gate.clone();
            async move {
                if message.id().starts_with("slow") {
                    gate.cancelled().await;
                }
                match message.id() {
                    "tomorrow" => Err(Marked::transient("closed").retry_after(Duration::from_hours(24))),
                    _ => Ok(()),
                }
            }
        };
        let task = tokio::spawn(async move { consumer.run(&pool, stopped.cancelled(), handler).await });
        until("a connection", async || {
            control.health().is_connected || control.health().last_error.is_some() || task.is_finished()
        })
        .await;
        assert!(!task.is_finished(), "{:?}", task.await);
        Self {
            go,
            control,
            seen,
            stop,
            task,
        }
    }

    pub(crate) fn health(&self) -> Health {
        self.control.health()
    }

    pub(crate) fn seen(&self) -> Vec<String> {
        self.seen.lock().unwrap().clone()
    }

    pub(crate) async fn until_seen(&self, id: &str) {
        until(id, async || self.seen().iter().any(|seen| seen == id)).await;
    }

    /// Waits until the health is false, with these words in its reason.
    pub(crate) async fn until_stalled(&self, words: &str) {
        let is_stalled = |health: &Health| health.stall.as_ref().is_some_and(|stall| stall.reason.contains(words));
        self.until(words, |health| !health.is_healthy() && is_stalled(health))
            .await;
    }

    pub(crate) async fn until_lost(&self, words: &str) {
        let is_lost = |health: &Health| {
            health
                .last_loss
                .as_ref()
                .is_some_and(|loss| loss.reason.contains(words))
        };
        self.until(words, is_lost).await;
    }

    pub(crate) async fn until(&self, what: &str, holds: impl Fn(&Health) -> bool) {
        let mut last = None;
        until(what, async || {
            let health = self.health();
            let gist = (health.is_healthy(), health.last_error.clone());
            if last.replace(gist.clone()) != Some(gist) {
                println!("{health:?}");
            }
            holds(&health)
        })
        .await;
    }

    /// Waits until the message has arrived and the health is true, and stops.
    pub(crate) async fn finish(self, id: &str) -> Health {
        self.go.cancel();
        self.until_seen(id).await;
        self.until("health", |health| health.is_healthy() && health.unsettled == 0)
            .await;
        self.stop().await
    }

    pub(crate) async fn stop(self) -> Health {
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
        self.control.health()
    }
}
