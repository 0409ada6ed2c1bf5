//! Warns if a job sends its own id and type again, because its handler will skip that message as a duplicate.

use std::fmt;
use std::sync::Arc;

use idem::Event;
use idem::retention::Handler as Declared;

use crate::health::finding::Finding;

/// Shows a finding in the service's health and log.
pub(crate) type Warn = Arc<dyn Fn(&Finding) + Send + Sync>;

/// Watches what one call of a handler sends through its `Inbox` parameter.
#[derive(Clone)]
pub(crate) struct ResendWatch {
    handler: &'static str,
    warn: Warn,
}

/// A [`ResendWatch`], with the id and the type of the call's message.
pub(crate) struct Job {
    watch: ResendWatch,
    id: Arc<str>,
    topic: String,
}

/// Whether a message with the id of an earlier one is certain to be a duplicate for this handler.
pub(crate) fn are_duplicates_for(handler: &Declared) -> bool {
    handler.is_keyed_by_message_id() && !handler.has_version && !handler.is_batch
}

impl ResendWatch {
    pub(crate) fn new(handler: &'static str, warn: &Warn) -> Self {
        let warn = Arc::clone(warn);
        Self { handler, warn }
    }

    pub(crate) fn of_job(&self, id: &Arc<str>, topic: &str) -> Arc<Job> {
        Arc::new(Job {
            watch: self.clone(),
            id: Arc::clone(id),
            topic: topic.to_owned(),
        })
    }
}

impl fmt::Debug for ResendWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ResendWatch").field(&self.handler).finish()
    }
}

impl Job {
    pub(crate) fn note_sending(&self, id: &str, event: &Event) {
        if *id != *self.id || !event.has_topic(&self.topic) {
            return;
        }
        let what = format!(
            "`{}` sent a message with the same id and type as the one that it is processing, so the new message will \
             be skipped as a duplicate",
            self.watch.handler
        );
        let remedy = "to run the job again later, return `Marked::snooze`. To run it as a new job, give it a new id";
        (self.watch.warn)(&Finding::warning("resend", what, remedy));
    }
}
