//! Lets the inbox's subscription ask the service whether a timer has to wait.

use std::fmt;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use idem::internal::{Taken, TimerGate, TimerWait};

use crate::brokers::TimerCheck;
use crate::health::status::Status;
use crate::inbox::order::with_topic;

pub(super) struct ServiceGate {
    pub(super) check: TimerCheck,
    pub(super) status: Arc<Status>,
}

impl ServiceGate {
    async fn wait(&self, timer: &Taken) -> Result<Option<TimerWait>, String> {
        let key = timer.key().unwrap_or_default().to_vec();
        let wait = (self.check)(with_topic(timer.clone()), key);
        wait.await.inspect_err(|error| self.status.report_text(error.clone()))
    }
}

impl TimerGate for ServiceGate {
    fn waits<'a>(&'a self, timers: &'a [Taken]) -> BoxFuture<'a, Vec<Result<Option<TimerWait>, String>>> {
        // Lookups that are made together share a statement.
        Box::pin(join_all(timers.iter().map(|timer| self.wait(timer))))
    }
}

impl fmt::Debug for ServiceGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceGate").finish_non_exhaustive()
    }
}
