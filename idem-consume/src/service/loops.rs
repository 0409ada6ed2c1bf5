//! The four kinds of long-running task in a service: consumers, the outbox's relay, the pruner of old rows, and the
//! replayer of dead letters.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use idem::error::{AsError as _, Marked};
use idem::failures::{Replayer, Replaying};
use idem::internal::{Holds, LeaseCheck, Watchdog, erased};
use idem::{Backend, DeadLetters, Pruner};
use tokio::time::timeout_at;

use crate::consumer::control::Control;
use crate::delivery::state::Turn;
use crate::error::describe;
use crate::log::{Failure, FailureLog};
use crate::message::origin;
use crate::replicas::Peers;
use crate::service::builder::{AnyRelay, Settings};
use crate::service::context::Context;
use crate::service::handler::HandlerError;
use crate::service::health::Probe;
use crate::service::lifecycle::{Loop, LoopError, Stage, Stop};
use crate::service::routes::{RouteEntry, Routes, UNROUTED};
use crate::service::start::broker::CheckedLoop;

impl<DB: Backend> Loop for CheckedLoop<DB> {
    fn name(&self) -> String {
        format!("consumer {}", self.runner.shared.settlement.status.consumer)
    }

    fn probe(&self) -> Probe {
        Probe::Consumer(Control(Arc::clone(&self.runner.shared.settlement.status)))
    }

    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), LoopError>> {
        Box::pin(async move {
            stop.token.run_until_cancelled(erased(self.check())).await.transpose()?;
            Ok(self.runner.run(Box::pin(stop.requested())).await?)
        })
    }
}

impl Loop for Arc<dyn AnyRelay> {
    fn name(&self) -> String {
        "relay".to_owned()
    }

    fn probe(&self) -> Probe {
        Probe::Background(self.monitor())
    }

    fn stage(&self) -> Stage {
        Stage::Outflow
    }

    /// Relays events until the stop, and then flushes once more. Events that this flush does not send stay in the
    /// outbox.
    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), LoopError>> {
        Box::pin(async move {
            self.relay(stop.token.clone())
                .await
                .map_err(|error| LoopError::Failed(describe(&error)))?;
            self.flush().await.ok();
            Ok(())
        })
    }
}

impl<DB: Backend> Loop for Pruner<DB> {
    fn name(&self) -> String {
        "pruner".to_owned()
    }

    fn probe(&self) -> Probe {
        Probe::Background(self.monitor())
    }

    /// Prunes until the stop, which cancels it at once. An interrupted chunk is rolled back, and the next run prunes it
    /// again.
    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), LoopError>> {
        Box::pin(async move {
            let error = stop.token.run_until_cancelled(Pruner::run(self)).await;
            error.map_or(Ok(()), |error| Err(LoopError::Failed(describe(&error))))
        })
    }
}

/// The replayer, which sends the dead letters that are marked for replay through the routes again.
pub(super) struct Replays<DB: Backend> {
    replayer: Replayer<'static, DB>,
    /// The service's stop, whose deadline each replay is given.
    stop: Arc<OnceLock<Stop>>,
}

impl<DB: Backend> Replays<DB> {
    /// Builds the replayer, which sends the dead letters that are marked for replay through these routes again. `peers`
    /// has each router's replicas, in the same order.
    pub(super) fn new(
        settings: &Settings<DB>,
        routes: Vec<Arc<Routes<DB>>>,
        peers: Vec<Arc<Peers>>,
        context: Arc<Context>,
        watchdog: Watchdog,
        owner_check: Option<LeaseCheck>,
    ) -> Self {
        let consumers: BTreeSet<&str> = routes.iter().flat_map(|routes| routes.consumers()).collect();
        let consumers = consumers.into_iter().map(str::to_owned).collect();

        // Let a replay take as long as its handler's timeout allows.
        let entries = routes.iter().flat_map(|routes| &routes.entries);
        let timeouts = entries.filter_map(|entry| entry.declared.timeout.or(context.timeout));
        let longest_call = timeouts.fold(idem::health::thresholds::STALL, Duration::max);

        // `holds` postpones a letter whose handler is paused, or that only another version can replay.
        let holds = ReplayHolds {
            consumers: routes.iter().cloned().zip(peers).collect(),
        };
        let shared = Arc::new((routes.clone(), context, watchdog, FailureLog::default()));

        // Give each letter the retry policy and the ordering key that its consumer would use.
        let policy_and_lane = move |letter: &Replaying<DB>| match Routes::for_letter(routes.iter(), letter) {
            Some(routes) => (Some(routes.policy.clone()), routes.lane(letter)),
            None => (None, None),
        };

        // `run` fills in `stop` later. Each replay gets its deadline, so that it begins no external call that a
        // shutdown would cut off.
        let stop = Arc::new(OnceLock::<Stop>::new());
        let replay_stop = Arc::clone(&stop);
        let replay = move |letter: Replaying<DB>| {
            if let Some(stop) = replay_stop.get() {
                letter.stop_by(Arc::clone(&stop.deadline) as _);
            }
            let shared = Arc::clone(&shared);
            async move {
                let (routes, context, watchdog, failures) = &*shared;

                // This calls the function `replay`, and not this closure. Log a failure under the letter's key or id.
                replay(&letter, routes, context, watchdog).await.inspect_err(|error| {
                    let error = letter.text_for_log(&describe(error.as_error()));
                    let letter = letter.letter();
                    let id = letter
                        .key
                        .as_deref()
                        .or(letter.message_id.as_deref())
                        .unwrap_or_default();
                    let failure = Failure {
                        consumer: &letter.consumer,
                        handler: &letter.consumer,
                        id,
                        key: letter.key.as_deref().unwrap_or_default(),
                        error: &error,
                    };
                    failures.write_letter(
                        failure,
                        "stays a dead letter",
                        &format!("idem dead show {}", letter.id),
                        None,
                    );
                })
            }
        };

        let replayer = DeadLetters::worker(&settings.pool)
            .timeout(longest_call)
            .every(settings.replay_every)
            .check_leases(owner_check)
            .holding(holds);
        Self {
            replayer: replayer.on_all(consumers, policy_and_lane, replay),
            stop,
        }
    }
}

/// Postpones the replay of a dead letter whose handler is paused, or that only another version of the program can
/// replay. The dead letter stays marked for replay.
struct ReplayHolds<DB: Backend> {
    consumers: Vec<RoutesAndPeers<DB>>,
}

type RoutesAndPeers<DB> = (Arc<Routes<DB>>, Arc<Peers>);

impl<DB: Backend> Holds<DB> for ReplayHolds<DB> {
    fn holds_all(&self, consumer: &str) -> bool {
        let mut owners = self
            .consumers
            .iter()
            .filter(|(routes, _)| routes.consumers().any(|name| name == consumer));
        owners.all(|(_, peers)| peers.view().pauses(consumer))
    }

    /// Returns why this dead letter must not be replayed here and now, or `None` if it may be.
    fn holds(&self, letter: &Replaying<DB>) -> Option<String> {
        const THEIRS: &str = "another version of the service has to replay it";
        let consumer = letter.letter().consumer.as_str();
        let Some(routes) = Routes::for_letter(self.consumers.iter().map(|(routes, _)| routes), letter) else {
            // No consumer of this process has the letter's routes. Leave it to another process that has its consumer.
            // If there is none, let the replay go ahead and fail.
            let name = origin::text(letter, origin::LOOP).unwrap_or(consumer);
            let is_theirs = self.consumers.iter().any(|(_, peers)| peers.view().knows_of(name));
            return if is_theirs { Some(THEIRS.to_owned()) } else { None };
        };

        // `view` is what this process last read about the consumer's replicas and pauses.
        let (_, peers) = self.consumers.iter().find(|(own, _)| own.name == routes.name)?;
        let view = peers.view();

        // A letter with this header is for one handler, and any other is for all handlers of its type. `is_called` says
        // whether the replay would call a given paused handler.
        let handler = origin::text(letter, origin::HANDLER).map(|_| consumer);
        let is_called = |paused: &String| match handler {
            Some(handler) => handler == paused,
            None => peers.leads_to(letter, Some(paused)) == Some(true),
        };

        let is_full =
            |entry: &RouteEntry<DB>| entry.workload.is_full() && is_called(&entry.declared.consumer.to_owned());

        let offered_to = origin::text(letter, origin::OFFERED_TO);
        let why = if !view.is_current() {
            "the process cannot tell whether it is paused"
        } else if view.is_paused || view.paused_handlers.iter().any(is_called) {
            "it is paused"
        } else if routes.entries.iter().any(is_full) {
            "it waits for its handler's limit or rate"
        } else if matches!(
            peers.turn(&view, letter, handler, offered_to),
            Turn::Theirs | Turn::Restarting | Turn::Absent
        ) {
            THEIRS
        } else {
            return None;
        };
        Some(why.to_owned())
    }
}

/// Regularly refreshes the gauges that are computed from the tables, and the finding about effects. The slower the
/// queries are, the less often they run.
#[cfg(feature = "metrics")]
pub(super) async fn measure<DB: Backend>(pool: sqlx::Pool<DB>, monitor: super::health::Monitor) {
    use tokio::time::{Instant, sleep, timeout};
    const MINUTE: Duration = Duration::from_mins(1);
    // Wait before the first query. A shutdown cancels this task even in the middle of a query, which can cost the pool
    // a connection. A service that runs only briefly should not risk that for a gauge.
    sleep(Duration::from_secs(3)).await;
    let mut pacing = idem::internal::backoff::Pacing::new(200, 10 * MINUTE);
    loop {
        let began = Instant::now();
        // Ignore errors, because the other loops report a failing database.
        timeout(MINUTE, erased(idem::operator::measure(&pool))).await.ok();
        let next = Instant::now() + pacing.pause_after(began.elapsed()).max(2 * MINUTE);
        // Until the gauges are due again, count the effects that need an operator every minute. Unlike the gauges'
        // queries, that one is cheap.
        while Instant::now() < next {
            let ledger = idem::effects::Ledger::new(&pool);
            if let Ok(Ok(counts)) = timeout(MINUTE, erased(ledger.needing_attention())).await {
                monitor.set_effects_finding(effects_finding(&counts));
            }
            sleep(MINUTE).await;
        }
    }
}

#[cfg(feature = "metrics")]
fn effects_finding(counts: &[(idem::effects::Status, u64)]) -> Option<String> {
    if counts.is_empty() {
        return None;
    }
    let mut counts: Vec<String> = counts
        .iter()
        .map(|(status, count)| format!("{count} {status}"))
        .collect();
    counts.sort();
    Some(format!(
        "effects may have happened without being recorded ({}); run `idem effects list`",
        counts.join(", ")
    ))
}

async fn replay<DB: Backend>(
    letter: &Replaying<DB>,
    routes: &[Arc<Routes<DB>>],
    context: &Context,
    watchdog: &Watchdog,
) -> Result<(), HandlerError> {
    let routes =
        Routes::for_letter(routes.iter(), letter).ok_or_else(|| HandlerError::new(Marked::permanent(UNROUTED)))?;
    let replayed = watchdog.watch(erased(routes.replay(letter, context))).await;
    replayed.unwrap_or_else(|why| match why.excuse() {
        Some(error) => Err(HandlerError::new(error)),
        None => Err(HandlerError::new(Marked::transient(why))),
    })
}

impl<DB: Backend> Loop for Replays<DB> {
    fn name(&self) -> String {
        "replayer".to_owned()
    }

    fn probe(&self) -> Probe {
        Probe::Background(self.replayer.monitor())
    }

    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), LoopError>> {
        self.stop.get_or_init(|| stop.clone());
        Box::pin(async move {
            let mut replays = pin!(self.replayer.run_until(stop.token.cancelled()));
            let ended = tokio::select! {
                biased;
                ended = &mut replays => ended,
                // At shutdown, cancel a replay that is still running at the deadline, so that the outbox relay, which
                // stops after us, still has time to send the last events.
                Some(deadline) = stop.requested() => timeout_at(deadline, replays).await.unwrap_or(Ok(())),
            };
            ended.map_err(|error| LoopError::Failed(describe(&error)))
        })
    }
}
