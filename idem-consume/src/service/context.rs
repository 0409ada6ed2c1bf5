//! Calls a handler within the service's hooks.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use idem::Backend;
use idem::error::{AsError as _, Marked};
use idem::internal::{Caller, RerunNote, erased, placeholder_after, split_sender};
use idem::retention::Handler as Declared;

use crate::brokers::INBOX;
use crate::consumer::hazards;
use crate::health::blocking;
use crate::inbox::resends::{ResendWatch, Warn};
use crate::message::Message;
use crate::message::reader::Reader;
use crate::service::batches::{BatchMessage, Batcher};
use crate::service::content::{AnyInbox, Content, inner};
use crate::service::debezium;
use crate::service::duplicates::DuplicateWatch;
use crate::service::handler::{Delivering, ErasedHandler, HandlerError, HandlerRun};
use crate::service::health::Monitor;
use crate::service::hook::{self, Hook};
use crate::service::keeper::Keeper;
use crate::service::route_watch::RouteWatch;

/// What all handlers of a service are called with.
pub(super) struct Context {
    pub(super) monitor: Monitor,
    /// Passes a finding to that monitor, for code that does not know of the service.
    pub(super) warn: Warn,
    /// Whether anything sends the events that handlers publish.
    pub(super) has_relay: bool,
    /// The service's default timeout. Unlike a consumer's, it also applies to replays.
    pub(super) timeout: Option<Duration>,
    pub(super) routes: Arc<RouteWatch>,
    pub(super) hooks: Vec<Hook>,
    pub(super) own_inbox: Option<AnyInbox>,
    pub(super) keeper: Option<Keeper>,
    /// Whether the program has waived the warning about duplicates.
    pub(super) expects_duplicates: bool,
    /// Whether it has waived the warning about one id from two senders.
    pub(super) expects_shared_ids: bool,
}

impl Context {
    /// Calls one handler for a message, within the service's hooks. With a `batcher`, the message joins the handler's
    /// next batch.
    pub(super) async fn call<DB: Backend>(
        &self,
        declared: &'static Declared,
        resends: Option<ResendWatch>,
        call: &ErasedHandler<DB>,
        batcher: Option<&Arc<Batcher<DB>>>,
        reader: &Reader,
        message: &Message<DB>,
    ) -> Result<HandlerRun, HandlerError> {
        let name = declared.name;
        // The service logs failures itself, so keep the runtime from warning of them too.
        message.mark_as_logged();

        // Extractors see the message inside the envelope.
        let opening = message.open(reader);
        let opened = opening.map_err(|fault| HandlerError::new(Marked::permanent(fault)))?;
        let inner = inner(message, opened.as_deref());
        let id = match opened.as_deref() {
            Some(event) if debezium::is_keyed_by_position(declared, message.id(), event) => {
                let id = erased(debezium::id_of_row(declared, reader, message, event));
                id.await.map_err(HandlerError::new)?
            }
            _ => Arc::clone(&message.id),
        };
        let own_inbox = self.own_inbox.clone();
        let caller = (!declared.is_batch).then(|| Caller {
            message_id: Arc::clone(&id),
            keeps_for: self.keeper.as_ref().map(|keeper| keeper.time),
            first_run_at: RerunNote::read(message.headers(), declared.consumer).map(|note| note.first_run_at()),
        });
        let content = Content {
            id,
            inner,
            own_inbox,
            resends,
            caller,
        };

        if reader.system == INBOX && declared.is_keyed_by_message_id() {
            refuse_placeholder(&content)?;
        }

        let delivery = start(call, batcher, message, &content);
        // The hooks have already seen a panic, so they skip the call that only counts it.
        let hooks = if !self.hooks.is_empty() && message.has_panicked() {
            &[]
        } else {
            &self.hooks[..]
        };
        let result = blocking::watch(name, pin!(hook::run(hooks, name, content, message, delivery))).await;

        // Make the service unhealthy if the handler has published an event that nothing will send.
        if !self.has_relay && message.has_published() {
            self.monitor.lacks_relay();
        }

        // Warn if the error shows that the handler has ended its own transaction.
        self.inspect(name, &result);
        result
    }

    /// Warns if the handler skips most new messages as duplicates.
    pub(super) fn watch_duplicates<DB: Backend>(
        &self,
        watch: &DuplicateWatch,
        reader: &Reader,
        message: &Message<DB>,
        result: &Result<HandlerRun, HandlerError>,
    ) {
        if !self.expects_duplicates
            && let Ok(ran) = result
            && let Some(finding) = watch.note(reader, message, ran.has_run)
        {
            self.monitor.warn(&finding);
        }
    }

    /// Warns if the handler committed or rolled back its own transaction. The retry may be skipped as a duplicate, so
    /// nothing else would show that the message was only half applied.
    pub(super) fn inspect(&self, name: &'static str, result: &Result<HandlerRun, HandlerError>) {
        if let Err(error) = result
            && let Some(finding) = hazards::lost_transaction(name, error.as_error())
        {
            self.monitor.warn(&finding);
        }
    }
}

/// Returns the future that runs the handler. If an extractor refuses the message, the future returns that error, so that the hooks
/// see it too.
fn start<DB: Backend>(
    call: &ErasedHandler<DB>,
    batcher: Option<&Arc<Batcher<DB>>>,
    message: &Message<DB>,
    content: &Content,
) -> Delivering {
    match batcher {
        Some(batcher) => {
            let member = Arc::new(BatchMessage {
                content: content.share(),
                received: message.received.clone(),
            });
            Box::pin(Arc::clone(batcher).deliver(member))
        }
        None => call(message.worker(), (content, &[]), &())
            .unwrap_or_else(|(_, error)| Box::pin(std::future::ready(Err(HandlerError::new(error))))),
    }
}

/// Fails if a webhook's id stands for a missing one. The sender's name would hide that from the claim.
fn refuse_placeholder(content: &Content) -> Result<(), HandlerError> {
    let (sender, _) = split_sender(content.topic().unwrap_or_default());
    let Some(placeholder) = placeholder_after(sender, content.id()) else {
        return Ok(());
    };
    Err(HandlerError::new(Marked::permanent(format!(
        "`{sender}` has sent `{placeholder}` as the id, so this message cannot be told from others. Have the sender give each \
         message its own id, and send this one again"
    ))))
}
