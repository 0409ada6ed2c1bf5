//! The consumer group member, whose thread polls the client and handles rebalances. That thread never waits for a
//! handler, so a slow handler cannot exceed `max.poll.interval.ms`. It waits for a broker only during a rebalance.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use idem::internal::duration::write;
use idem_connect::kafka::Context;
use parking_lot::Mutex;
use rdkafka::client::{DefaultClientContext, OAuthToken};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext, Rebalance};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::topic_partition_list::TopicPartitionListElem;
use rdkafka::{ClientContext, Message as _, Offset, Statistics, TopicPartitionList};
use tokio::sync::mpsc::UnboundedSender;
use tokio_util::sync::CancellationToken;

use super::connection::Settings;
use super::faults::Operation;
use super::partition::Partition;
use super::state::MemberState;
use super::{commits, probe};
use crate::brokers::{Incoming, SessionOptions};
use crate::error::{Error, describe};

/// How long the thread sleeps if nothing wakes it, and how often it looks at the partitions that have no new records.
const TICK: Duration = Duration::from_millis(100);

const RECEIVE: &str = "receive from Kafka";
const NOT_JOINED: &str = "this Kafka consumer has not joined its group";

/// The consumer client's context. It runs the polling loop, and receives librdkafka's callbacks.
pub(super) struct Member {
    settings: Settings,
    context: Context,
    state: Arc<MemberState>,
    cancelled: CancellationToken,
    stall_after: Duration,
    /// Set by callbacks. `poll` returns `None` both for an empty queue and after running a callback, and the thread may
    /// only sleep in the first case.
    was_called: AtomicBool,
    /// The error of a failed assignment, which the rebalance callback cannot return. The polling loop takes it, and
    /// ends the session.
    failure: Mutex<Option<Error>>,
}

type Client = BaseConsumer<Member>;

/// What a round of polls has found, other than records.
#[derive(Default)]
struct PollRound {
    /// Whether the client's queue is empty.
    is_idle: bool,
    /// Whether the broker denied access to the topic.
    is_forbidden: bool,
    /// Whether a partition has used up its share of the consumer's memory budget.
    is_full: bool,
    /// The partitions that received records.
    received: BTreeSet<i32>,
}

impl Member {
    pub(super) fn new(settings: Settings, state: Arc<MemberState>, options: &SessionOptions) -> Self {
        // If a new group starts at the topic's end, report unhealthy until that position is committed. After a crash
        // before the commit, the group would start at a later end. This way, a record that is produced once the
        // consumer is healthy is never skipped.
        if settings.is_classic() && state.start.is_some() {
            state.faults.set_deadline(Operation::Join, Duration::ZERO, NOT_JOINED);
            state.faults.review();
        }
        Self {
            context: settings.context(),
            settings,
            state,
            cancelled: options.cancelled.clone(),
            stall_after: options.stall_after,
            was_called: AtomicBool::new(false),
            failure: Mutex::default(),
        }
    }

    /// Polls until the member is stopped, and then commits the finished records. Also runs the commit thread and the
    /// probe thread. The session fails if the client has a fatal error, or the topic is gone.
    pub(super) fn run(&self, client: &Client, incoming: UnboundedSender<Result<Incoming, Error>>) -> Result<(), Error> {
        let state = &*self.state;
        client
            .subscribe(&[&state.topic])
            .map_err(Error::cannot("subscribe to the topic"))?;
        self.start_joining();
        thread::scope(|scope| {
            // This guard stops the commit and probe threads on an early return or a panic too. Otherwise
            // `thread::scope` would wait for them forever.
            let _stop = state.stop.clone().drop_guard();
            let named = |name: &str| thread::Builder::new().name(name.to_owned());
            let committer = named("idem-commit").spawn_scoped(scope, || commits::run(client, state));
            let committer = committer.map_err(Error::cannot("start a thread"))?;
            state.common.committer.set(committer.thread().clone()).ok();
            let prober =
                named("idem-probe").spawn_scoped(scope, || probe::run(client, state, &self.settings, &self.context));
            let prober = prober.map_err(Error::cannot("start a thread"))?;

            // Poll until a stop is requested, a poll fails, or one of the other two threads ends.
            let mut served = Ok(());
            let mut last_tick = Instant::now();
            while served.is_ok() && !(state.stop.is_cancelled() || prober.is_finished() || committer.is_finished()) {
                let was_down = state.faults.is_down();
                served = self.serve(client, &incoming, &mut last_tick);

                // All brokers have just become unreachable, so probe them now, instead of at the next interval.
                if state.faults.is_down() && !was_down {
                    prober.thread().unpark();
                }
            }

            // Stop the other threads. If the probe has already ended, its error may be why the loop did.
            let is_stopped = state.stop.is_cancelled();
            state.stop.cancel();
            committer.thread().unpark();
            prober.thread().unpark();
            if prober.is_finished() {
                served = served.and(prober.join().unwrap_or(Ok(())));
            }
            // Send the error to the consumer now instead of returning it. Returning waits for the other threads, which
            // may be blocked on an unresponsive broker for a while.
            if let Err(error) = served {
                incoming.send(Err(error)).ok();
            }
            drop(incoming);

            // Commit the finished records one last time, but only after a regular stop, and only if a broker is
            // reachable.
            let _commits = state.lock_commits();
            let result = commits::commit(client, state, |_| is_stopped && !state.faults.is_down());
            state.partitions().clear();
            result
        })
    }

    /// Polls once, sends the records that may start to the consumer loop, and pauses or resumes partitions. Usually it
    /// visits only the partitions that received records, so that the cost of a record does not grow with the number of
    /// partitions.
    fn serve(
        &self,
        client: &Client,
        incoming: &UnboundedSender<Result<Incoming, Error>>,
        last_tick: &mut Instant,
    ) -> Result<(), Error> {
        let round = self.poll(client)?;

        // A rebalance callback cannot return an error, so it leaves it here.
        if let Some(error) = self.failure.lock().take() {
            return Err(error);
        }

        // Every `TICK`, move the offsets past trailing transaction markers, and look for stuck partitions.
        let is_tick = last_tick.elapsed() >= TICK;
        if is_tick {
            *last_tick = Instant::now();
            self.pass_markers(client)?;
            self.look_for_stalls();
            // The client does not leave in the middle of a rebalance.
            if self.state.faults.is_joined() && self.state.growth.take_rejoin() {
                self.rejoin(client)?;
            }
        }

        // Visit all partitions at a tick, and after whatever may affect them all: room was freed, the memory budget has
        // filled up, or the broker has denied access.
        let has_new_room = self.state.common.has_new_room.swap(false, Acquire);
        let mut partitions = self.state.partitions();
        let to_visit = if is_tick || has_new_room || round.is_full || round.is_forbidden {
            partitions.keys().copied().collect()
        } else {
            round.received
        };

        // `shares` divides the memory budget among the partitions. One that exceeds its part is paused.
        let shares = self.state.shares(&partitions);
        let mut pausing = Vec::new();
        let mut resuming = Vec::new();
        for number in to_visit {
            let Some(partition) = partitions.get_mut(&number) else {
                continue;
            };
            while let Some(record) = partition.start() {
                incoming.send(Ok(record)).ok();
            }

            // Compare whether the partition is paused with whether it should be.
            match (partition.is_paused(), partition.decide_pause(shares)) {
                (false, true) => pausing.push(number),
                (true, false) => resuming.push(number),
                // The broker has denied access to the topic. Pause and resume the partition, so that the client reports
                // the error again if access is still denied. Otherwise it would report it only once.
                (false, false) if round.is_forbidden => {
                    pausing.push(number);
                    resuming.push(number);
                }
                _ => {}
            }
        }
        drop(partitions);

        self.pause(client, &pausing, true)?;
        self.pause(client, &resuming, false)?;

        // Show in the health any fault that has lasted too long.
        self.state.faults.review();
        if round.is_idle {
            thread::park_timeout(TICK);
        }
        Ok(())
    }

    /// Moves up to 256 records from the client's queue to their partitions. Stops early at a record that fills its
    /// partition's share of the budget. Returns which partitions got records, and why the polling ended.
    fn poll(&self, client: &Client) -> Result<PollRound, Error> {
        let state = &self.state;
        let mut round = PollRound::default();
        let mut shares = state.shares(&state.partitions());
        for _ in 0..256 {
            match client.poll(Duration::ZERO) {
                None => {
                    // The client also returns `None` after it has run a callback. The queue is empty only if none ran.
                    round.is_idle = !self.was_called.swap(false, Relaxed);
                    break;
                }
                Some(Ok(message)) => {
                    let mut partitions = state.partitions();
                    let number = message.partition();

                    // Drop a record of a partition that this member does not own.
                    let Some(partition) = partitions.get_mut(&number) else {
                        continue;
                    };

                    // The offsets have gone back, so the topic was recreated or truncated. Report that, and never
                    // commit the old log's offsets.
                    if let Some(next) = partition.next().filter(|next| message.offset() < *next) {
                        state.report_rewind(number, next, message.offset());
                        partition.forget_offsets();
                    }

                    // Queue the record, and count its bytes against the budget.
                    shares.used += partition.push(&message);
                    round.received.insert(number);
                    if !shares.admit(partition.held()) {
                        round.is_full = true;
                        break;
                    }
                }
                Some(Err(KafkaError::PartitionEOF(number))) => {
                    if let Some(partition) = state.partitions().get_mut(&number) {
                        partition.note_meeting_end();
                    }
                }
                Some(Err(error @ KafkaError::MessageConsumptionFatal(_))) => return Err(Error::cannot(RECEIVE)(error)),
                // The broker's `group.min.session.timeout.ms` is above our default, so reconnect with a longer timeout.
                Some(Err(error))
                    if error.rdkafka_error_code() == Some(Code::InvalidSessionTimeout)
                        && self.settings.lengthen_session() =>
                {
                    return Err(Error::cannot("join the group with a short session timeout")(error));
                }
                // The client retries after any other error by itself, so only report it.
                Some(Err(error)) => {
                    round.is_forbidden |= error.rdkafka_error_code() == Some(Code::TopicAuthorizationFailed);
                    note_error(state, &self.context, error);
                }
            }
        }
        Ok(round)
    }

    /// Lets partitions that reached their end commit past trailing transaction markers. The client does not hand out
    /// markers, but its position moves past them.
    fn pass_markers(&self, client: &Client) -> Result<(), Error> {
        if !self.state.partitions().values().any(Partition::may_follow_markers) {
            return Ok(());
        }
        let positions = client.position().map_err(Error::cannot(RECEIVE))?;
        let mut partitions = self.state.partitions();
        for position in positions.elements() {
            if let Some(partition) = partitions.get_mut(&position.partition()) {
                partition.pass_markers(position.offset());
            }
        }
        Ok(())
    }

    /// Makes the consumer unhealthy while a partition is stuck behind a slow record or an open transaction.
    fn look_for_stalls(&self) {
        let mut behind_record = None;
        let mut behind_transaction = None;
        for (number, partition) in &*self.state.partitions() {
            if partition.is_blocked(self.stall_after) {
                behind_record.get_or_insert_with(|| {
                    format!("partition {number} is blocked by a record whose processing has not finished")
                });
            }
            // Report a partition that is stuck behind a producer's open transaction. Skip a paused partition: it is not
            // fetched, so what we know of its offsets is out of date.
            if let Some(offset) = partition.lag.blocking_transaction(self.stall_after)
                && !partition.is_paused()
            {
                behind_transaction.get_or_insert_with(|| {
                    format!(
                        "partition {number} is blocked by a transaction that a producer has left open at offset \
                         {offset}. Restart that producer, or wait for its `transaction.timeout.ms` to pass"
                    )
                });
            }
        }

        // Show each kind of stall in the health without delay, or clear it. `explain` updates the reason of one that is
        // already shown.
        let faults = &self.state.faults;
        for (operation, reason) in [
            (Operation::Advance, behind_record),
            (Operation::Transaction, behind_transaction),
        ] {
            if let Some(reason) = reason {
                faults.set_deadline(operation, Duration::ZERO, &reason);
                faults.explain(operation, reason);
            } else {
                faults.clear(operation);
            }
        }
    }

    /// Pauses the partitions, or resumes them if `pauses` is false.
    fn pause(&self, client: &Client, partitions: &[i32], pauses: bool) -> Result<(), Error> {
        if partitions.is_empty() {
            return Ok(());
        }
        let change = if pauses { Client::pause } else { Client::resume };
        let list = self
            .state
            .list(partitions.iter().map(|&number| (number, Offset::Invalid)));
        let changed = list.and_then(|list| change(client, &list));
        changed.map_err(Error::cannot("pause or resume a partition"))
    }

    /// Creates the state of newly assigned partitions. A new group commits its starting offsets here, because the
    /// client reads the committed offsets right after this returns. If this fails or the member is stopping, the
    /// partitions get no state, and `poll` drops their records.
    fn assign(&self, client: &Client, assigned: &TopicPartitionList) -> Result<(), Error> {
        let state = &self.state;
        if state.stop.is_cancelled() {
            return Ok(());
        }
        if let Some(start) = &state.start {
            start.commit(client, &state.common.status)?;
        }
        state.growth.note_assignment();
        for assigned in assigned.elements() {
            let partition = Partition::new(&state.common, self.cancelled.child_token());
            state.partitions().insert(assigned.partition(), partition);
        }
        // Count as joined only now, because the probe takes a joined member's partitions for its whole assignment.
        state.faults.clear(Operation::Join);
        Ok(())
    }

    /// Gives up the revoked partitions: cancels their waiting records, commits the finished ones, and drops their
    /// state.
    fn revoke(&self, client: &Client, revoked: &TopicPartitionList) {
        let state = &self.state;
        let revoked = revoked.elements();
        let revoked: Vec<_> = revoked.iter().map(TopicPartitionListElem::partition).collect();
        let mut paused = Vec::new();
        for (&number, partition) in state.partitions().iter().filter(|(number, _)| revoked.contains(number)) {
            partition.cancel();
            if partition.is_paused() {
                paused.push(number);
            }
        }

        let _commits = state.lock_commits();
        let committed = commits::commit(client, state, |number| revoked.contains(&number));
        state.partitions().retain(|number, _| !revoked.contains(number));
        // Resume the paused partitions, or the client would keep them paused if they are assigned again.
        let resumed = self.pause(client, &paused, false);
        for error in [committed, resumed].into_iter().filter_map(Result::err) {
            state.common.status.report(&error);
        }
    }

    /// Leaves the group and joins it again, which makes the group rebalance.
    fn rejoin(&self, client: &Client) -> Result<(), Error> {
        client.unsubscribe();
        let subscribed = client.subscribe(&[&self.state.topic]);
        subscribed.map_err(Error::cannot("subscribe to the topic"))
    }

    /// Sets the deadline for joining the group, which `assign` clears. Only the classic protocol gets one, because
    /// there every join ends with an assignment, even an empty one for a standby.
    fn start_joining(&self) {
        if self.settings.is_classic() {
            let reason = format!(
                "{NOT_JOINED}, so it receives nothing. If a member of the group has died, a rebalance waits up to {} \
                 for it",
                write(self.settings.session_timeout())
            );
            self.state
                .faults
                .set_deadline(Operation::Join, self.settings.join_time(), &reason);
        }
    }
}

impl ClientContext for Member {
    const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

    fn generate_oauth_token(&self, config: Option<&str>) -> Result<OAuthToken, Box<dyn std::error::Error>> {
        self.was_called.store(true, Relaxed);
        self.context.generate_oauth_token(config)
    }

    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        self.was_called.store(true, Relaxed);
        if matches!(level, RDKafkaLogLevel::Warning) {
            note_warning(&self.state, facility, message);
        }
        DefaultClientContext.log(level, facility, message);
    }

    fn stats(&self, statistics: Statistics) {
        self.was_called.store(true, Relaxed);
        if let Some(topic) = statistics.topics.get(&self.state.topic) {
            for (number, partition) in &mut *self.state.partitions() {
                if let Some(fetched) = topic.partitions.get(number) {
                    partition.lag.note_watermarks(fetched.ls_offset, fetched.hi_offset);
                }
            }
        }
        if self.settings.logs_statistics() {
            DefaultClientContext.stats(statistics);
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.context.error(error, reason);
    }
}

impl ConsumerContext for Member {
    fn pre_rebalance(&self, client: &Client, rebalance: &Rebalance<'_>) {
        self.was_called.store(true, Relaxed);
        let state = &self.state;
        match rebalance {
            Rebalance::Assign(assigned) => {
                if let Err(error) = self.assign(client, assigned) {
                    *self.failure.lock() = Some(error);
                }
            }
            Rebalance::Revoke(revoked) => {
                self.start_joining();
                self.revoke(client, revoked);
            }
            Rebalance::Error(error) => {
                let error = Error::cannot("rebalance")(error.clone());
                state.common.status.report(&error);
            }
        }
    }
}

/// Reports an error that the client retries by itself. Errors that an operator has to fix also make the consumer
/// unhealthy.
fn note_error(state: &MemberState, context: &Context, error: KafkaError) {
    let faults = &state.faults;
    let code = error.rdkafka_error_code();
    let error = Error::cannot(RECEIVE)(context.explain(error));
    state.common.status.report(&error);
    let error = describe(&error);

    // If the consumer is still trying to join its group, show this error as the reason.
    faults.explain(Operation::Join, format!("{NOT_JOINED}: {error}"));
    let remedy = match code {
        Some(Code::AllBrokersDown) => return faults.set_down(true),
        Some(Code::GroupAuthorizationFailed) => "allow this client to read the group",
        Some(Code::TopicAuthorizationFailed) => "allow this client to read the topic",
        Some(Code::InvalidSessionTimeout) => "set a `session.timeout.ms` within the broker's limits",
        Some(Code::Authentication) => "check its credentials",
        Some(Code::NotImplemented | Code::UnsupportedCompressionType) => {
            "use a build of librdkafka that supports the records' compression codec"
        }
        Some(Code::BadCompression | Code::BadMessage | Code::InvalidMessage) => {
            "a batch of records is corrupt; move the group's offset past it"
        }
        _ => return,
    };

    // This error needs an operator, so make the consumer unhealthy without delay.
    let reason = format!("{error}; {remedy}");
    faults.set_deadline(Operation::Receive, Duration::ZERO, &reason);
    faults.explain(Operation::Receive, reason);
}

/// Reports lost records. The client only logs a warning when the broker no longer has the offset that was to be read
/// next. A gap between offsets would prove nothing, since compaction and the markers of transactions leave gaps too.
fn note_warning(state: &MemberState, facility: &str, message: &str) {
    // The client also logs a reset when it has to ask again where a partition begins, which skips nothing.
    let is_asking_again = message.contains("failed to query logical offset");
    if facility == "OFFSET" && message.contains("offset reset") && !is_asking_again {
        state.common.status.report_loss(format!(
            "records were deleted before they were read, either by retention or together with their topic ({message}). \
             Send them again from the producers, and raise the retention above the longest lag that you expect"
        ));
    }
}
