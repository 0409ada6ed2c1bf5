//! Lets the inbox's subscription ask the service whether a timer has to wait.

use std::fmt;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use idem::internal::{AwaitedHandler, Feed, Taken, TimerGate, TimerWait};

use crate::brokers::{Timer, TimerRules};
use crate::health::status::Status;
use crate::inbox::order::with_topic;

pub(super) struct ServiceGate {
    pub(super) rules: Arc<dyn TimerRules>,
    pub(super) status: Arc<Status>,
}

impl ServiceGate {
    async fn wait(&self, timer: &Taken) -> Result<Option<TimerWait>, String> {
        let message = with_topic(timer.clone());
        let timer = Timer {
            message: &message,
            key: timer.key().unwrap_or_default(),
            time: timer.waits_from,
        };
        let wait = self.rules.wait(timer).await;
        wait.inspect_err(|error| self.status.report_text(error.clone()))
    }
}

impl TimerGate for ServiceGate {
    fn waits<'a>(&'a self, timers: &'a [Taken]) -> BoxFuture<'a, Vec<Result<Option<TimerWait>, String>>> {
        // Lookups that are made together share a statement.
        Box::pin(join_all(timers.iter().map(|timer| self.wait(timer))))
    }

    fn awaited_handlers(&self) -> Vec<AwaitedHandler> {
        self.rules.awaited_handlers()
    }

    fn inboxes(&self) -> Vec<String> {
        self.rules.inboxes()
    }

    fn feed(&self) -> Option<&Feed> {
        self.rules.feed()
    }
}

impl fmt::Debug for ServiceGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceGate").finish_non_exhaustive()
    }
}
