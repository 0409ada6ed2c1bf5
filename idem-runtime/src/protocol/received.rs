//! Wraps a source of connections so that it also passes the broker's message, a `Received`, to the delivery.

use std::sync::{Arc, Weak};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::compiled::entry;
use crate::backend::letters::mark_went_on;
use crate::error::Error;
use crate::error::advice::LASTING_WRITE;
use crate::error::letter::LetterError;
use crate::protocol::autonomous;
use crate::protocol::decide::Decision;
use crate::protocol::request::{MessageRequest, Request};
use crate::protocol::source::{Cached, Connecting, EffectSource, Sharing, Source, Unprepared};
use crate::util::erased::erased;
use crate::verdict::admission::{Admission, Deadline};
use crate::verdict::group::HOLDS_UP;
use crate::verdict::kind::Reason;
use crate::verdict::received::Received;
use crate::verdict::received::results::hash;

impl Received {
    /// Attaches this message to a source. Pass the result to a handler in place of `&pool`, `&mut worker` or `&memory`.
    /// A handler with `attempts` needs it, to store the payload in a dead letter. See [`Received`] for an example.
    pub fn on<'c, S: PoolSource<'c>>(&self, source: S) -> On<S> {
        On {
            received: self.clone(),
            source,
            counts_attempts: false,
        }
    }

    /// Whether a handler has published an event during this delivery, committed or not.
    #[doc(hidden)]
    #[must_use]
    pub fn has_published(&self) -> bool {
        self.trail().has_published
    }

    /// Whether a batch failed because this message has to be delivered by itself.
    #[doc(hidden)]
    #[must_use]
    pub fn runs_alone(&self) -> bool {
        self.trail().runs_alone
    }

    /// The error of this message, if its batch failed after it had committed the message's claim.
    #[doc(hidden)]
    #[must_use]
    pub fn committed_claim(&self) -> Option<Error> {
        Some(self.trail().committed_claims.first()?.error())
    }

    /// Whether this delivery replays a dead letter.
    #[doc(hidden)]
    #[must_use]
    pub fn is_replay(&self) -> bool {
        self.0.letter.is_some()
    }

    /// Sets the function that returns the trace context for each event that this delivery publishes.
    #[doc(hidden)]
    pub fn trace_events_with(&self, current_span: fn() -> Option<(String, String)>) {
        self.trail().current_span = Some(current_span);
    }

    /// Makes the handlers of this delivery report their progress to the consumer's loop that calls them.
    #[doc(hidden)]
    pub fn report_to(&self, admission: Weak<dyn Admission>) {
        self.trail().admission = Some(admission);
    }

    /// Keeps the handlers of this delivery from beginning a call that the loop's stop would cut off.
    #[doc(hidden)]
    pub fn stop_by(&self, deadline: Arc<dyn Deadline>) {
        self.trail().deadline = Some(deadline);
    }

    /// The text of the last failure under `attempts`, even if the handler returned another error in its place.
    #[doc(hidden)]
    #[must_use]
    pub fn last_failure(&self) -> Option<String> {
        self.trail().failure.clone()
    }

    /// What the log should say about the error of the handler's body, if anything.
    #[doc(hidden)]
    #[must_use]
    pub fn advice(&self) -> Option<&'static str> {
        self.trail().advice
    }

    /// Says that this other handler waits for the delivery, because it has a later message of the same key.
    #[doc(hidden)]
    pub fn mark_as_holding_up(&self, handler: &str) {
        self.trail().held_up = Some(handler.to_owned());
    }

    /// Appends the handler that this delivery holds up, if any, to a text about its failure. The failing handler may be
    /// waiting for a row which that other handler would write, so that neither can ever go on.
    #[doc(hidden)]
    #[must_use]
    pub fn with_held_up(&self, text: &str) -> String {
        match &self.trail().held_up {
            Some(handler) => format!(
                "{text}{HOLDS_UP}{handler}`, which has a later message of its key. If the failing handler needs that \
                 message first, have it return `sqlx::Error::RowNotFound`, or route it with `on_lagging`"
            ),
            None => text.to_owned(),
        }
    }

    /// Returns the error to store with a dead letter. Only one whose retries have run out has held up another handler.
    #[doc(hidden)]
    #[must_use]
    pub fn text_of_letter(&self, error: &str, reason: Reason) -> String {
        match reason {
            Reason::Exhausted | Reason::TooOld => self.with_held_up(error),
            _ if self.advice() == Some(LASTING_WRITE) => format!("{error}; {LASTING_WRITE}"),
            _ => error.to_owned(),
        }
    }

    /// Whether one of the handler's effects has succeeded for this message.
    #[doc(hidden)]
    #[must_use]
    pub fn has_done_effect(&self) -> bool {
        self.trail().has_done_effect
    }

    /// Whether the delivery is only retried because its error is not marked as permanent.
    #[doc(hidden)]
    #[must_use]
    pub fn has_unmarked_error(&self) -> bool {
        self.trail().has_unmarked_error
    }

    /// Returns an error's text without the values that a failed [`json`](Self::json) has quoted from the payload.
    #[doc(hidden)]
    #[must_use]
    pub fn text_for_log(&self, error: &str) -> String {
        match &self.trail().undecoded {
            Some(undecoded) => undecoded.without_values(error),
            None => error.to_owned(),
        }
    }

    /// Says that the caller logs this delivery's failure. The runtime then logs its own events about it at INFO.
    #[doc(hidden)]
    pub fn mark_as_logged(&self) {
        self.trail().is_logged_by_service = true;
    }

    /// The id of the dead letter that a handler has stored during this delivery.
    #[doc(hidden)]
    #[must_use]
    pub fn stored_letter(&self) -> Option<i64> {
        self.trail().stored_letter
    }

    /// The stored form of the key under which a handler has tried to claim this message.
    #[doc(hidden)]
    #[must_use]
    pub fn claimed_key(&self) -> Option<String> {
        self.trail().key.clone()
    }

    /// Begins to collect the keys that handlers try to claim.
    #[doc(hidden)]
    pub fn collect_claims(&self) {
        self.trail().claims = Some(Vec::new());
    }

    /// Returns the keys that have been [collected](Self::collect_claims), in their stored form.
    #[doc(hidden)]
    #[must_use]
    pub fn take_claims(&self) -> Vec<String> {
        self.trail().claims.take().unwrap_or_default()
    }

    /// Notes the key that stands for the message, and its other key if it has two.
    pub(crate) fn note_key(&self, key: &str, other: Option<&str>) {
        let mut trail = self.trail();
        trail.key.get_or_insert_with(|| key.to_owned());
        if let Some(claims) = &mut trail.claims {
            claims.extend(other.into_iter().chain([key]).map(str::to_owned));
        }
    }

    pub(crate) fn admission(&self) -> Option<Arc<dyn Admission>> {
        self.trail().admission.as_ref()?.upgrade()
    }

    /// If a duplicate answers an HTTP request, records the stored response that it found and whether its key was new.
    pub(crate) fn note_duplicate(&self, decision: &Decision) {
        if let Decision::Duplicate(earlier) = decision
            && let Some(http) = &mut self.trail().http
        {
            http.replayed.clone_from(&earlier.value);
            http.has_new_claim = earlier.is_kept;
        }
    }

    /// Records that the message became a dead letter. If another handler is called for the same message, it notes on
    /// that dead letter that the delivery went on.
    pub(crate) fn has_letter(&self, message: &MessageRequest<'_>) {
        let key = message.key.as_ref().or(message.business_key.as_ref());
        let letter = key.map(|key| (message.consumer.to_owned(), key.as_str().to_owned()));
        self.trail().given_up.extend(letter);
    }
}

/// A source together with what was received: see [`Received::on`].
#[derive(Debug)]
#[must_use = "pass it to a handler"]
pub struct On<S> {
    received: Received,
    source: S,
    counts_attempts: bool,
}

impl<S> On<S> {
    /// Makes a handler without `attempts` behave as if it had those of the policy. It has to be one that
    /// [can](crate::retention::Handler::can_count_attempts).
    #[doc(hidden)]
    pub fn counting_attempts(mut self) -> Self {
        self.counts_attempts = true;
        self
    }
}

/// A source that can replace a broken connection: a pool, a [`Worker`](crate::Worker) or a `Memory`, also within
/// [`Unprepared`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot count a message's attempts",
    label = "expected `&pool` or `&mut worker`",
    note = "a failure is recorded after the rollback, so not in your own transaction, and on a new connection if the body broke its own; to keep one connection, use an `idem::Worker`"
)]
pub trait PoolSource<'c>: Source<'c> {
    /// The source's pool.
    #[doc(hidden)]
    fn pool(&self) -> &Pool<Self::Database>;
}

/// The source of a handler with `attempts`: what [`Received::on`] returns.
#[diagnostic::on_unimplemented(
    message = "a handler with `attempts` needs the message's payload for its dead letter, and `{Self}` does not carry it",
    label = "expected `received.on(&pool)`",
    note = "describe what came from the broker, and pass it along: `let received = idem::Received::new(payload).redelivered(flag);`, then `received.on(&pool)`",
    note = "for an HTTP endpoint, leave `attempts` out, because it is the client that retries"
)]
pub trait ReceivedSource<'c>: Source<'c> {
    /// What was received, and the pool.
    #[doc(hidden)]
    fn parts(&self) -> (&Received, &Pool<Self::Database>);
}

macro_rules! pools {
    ($($pool:ty),*) => {$(
        #[diagnostic::do_not_recommend]
        impl<DB: Backend> PoolSource<'_> for $pool {
            fn pool(&self) -> &Pool<DB> {
                self
            }
        }
    )*};
}

pools!(&Pool<DB>, &&Pool<DB>, &Arc<Pool<DB>>, &&Arc<Pool<DB>>);

#[diagnostic::do_not_recommend]
impl<'c, S: PoolSource<'c>> PoolSource<'c> for Unprepared<S> {
    fn pool(&self) -> &Pool<S::Database> {
        self.0.pool()
    }
}

#[diagnostic::do_not_recommend]
impl<'c, S: PoolSource<'c>> ReceivedSource<'c> for On<S> {
    fn parts(&self) -> (&Received, &Pool<S::Database>) {
        (&self.received, self.source.pool())
    }
}

#[diagnostic::do_not_recommend]
impl<'c, S: ReceivedSource<'c>> ReceivedSource<'c> for Unprepared<S> {
    fn parts(&self) -> (&Received, &Pool<S::Database>) {
        self.0.parts()
    }
}

#[diagnostic::do_not_recommend]
impl<'c, S: Source<'c>> Source<'c> for On<S> {
    type Database = S::Database;

    fn shared_pool(&self) -> Option<&Pool<S::Database>> {
        self.source.shared_pool()
    }

    fn asks_to_count(&self) -> Option<(&Received, &Pool<S::Database>)> {
        if !self.counts_attempts {
            return None;
        }
        Some((&self.received, self.source.shared_pool()?))
    }

    fn received(&self) -> Option<&Received> {
        Some(&self.received)
    }

    /// Returns `None` for the replay of a dead letter, and if an earlier handler has dead-lettered the message. Both
    /// deliveries run statements before their claim, so they cannot share a transaction with others.
    fn sharing(&self) -> Option<Sharing<S::Database>> {
        let is_plain = self.received.0.letter.is_none() && self.received.trail().given_up.is_empty();
        let sharing = self.source.sharing()?;
        if !is_plain {
            return None;
        }

        let received = Some(self.received.clone());
        Some(Sharing { received, ..sharing })
    }

    fn connect(self) -> Connecting<'c, S::Database> {
        carrying(self.source.connect(), self.received)
    }

    /// Takes an ordinary connection for the replay of a dead letter. A replay runs statements before its claim, so it
    /// cannot send BEGIN together with the claim.
    fn connect_pipelined(self) -> Connecting<'c, S::Database> {
        match self.received.0.letter {
            Some(_) => self.connect(),
            None => carrying(self.source.connect_pipelined(), self.received),
        }
    }

    /// Lets another delivery send this delivery's claim along with its COMMIT, but only for a first delivery. A
    /// redelivery may be a duplicate, and may run statements before its claim. A replay runs such statements too, and
    /// so does a handler that is called after another handler has dead-lettered the message.
    fn connect_chained(self, request: Request<'_>) -> Connecting<'c, S::Database> {
        let received = &self.received;
        if received.is_redelivered() || received.is_replay() || !received.trail().given_up.is_empty() {
            return self.connect_pipelined();
        }
        carrying(self.source.connect_chained(request), self.received)
    }

    /// Notes which messages the handler is about to claim, so that their verdicts can be found afterwards. Then returns
    /// what the wrapped source's cache knows about the request.
    fn look_up(&self, request: Request<'_>) -> Cached {
        // Tell the consumer's loop, which admitted this message, that its delivery has started.
        if let Some(admission) = self.received.admission() {
            admission.delivery_starts();
        }
        if let Request::Batch(batch) = request {
            let members = (0..).map_while(|index| self.received.member(index));
            for (member, identity) in members.zip(batch.identities()) {
                member.note_key(identity.key, None);
                member.note(batch.consumer, hash(identity), None);
            }
            // The batch may also have the parts of one message.
            if let Some(claims) = &mut self.received.trail().claims {
                claims.extend(batch.identities().map(|identity| identity.key.to_owned()));
            }
        }
        if let Request::Message(message) = request {
            let own_key = message.id().filter(|_| message.business_key.is_some());
            self.received.note_key(message.identity().key, own_key);
            self.received.note(message.consumer, hash(message.identity()), None);
            // Remember which claim this handler makes, but only if the pruner could remove it without a later delivery
            // noticing. That cannot happen with a `version`, whose row is never pruned, or with a `time`, where a
            // message is refused once its day's partition is dropped.
            if message.version.is_none() && message.day.is_none() {
                let consumer = message.consumer.to_owned();
                let key = message.identity().key.to_owned();
                let fingerprint = message.fingerprint.map(|digest| digest.bytes);
                self.received.trail().called.push((consumer, key, fingerprint));
            }
        }

        // Bypass the cache in the replay of a dead letter, which has to reach the database to record its progress.
        match self.received.0.letter {
            Some(_) => Cached::Unknown(None),
            None => self.source.look_up(request),
        }
    }
}

#[diagnostic::do_not_recommend]
impl<'c, S: EffectSource<'c>> EffectSource<'c> for On<S> {}

entry! {
    /// Attaches `received` to the connection. If earlier handlers stored dead letters for the message, it first notes on
    /// those dead letters that another handler was called.
    fn carrying<'c, DB: Backend>(connecting: Connecting<'c, DB>, received: Received) -> Connecting<'c, DB> {
        Box::pin(async move {
            let mut guard = connecting.await?;
            let given_up = received.trail().given_up.clone();
            for (consumer, key) in given_up {
                let mark = mark_went_on(DB::SYNTAX, &consumer, &key);
                match erased(autonomous::run(&mut guard, &mark)).await {
                    // Ignore a missing table of dead letters: this handler may use another database than the handler that
                    // stored the dead letter.
                    Ok(_) | Err(Error::Letter(LetterError::NoTables(_))) => {}
                    Err(error) => return Err(error),
                }
            }
            guard.received = Some(received);
            Ok(guard)
        })
    }
}
