//! Tracks what each unacknowledged message is waiting for, and decides whether the consumer has stalled.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use idem::duration::write;
use idem::health::Condition;
use tokio::time::Instant;

/// Tracks the messages in the process, and when one was last *settled*: acknowledged, or otherwise dealt with in a way
/// that counts as progress. The health check detects a stall from this.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<ProgressState>>);

#[derive(Default)]
struct ProgressState {
    messages: BTreeMap<u64, MessageProgress>,
    arrivals: u64,
    last_settled: Option<Instant>,
    /// Since when the broker may have had messages for this consumer, without any message being acknowledged.
    backlog: Option<Instant>,
    /// Whether a connection has ended with messages in the process since `backlog` was set.
    expects_redeliveries: bool,
    /// Set while messages wait at the broker after a failure that may have been an outage.
    doubt: Option<Postponement>,
    /// The handlers for which those messages wait in the inbox. `None` stands for messages that wait elsewhere.
    doubted: BTreeSet<Option<&'static str>>,
    /// Set while messages wait at the broker for a retry, for any reason but a suspected outage.
    delayed: Option<Postponement>,
    /// Whether the messages come from the inbox, which the health then does not call a broker.
    is_inbox: bool,
}

struct MessageProgress {
    /// The hash of the message's ordering key. Messages with the same key form a *lane*, and run one at a time.
    lane: Option<u64>,
    sent: SystemTime,
    phase: Phase,
    /// Since when the message has been first in the queue of its ordering key.
    leading: Instant,
    /// Since when the message has been expected to move. A deliberate delay puts this in the future.
    due: Instant,
    /// The error of the message's last failed call.
    error: Option<String>,
    /// Whether the last call ended in a wait that uses up no attempt, and so could repeat forever.
    is_retried_in_vain: bool,
    /// The function of the routed handler that the message waits for, or is in.
    handler: Option<&'static str>,
    /// Until when that handler's own timeout or rate explains why the message does not move.
    excused_until: Option<Instant>,
}

/// What a message is doing. The variants are sorted by how much each says about the cause of a stall.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The message waits for an earlier message of its key.
    Behind,
    /// The message waits for a permit from the concurrency limit.
    Ready,
    /// The message waits for its next call.
    Delayed,
    Running,
    /// The message waits for its dead letter to be stored, or for the broker's answer.
    Settling,
}

/// A period in which messages wait at the broker, with the error of the latest one.
struct Postponement {
    error: String,
    since: Instant,
    /// When the period ends. If the messages have not come back by then, another process has probably received them.
    until: Instant,
}

impl Progress {
    /// Tracks a message that has arrived, until the result is dropped.
    pub(crate) fn track(&self, lane: Option<u64>, sent: SystemTime) -> ProgressHandle {
        let mut state = self.state();
        let now = Instant::now();
        state.arrivals += 1;
        let number = state.arrivals;
        let entry = MessageProgress {
            lane,
            sent,
            phase: Phase::Behind,
            leading: now,
            due: now,
            error: None,
            is_retried_in_vain: false,
            handler: None,
            excused_until: None,
        };
        state.messages.insert(number, entry);
        let progress = self.clone();
        ProgressHandle { progress, number }
    }

    /// Records that messages may be waiting at the broker: the broker has said so, or there is no connection on which
    /// to ask. The arrival of a message does not clear this, because messages that are redelivered again and again are
    /// no progress. An acknowledgement does.
    pub(crate) fn suspect_backlog(&self) {
        let mut state = self.state();
        // Date the backlog from the longest wait of a message in the process. If the connection has failed, those
        // messages go back to the broker, where their wait continues.
        let since = state
            .leaders()
            .map(|entry| state.idle_since(entry))
            .fold(Instant::now(), Instant::min);
        state.backlog.get_or_insert(since);
    }

    /// Records that the connection has ended, which returns the messages in the process to the broker.
    pub(crate) fn connection_ended(&self) {
        self.suspect_backlog();
        let mut state = self.state();
        state.expects_redeliveries |= !state.messages.is_empty();
    }

    /// Records that the broker has no messages for this consumer, which clears the suspected backlog. The suspicion is
    /// kept while a message in the process is overdue, since that may be a redelivery after a failed connection. A routed
    /// handler's call may take long, so it only counts as overdue if a connection has ended with messages.
    pub(crate) fn refute_backlog(&self) {
        let mut state = self.state();
        let now = Instant::now();
        let may_take_long = |entry: &MessageProgress| entry.is_in_handler() && !state.expects_redeliveries;
        if state.leaders().all(|entry| entry.due > now || may_take_long(entry)) {
            state.clear_backlog();
        }
    }

    /// Stops suspecting an outage if the messages that were returned to the inbox have left it. Another process has
    /// finished them then, so this one would never see them succeed.
    #[cfg(feature = "service")]
    pub(crate) fn refute_doubt(&self, has_copies: impl Fn(&str) -> bool) {
        let mut state = self.state();
        state.doubted.retain(|handler| handler.is_none_or(&has_copies));
        if state.doubted.is_empty() {
            state.doubt = None;
        }
    }

    pub(crate) fn set_is_inbox(&self, is_inbox: bool) {
        self.state().is_inbox = is_inbox;
    }

    pub(crate) fn is_inbox(&self) -> bool {
        self.state().is_inbox
    }

    pub(crate) fn has_settled_since(&self, time: Instant) -> bool {
        self.state().last_settled.is_some_and(|settled| settled > time)
    }

    /// The age of the oldest message in the process. One that has been in a routed handler for `long_call` does not
    /// count, because a long call alone is no backlog.
    pub(crate) fn oldest(&self, long_call: Duration) -> Option<Duration> {
        let state = self.state();
        let counts = |entry: &&MessageProgress| !(entry.is_in_handler() && entry.leading.elapsed() >= long_call);
        let sent = state.messages.values().filter(counts).map(|entry| entry.sent).min()?;
        Some(sent.elapsed().unwrap_or_default())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state().messages.is_empty()
    }

    /// Returns how many messages need no concurrency permit at the moment, because they wait for a retry delay, or for
    /// their acknowledgement or dead letter.
    #[cfg(feature = "service")]
    pub(crate) fn resting(&self) -> usize {
        let is_resting = |entry: &&MessageProgress| matches!(entry.phase, Phase::Delayed | Phase::Settling);
        self.state().messages.values().filter(is_resting).count()
    }

    /// Returns the reason and the start of a stall, if messages have made no progress for `stall_after`.
    pub(crate) fn stall(&self, stall_after: Duration) -> Option<Condition> {
        let state = self.state();

        // Report a stall if a message in the process is overdue, and no other message was acknowledged meanwhile.
        // `leaders` are the messages that do not wait for an earlier one of their key. Name the one that has got
        // furthest, since it says most about the cause.
        let overdue = state
            .leaders()
            .filter(|entry| !entry.is_left_to_handler() && state.idle_since(entry).elapsed() >= stall_after);
        if let Some(entry) = overdue.max_by_key(|entry| (entry.phase, entry.due.elapsed())) {
            let reason = format!("no progress: a message {}", entry.describe());
            return Some(condition(reason, state.idle_since(entry)));
        }

        // Report a stall if the messages of one key are stuck behind their first, even if other keys make progress.
        if let Some((entry, followers)) = state.blocker(stall_after) {
            let reason = format!(
                "a backlog of {followers} with the same key is waiting behind a message that {}",
                entry.describe()
            );
            return Some(entry.stall(reason, entry.leading));
        }

        // Report a stall if messages keep being returned to the broker in a suspected outage.
        let doubt = state.doubt.as_ref().filter(|doubt| doubt.lasts());
        if let Some(Postponement { error, since, .. }) = doubt.filter(|doubt| doubt.since.elapsed() >= stall_after) {
            return Some(condition(format!("no delivery succeeds: {error}"), *since));
        }

        // Report a stall if the broker has messages for this consumer, but none has been acknowledged for too long.
        let since = state.backlog?;
        let Some(entry) = state.leaders().max_by_key(|entry| entry.phase) else {
            if since.elapsed() < stall_after / 2 {
                return None;
            }
            let source = if state.is_inbox { "inbox" } else { "broker" };
            return Some(condition(format!("the {source} is not delivering any messages"), since));
        };
        if since.elapsed() < stall_after || state.leaders().any(MessageProgress::is_excused) {
            return None;
        }
        let reason = format!("other messages are waiting behind a message that {}", entry.describe());
        Some(entry.stall(reason, since))
    }

    /// Describes the oldest wait of a message that has lasted for `stall_after`, or is scheduled to. The health shows
    /// this as `Health::wait`, which does not make the consumer unhealthy.
    pub(crate) fn wait(&self, stall_after: Duration) -> Option<Condition> {
        let state = self.state();
        let long = state
            .leaders()
            .filter(|entry| entry.phase > Phase::Ready && entry.lasts(stall_after));
        if let Some(entry) = long.min_by_key(|entry| entry.leading) {
            return Some(condition(format!("a message {}", entry.describe()), entry.leading));
        }

        let Postponement { error, since, .. } = [&state.doubt, &state.delayed]
            .into_iter()
            .flatten()
            .find(|postponed| postponed.lasts() && postponed.until - postponed.since >= stall_after)?;
        let place = if state.is_inbox {
            "in the inbox"
        } else {
            "at the broker"
        };
        Some(condition(format!("a message is waiting {place}: {error}"), *since))
    }

    fn state(&self) -> MutexGuard<'_, ProgressState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ProgressState {
    fn clear_backlog(&mut self) {
        self.backlog = None;
        self.expects_redeliveries = false;
    }

    /// Returns the messages that are not waiting for an earlier message of their key.
    fn leaders(&self) -> impl Iterator<Item = &MessageProgress> {
        self.messages.values().filter(|entry| entry.phase != Phase::Behind)
    }

    /// Returns the start of this message's time without progress: when it became due, or when the consumer last settled
    /// any message, whichever is later.
    fn idle_since(&self, entry: &MessageProgress) -> Instant {
        self.last_settled.map_or(entry.due, |settled| settled.max(entry.due))
    }

    /// Finds a message that has blocked its key for `stall_after`, or is scheduled to, and returns it with the number
    /// of messages behind it.
    fn blocker(&self, stall_after: Duration) -> Option<(&MessageProgress, usize)> {
        let mut followers = HashMap::new();
        for entry in self.messages.values().filter(|entry| entry.phase == Phase::Behind) {
            *followers.entry(entry.lane).or_insert(0) += 1;
        }
        // A message that only waits for its first permit is not stuck: the consumer is just busy.
        let is_stuck = |entry: &&MessageProgress| entry.phase != Phase::Ready || entry.error.is_some();
        self.leaders()
            .filter(is_stuck)
            .filter(|entry| entry.lane.is_some() && entry.lasts(stall_after) && !entry.is_excused())
            .find_map(|entry| Some((entry, *followers.get(&entry.lane)?)))
    }
}

impl MessageProgress {
    fn enter(&mut self, phase: Phase) {
        let is_first = self.error.is_none() && self.phase <= Phase::Ready;
        if self.phase == Phase::Behind {
            self.due = Instant::now();
        }
        // Restart the `leading` clock at each change of phase until the first call starts, so that waiting for a permit
        // does not count as blocking the later messages of the key.
        if is_first {
            self.leading = Instant::now();
        }
        self.phase = phase;
    }

    fn is_in_handler(&self) -> bool {
        self.handler.is_some() && self.phase == Phase::Running
    }

    /// Whether the message waits for a routed handler or is in one. That handler's workload then detects a stall.
    fn is_left_to_handler(&self) -> bool {
        self.handler.is_some() && matches!(self.phase, Phase::Ready | Phase::Running) && !self.is_retried_in_vain
    }

    fn is_excused(&self) -> bool {
        self.is_left_to_handler() && self.excused_until.is_some_and(|until| until > Instant::now())
    }

    /// Creates a stall that this message causes.
    fn stall(&self, reason: String, since: Instant) -> Condition {
        let mut stall = condition(reason, since);
        if self.is_in_handler() {
            stall.handler = self.handler.map(str::to_owned);
        }
        stall
    }

    /// Whether the message has been first in its key's queue for `time`, or will have been when its retry delay ends.
    fn lasts(&self, time: Duration) -> bool {
        self.due.max(Instant::now()) - self.leading >= time
    }

    /// Says what the message is doing, as the end of a sentence that starts with "a message".
    fn describe(&self) -> String {
        let left = self.due.saturating_duration_since(Instant::now()).as_secs();
        let doing = match self.phase {
            Phase::Behind | Phase::Ready => "is waiting for a free slot".to_owned(),
            Phase::Delayed if left > 0 => format!("will be retried in {}", write(Duration::from_secs(left))),
            Phase::Delayed => "is being retried repeatedly".to_owned(),
            Phase::Running => match self.handler {
                Some(handler) => format!("is still in its handler, `{handler}`"),
                None => "is still in its handler".to_owned(),
            },
            Phase::Settling => "is waiting for its dead letter to be stored, or to be acknowledged".to_owned(),
        };
        match &self.error {
            Some(error) => format!("{doing}; last error: {error}"),
            None => doing,
        }
    }
}

impl Postponement {
    fn lasts(&self) -> bool {
        Instant::now() < self.until
    }

    /// Records in `earlier` that a message waits at the broker for `time`. A period that is still running keeps its
    /// start.
    fn extend(earlier: &mut Option<Self>, error: String, time: Duration) {
        let now = Instant::now();
        let earlier_times = earlier.take().filter(Self::lasts);
        let (since, until) = earlier_times.map_or((now, now), |earlier| (earlier.since, earlier.until));
        let until = until.max(later(now, time));
        *earlier = Some(Self { error, since, until });
    }
}

/// The handle through which a delivery tells the health check what its message is doing. Dropping it stops tracking the
/// message.
pub(crate) struct ProgressHandle {
    progress: Progress,
    number: u64,
}

impl ProgressHandle {
    pub(crate) fn enter(&self, phase: Phase) {
        self.change(|entry| entry.enter(phase));
    }

    /// Like [`enter`](Self::enter), for a future that cannot borrow the delivery.
    pub(crate) fn reporter(&self) -> impl Fn(Phase) + use<> {
        let progress = self.progress.clone();
        let number = self.number;
        move |phase| {
            if let Some(entry) = progress.state().messages.get_mut(&number) {
                entry.enter(phase);
            }
        }
    }

    /// Records the error of the message's last call, for the health's text.
    pub(crate) fn failed(&self, error: &str) {
        let error = error[..error.floor_char_boundary(500)].to_owned();
        self.change(|entry| {
            entry.error = Some(error);
            entry.is_retried_in_vain = true;
        });
    }

    /// Notes the function of the routed handler that the message now waits for, or is in.
    pub(crate) fn is_with(&self, handler: &'static str) {
        self.change(|entry| entry.handler = Some(handler));
    }

    /// Notes that the handler's own timeout or rate, if it has one, may hold the message for this long.
    pub(crate) fn excuse(&self, time: Option<Duration>) {
        if let Some(time) = time {
            let until = Some(later(Instant::now(), time));
            self.change(|entry| entry.excused_until = entry.excused_until.max(until));
        }
    }

    /// Notes that the message is not expected to move for this long.
    pub(crate) fn allow_delay(&self, time: Duration) {
        self.change(|entry| {
            entry.due = later(Instant::now(), time);
            entry.is_retried_in_vain = false;
        });
    }

    /// Notes that the message no longer blocks the later messages of its key.
    pub(crate) fn leave_lane(&self) {
        self.change(|entry| entry.lane = None);
    }

    /// Records that the message was acknowledged, or otherwise dealt with, which counts as progress for the whole
    /// consumer.
    pub(crate) fn settled(&self) {
        let mut state = self.progress.state();
        state.last_settled = Some(Instant::now());
        state.clear_backlog();
        state.doubt = None;
        state.doubted.clear();
    }

    /// Notes that the message was returned to the broker, or to the inbox for `handler`, because its failure may have
    /// been an outage. It is due after `time`. This does not count as progress.
    pub(crate) fn returned_in_doubt(&self, time: Duration, handler: Option<&'static str>) {
        /// How late a broker may deliver a message that is due.
        const SLACK: Duration = Duration::from_mins(1);
        let error = self.error();
        let mut state = self.progress.state();
        Postponement::extend(&mut state.doubt, error, time.saturating_add(SLACK));
        state.doubted.insert(handler);
    }

    /// Notes that the message was returned to the broker or the inbox for `time`, for any reason but a suspected
    /// outage. This does not count as progress.
    pub(crate) fn returned(&self, time: Duration) {
        let error = self.error();
        Postponement::extend(&mut self.progress.state().delayed, error, time);
    }

    fn error(&self) -> String {
        let state = self.progress.state();
        let entry = state.messages.get(&self.number);
        entry.and_then(|entry| entry.error.clone()).unwrap_or_default()
    }

    fn change(&self, change: impl FnOnce(&mut MessageProgress)) {
        if let Some(entry) = self.progress.state().messages.get_mut(&self.number) {
            change(entry);
        }
    }
}

impl Drop for ProgressHandle {
    fn drop(&mut self) {
        self.progress.state().messages.remove(&self.number);
    }
}

/// Returns `now + time`, with `time` capped at 30 years, because a user's delay can overflow the clock.
pub(crate) fn later(now: Instant, time: Duration) -> Instant {
    now + time.min(Duration::from_hours(24 * 365 * 30))
}

pub(crate) fn condition(reason: String, since: Instant) -> Condition {
    Condition::new(reason, system_time(since))
}

/// Converts a moment from the monotonic clock to the system's.
pub(crate) fn system_time(moment: Instant) -> SystemTime {
    // Read both clocks only once, so that an instant converts to the same time in every report.
    static ORIGIN: LazyLock<(Instant, SystemTime)> = LazyLock::new(|| (Instant::now(), SystemTime::now()));
    let (instant, time) = *ORIGIN;
    time + moment.saturating_duration_since(instant) - instant.saturating_duration_since(moment)
}

#[cfg(all(test, feature = "service"))]
mod tests {
    use super::*;

    fn long_call(progress: &Progress) -> ProgressHandle {
        let message = progress.track(None, SystemTime::now());
        message.is_with("report");
        message.enter(Phase::Running);
        message
    }

    #[test]
    fn a_long_call_is_a_stall_only_while_the_broker_may_have_other_messages() {
        let progress = Progress::default();
        progress.connection_ended();
        let _message = long_call(&progress);
        assert!(progress.stall(Duration::ZERO).is_some());
        progress.refute_backlog();
        assert!(progress.stall(Duration::ZERO).is_none());
        progress.suspect_backlog();
        assert!(progress.stall(Duration::ZERO).is_some());
    }

    #[test]
    fn a_long_call_that_may_be_a_redelivery_after_a_failed_connection_stays_a_stall_until_a_message_is_settled() {
        let progress = Progress::default();
        let first = long_call(&progress);
        progress.connection_ended();
        drop(first);
        let redelivery = long_call(&progress);
        progress.refute_backlog();
        assert!(progress.stall(Duration::ZERO).is_some());

        redelivery.settled();
        let _next = long_call(&progress);
        progress.suspect_backlog();
        progress.refute_backlog();
        assert!(progress.stall(Duration::ZERO).is_none());
    }

    #[test]
    fn a_suspected_outage_ends_when_its_messages_have_left_the_inbox_but_not_while_one_is_at_the_broker() {
        let progress = Progress::default();
        let give_back = |handler| {
            let message = progress.track(None, SystemTime::now());
            message.returned_in_doubt(Duration::from_hours(1), handler);
        };
        give_back(Some("mails"));
        give_back(Some("payments"));
        progress.refute_doubt(|handler| handler == "payments");
        assert!(progress.stall(Duration::ZERO).is_some());
        progress.refute_doubt(|handler| handler == "shipping");
        assert!(progress.stall(Duration::ZERO).is_none());

        give_back(None);
        progress.refute_doubt(|_| false);
        assert!(progress.stall(Duration::ZERO).is_some());
    }
}
