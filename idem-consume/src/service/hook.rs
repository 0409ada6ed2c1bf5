//! The hook that runs around each call of a handler.

use std::error::Error as StdError;
use std::fmt;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use idem::Received;
use idem::error::{AsError as _, Marked};
use idem::failures::Handled as _;
use idem::internal::panic_message;

use crate::error::describe;
use crate::service::content::Content;
use crate::service::handler::{Delivering, HandlerError, HandlerRun};

pub(super) type Hook = Arc<dyn Fn(Call) -> BoxFuture<'static, Finished> + Send + Sync>;

/// A handler that is about to be called for a message: see [`Service::around`](crate::Service::around).
#[must_use = "call `run`, and return its result"]
pub struct Call {
    about: Arc<About>,
    delivery: Delivering,
}

struct About {
    handler: &'static str,
    message: Content,
    received: Received,
}

impl Call {
    /// The name of the handler's function.
    #[must_use]
    pub fn handler(&self) -> &'static str {
        self.about.handler
    }

    /// The message, as extractors see it: its id, topic, headers, payload and `delivery_count`.
    #[must_use]
    pub fn message(&self) -> &Content {
        &self.about.message
    }

    /// Whether the message comes from a dead letter.
    #[must_use]
    pub fn is_replay(&self) -> bool {
        self.about.received.is_replay()
    }

    /// Delivers the message to the handler, up to its commit or rollback.
    pub async fn run(self) -> Finished {
        let (result, panic) = match AssertUnwindSafe(self.delivery).catch_unwind().await {
            Ok(result) => (result, None),
            Err(panic) => {
                let error = Marked::panicked_with(panic_message(&*panic));
                (Err(HandlerError::new(error)), Some(panic))
            }
        };
        let about = self.about;
        Finished { about, result, panic }
    }
}

/// How a [`Call`] ended.
#[must_use = "return it from the hook"]
pub struct Finished {
    about: Arc<About>,
    result: Result<HandlerRun, HandlerError>,
    panic: Option<Box<dyn std::any::Any + Send>>,
}

impl Finished {
    /// Whether the handler's body ran and committed. This is `false` for a duplicate, and after an error.
    #[must_use]
    pub fn is_processed(&self) -> bool {
        self.result.as_ref().is_ok_and(HandlerRun::has_run)
    }

    /// The error that the call returned, or one that stands for its panic. If the failure made the message a dead
    /// letter under `attempts`, this is [`idem::Error::GivenUp`].
    #[must_use]
    pub fn error(&self) -> Option<&(dyn StdError + 'static)> {
        self.result.as_ref().err().map(HandlerError::as_error)
    }

    /// The text of the failure with its sources. Unlike [`error`](Self::error), it names the cause of a dead letter.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let error = self.error()?;
        let is_given_up = matches!(idem::Error::find(error), Some(idem::Error::GivenUp { .. }));
        if is_given_up && let Some(cause) = self.about.received.last_failure() {
            return Some(cause);
        }
        Some(describe(error))
    }
}

/// What a hook has to return: a [`Finished`].
#[diagnostic::on_unimplemented(
    message = "a hook has to return the result of its call, not `{Self}`",
    label = "expected a future of `Finished`",
    note = "write `let finished = call.run().await;`, and end the hook with `finished`"
)]
pub trait HookResult {
    fn finished(self) -> Finished;
}

#[diagnostic::do_not_recommend]
impl HookResult for Finished {
    fn finished(self) -> Self {
        self
    }
}

/// Runs a delivery within the hooks.
pub(super) async fn run(
    hooks: &[Hook],
    handler: &'static str,
    message: Content,
    received: &Received,
    mut delivery: Delivering,
) -> Result<HandlerRun, HandlerError> {
    const ANOTHER: &str = "the hook has returned the result of another call; return what its own `call.run()` returns";
    if hooks.is_empty() {
        return delivery.await;
    }
    let received = received.clone();
    let about = Arc::new(About {
        handler,
        message,
        received,
    });
    // Wrap the delivery in each hook, starting with the last, so that the first hook ends up outermost.
    for hook in hooks.iter().rev().cloned() {
        let about = Arc::clone(&about);
        delivery = Box::pin(async move {
            let call = Call {
                about: Arc::clone(&about),
                delivery,
            };
            let finished = hook(call).await;

            // A panic of the handler was caught so that the hook could see it. Let it continue now.
            if let Some(panic) = finished.panic {
                resume_unwind(panic);
            }

            // Refuse a result that belongs to another call, which could acknowledge a message that was never handled.
            if !Arc::ptr_eq(&finished.about, &about) {
                return Err(HandlerError::new(Marked::transient(ANOTHER)));
            }
            finished.result
        });
    }
    delivery.await
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call")
            .field("handler", &self.handler())
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Finished {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Finished")
            .field("error", &self.error())
            .finish_non_exhaustive()
    }
}
