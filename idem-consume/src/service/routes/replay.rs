//! Replays a dead letter to the handlers that it is for.

use std::sync::Arc;
use std::time::{Duration, Instant};

use idem::Backend;
use idem::error::{AsError as _, Marked};
use idem::failures::Replaying;
use idem::internal::{CallOutcome, EndedCall};
use idem::retention::{Handler as Declared, Retain};

use idem_runtime::internal::sort::sort_by_key;

use crate::delivery::pace::paced;
use crate::delivery::store::Finished;
use crate::delivery::workload::Workload;
use crate::error::describe;
#[cfg(feature = "webhooks")]
use crate::inbox::webhook::mode;
use crate::message::{Message, origin};
use crate::service::context::Context;
use crate::service::handler::{HandlerError, HandlerRun};
use crate::service::routes::{Routes, UNROUTED};

const FORGOTTEN: &str = "the message has waited for its handler for longer than that handler's claims are kept, so it may \
    be a duplicate that would take effect twice; replay it if it is none, or drop it";

impl<DB: Backend> Routes<DB> {
    /// Replays a dead letter. One that names a handler goes to that handler alone, and any other goes to all handlers
    /// of its type. Calls every such handler even if one fails, and returns the first error.
    pub(in crate::service) async fn replay(
        &self,
        letter: &Replaying<DB>,
        context: &Context,
    ) -> Result<(), HandlerError> {
        let permanent = |reason: String| HandlerError::new(Marked::permanent(reason));
        let opening = self.reader.open(letter.payload(), letter.headers());
        let read_id = || self.reader.id(letter.payload(), letter.headers(), &opening);
        let mut message = Message::from_letter_or(letter, read_id).map_err(HandlerError::new)?;
        message.opened = opening.map_err(permanent)?;

        let consumer = &letter.letter().consumer;
        // Discard the dead letter if another version of the service stored it just in case, not knowing whether the
        // message is for this handler, and the routes now show that it is not.
        if origin::text(letter, origin::OFFERED_TO) == Some(&self.reading())
            && let Ok(types) = self.type_reader.types(letter, message.opened.as_deref())
            && !self
                .select(&self.matching(&types))
                .any(|entry| entry.declared.consumer == consumer)
        {
            return Ok(());
        }

        let found = self.find(letter, message.opened.as_deref()).map_err(permanent)?;
        let mut entries: Vec<_> = self.select(&found).collect();
        // Call the handler that the dead letter is stored under first, because a replay lets other handlers run only
        // after that one.
        sort_by_key(&mut entries, |entry| entry.declared.consumer != consumer);
        if let Some(name) = origin::text(letter, origin::HANDLER) {
            entries.retain(|entry| entry.declared.consumer == consumer);
            // Narrow the handlers down to the named function, if it still exists. The function may have been renamed,
            // whereas its `consumer` cannot change without losing its claims.
            if entries.iter().any(|entry| entry.declared.name == name) {
                entries.retain(|entry| entry.declared.name == name);
            }
        }
        // Fail even if the type is now ignored, because only an operator may decide that a dead letter is not needed.
        if entries.is_empty() {
            return Err(permanent(UNROUTED.to_owned()));
        }

        // Refuse a letter that is so old that the handler's claim may have been pruned, since it could take effect
        // twice.
        if entries.iter().any(|entry| may_be_forgotten(letter, entry.declared)) {
            return Err(permanent(FORGOTTEN.to_owned()));
        }

        #[cfg(feature = "webhooks")]
        if self.reader.system == crate::brokers::INBOX
            && let Err(why) = mode::check(letter)
        {
            let is_wanted = mode::is_wanted(message.pool(), &self.name, letter).await;
            if !is_wanted.map_err(HandlerError::new)? {
                return Err(permanent(why.to_owned()));
            }
        }

        let mut result = Ok(());
        for entry in entries {
            message.collect_claims();
            if entry.takes_batches {
                message.mark_as_whole_batch();
            }
            let resends = entry.resend_watch(context);
            let called = context.call(entry.declared, resends, &entry.call, None, &self.reader, &message);
            #[cfg(feature = "opentelemetry")]
            let called = {
                let span = crate::delivery::otel::span(self.reader.system, &self.name, None, &message);
                crate::delivery::otel::run(span, called, |result| {
                    if result.is_err() {
                        Some("failed".to_owned())
                    } else {
                        None
                    }
                })
            };
            let timeout = entry.declared.timeout.or(context.timeout);
            let ended = match within_quota(&entry.workload, timeout, &message.id, called).await {
                Ok(run) => self.keep(letter, &message, entry.declared, &run, context).await,
                Err(error) => Err(error),
            };
            result = result.and(ended);
        }
        result
    }

    /// Keeps a message that a handler has finished in a replay, whose payload an operator may have corrected.
    async fn keep(
        &self,
        letter: &Replaying<DB>,
        message: &Message<DB>,
        handler: &'static Declared,
        run: &HandlerRun,
        context: &Context,
    ) -> Result<(), HandlerError> {
        let Some(keeper) = &context.keeper else {
            return Ok(());
        };
        let call = EndedCall {
            handler,
            outcome: if run.has_run {
                CallOutcome::Processed
            } else {
                CallOutcome::Skipped
            },
            keys: message.take_claims(),
        };
        let key = self.reader.lane_of_letter(letter.payload(), letter.headers());
        let finished = Finished {
            message,
            key: key.as_deref(),
            is_ignored: false,
            sent: letter.original_payload().is_none().then_some(letter.letter().first_at),
            arrived: Instant::now(),
            calls: vec![call],
        };
        let kept = keeper.keep(&self.name, self.types(letter), finished).await;
        kept.map_err(|error| HandlerError::new(Marked::outage(error)))
    }
}

/// Runs a replay's call within its handler's own limit, rate and timeout.
async fn within_quota(
    workload: &Arc<Workload>,
    timeout: Option<Duration>,
    message_id: &Arc<str>,
    call: impl Future<Output = Result<HandlerRun, HandlerError>>,
) -> Result<HandlerRun, HandlerError> {
    let _permit = workload.enter().await;
    let ((), turn) = paced(workload.pace.as_ref(), || async {}).await;
    let _running = workload.run(message_id, None, timeout);
    let result = match timeout {
        Some(time) => tokio::time::timeout(time, call).await.unwrap_or_else(|_| {
            let error = format!("the handler was cancelled after its timeout of {time:?}");
            Err(HandlerError::new(Marked::transient(error)))
        }),
        None => call.await,
    };
    match &result {
        Ok(run) if !run.has_run => workload.give_back(turn),
        Ok(_) => {}
        Err(error) => workload.note_failure(message_id, &describe(error.as_error())),
    }
    result
}

/// Whether a dead letter that was stored for a paused handler, or for another version of the service, is so old that
/// the handler's claim for the same message may have been pruned. Replaying it could then apply the message twice.
fn may_be_forgotten<DB: Backend>(letter: &Replaying<DB>, handler: &Declared) -> bool {
    let Some(Retain::For(retain)) = handler.retain else {
        return false;
    };
    let age = letter.letter().first_at.elapsed().unwrap_or_default();
    origin::text(letter, origin::HANDED_OVER).is_some()
        && letter.letter().attempts <= 1
        && age > retain.saturating_sub(handler.redelivery.unwrap_or_default())
}
