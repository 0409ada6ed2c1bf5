//! What the handlers have done during one delivery.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::backend::transactions::OwnClaim;
use crate::error::committed::CommittedClaim;
use crate::message::fingerprint;
use crate::util::decode::undecoded::Undecoded;
use crate::verdict::admission::{Admission, Deadline};
use crate::verdict::http_trail::HttpTrail;
use crate::verdict::kind::Verdict;
use crate::verdict::settings::HandlerSettings;
use crate::verdict::timeout::UnfinishedCalls;

/// What handlers record during a delivery. It stays shared when a builder method copies the rest of a `Received`.
#[derive(Default)]
pub(super) struct Records {
    pub(super) trail: Mutex<Trail>,
    pub(super) unfinished: Mutex<UnfinishedCalls>,
    pub(super) notes: Mutex<Vec<Note>>,
}

/// A record of what the handlers did during one delivery. A dead letter and a service read it afterwards.
#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Trail {
    /// For each handler that was called: its consumer, its business key or else its message key, and its fingerprint.
    pub(crate) called: Vec<(String, String, Option<fingerprint::Bytes>)>,
    /// The business key, or else the key, of the first handler that was called.
    pub(crate) key: Option<String>,
    /// The keys that handlers have tried to claim, if a service has asked for them.
    pub(crate) claims: Option<Vec<String>>,
    /// The consumer and the key of each handler that made the message a dead letter.
    pub(crate) given_up: Vec<(String, String)>,
    /// The claims that handlers have committed themselves before they failed.
    pub(crate) committed_claims: Vec<CommittedClaim>,
    /// The claim of a delivery that was dropped before it sent its COMMIT.
    pub(crate) dropped_claim: Option<OwnClaim>,
    pub(crate) has_published: bool,
    /// Whether an effect has succeeded, in this delivery or in an earlier one.
    pub(crate) has_done_effect: bool,
    /// Whether the delivery is only retried because its error is not marked as permanent.
    pub(crate) has_unmarked_error: bool,
    /// Whether a rollback has left a write in a table without transactions, which a retry would repeat.
    pub(crate) has_lasting_write: bool,
    /// The last payload that could not be decoded.
    pub(crate) undecoded: Option<Undecoded>,
    /// Whether a batch refused the message, because it failed before or may have crashed a process.
    pub(crate) runs_alone: bool,
    pub(super) is_whole_batch: bool,
    /// In a replay, whether a handler found the message to be new.
    pub(crate) was_fresh: bool,
    /// The text of the handler's last failure under `attempts`. It is kept here because the caller gets a different
    /// error if that failure dead-lettered the message.
    pub(crate) failure: Option<String>,
    /// Whether a call has recorded the timeout or the panic of the one before it.
    pub(crate) has_recorded_abort: bool,
    /// Whether a handler's body has returned an error.
    pub(crate) has_failed_body: bool,
    /// What the log should say about the error of the handler's body.
    pub(crate) advice: Option<&'static str>,
    /// Whether a service logs the delivery's failure, so that the runtime's own events about it are only details.
    pub(crate) is_logged_by_service: bool,
    /// A handler that waits for this delivery, because it has a later message of the same key.
    pub(crate) held_up: Option<String>,
    /// The id of the last dead letter that was stored for the delivery.
    pub(crate) stored_letter: Option<i64>,
    /// The settings of the last handler that has any.
    pub(crate) settings: Option<&'static HandlerSettings>,
    pub(crate) admission: Option<Weak<dyn Admission>>,
    pub(crate) deadline: Option<Arc<dyn Deadline>>,
    pub(crate) current_span: Option<CurrentSpan>,
    /// Set if the delivery answers an HTTP request.
    pub(crate) http: Option<Box<HttpTrail>>,
}

/// Returns the `traceparent` and the `tracestate` of the current span, if that belongs to a trace.
type CurrentSpan = fn() -> Option<(String, String)>;

/// What one handler's delivery records, so that `verdict` can use it later.
pub(super) struct Note {
    pub(super) consumer: String,
    pub(super) message: u64,
    /// Under `attempts`, the text of the error that was returned, and the verdict on it.
    pub(super) judged: Option<(String, Verdict)>,
    /// Whether [`Received::succeeded`] has been called.
    pub(super) has_succeeded: bool,
}
