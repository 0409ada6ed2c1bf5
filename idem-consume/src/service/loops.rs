//! The four kinds of loop that a service runs: consumers, the relay, the pruner and the replayer.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use idem::delivery::Watchdog;
use idem::error::{AsError as _, Marked};
use idem::failures::{Holds, Replayer, Replaying};
use idem::{Backend, DeadLetters, Pruner};
use tokio::time::timeout_at;

use crate::consumer::control::Control;
use crate::delivery::replicas::Turn;
use crate::error::describe;
use crate::log::FailureLog;
use crate::message::origin;
use crate::replicas::Peers;
use crate::service::builder::{AnyRelay, Settings};
use crate::service::context::Context;
use crate::service::handler::HandlerError;
use crate::service::health::Probe;
use crate::service::lifecycle::{Ended, Loop, Stage, Stop};
use crate::service::routes::{Routes, UNROUTED};
use crate::service::start::CheckedLoop;

impl<DB: Backend> Loop for CheckedLoop<DB> {
    fn name(&self) -> String {
        format!("consumer {}", self.runner.shared.settlement.status.consumer)
    }

    fn probe(&self) -> Probe {
        Probe::Consumer(Control(Arc::clone(&self.runner.shared.settlement.status)))
    }

    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), Ended>> {
        Box::pin(async move {
            stop.token.run_until_cancelled(self.check()).await.transpose()?;
            Ok(self.runner.run(pin!(stop.requested())).await?)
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

    /// Events that the last flush does not get to stay in the outbox.
    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), Ended>> {
        Box::pin(async move {
            self.relay(stop.token.clone())
                .await
                .map_err(|error| Ended::Failed(describe(&error)))?;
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

    /// A chunk that is dropped is rolled back, and the next run takes it again, so the pruner stops at once.
    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), Ended>> {
        Box::pin(async move {
            let error = stop.token.run_until_cancelled(Pruner::run(self)).await;
            error.map_or(Ok(()), |error| Err(Ended::Failed(describe(&error))))
        })
    }
}

/// Leads the letters of all consumers and handlers back through their routes.
pub(super) struct Replays<DB: Backend> {
    replayer: Replayer<'static, DB>,
    /// The service's stop, whose deadline each replay is given.
    stop: Arc<OnceLock<Stop>>,
}

impl<DB: Backend> Replays<DB> {
    pub(super) fn new<S: Send + Sync + 'static>(
        settings: &Settings<DB>,
        routes: Vec<Arc<Routes<DB, S>>>,
        peers: Vec<Arc<Peers>>,
        context: Arc<Context<S>>,
        watchdog: Watchdog,
    ) -> Self {
        let consumers: BTreeSet<&str> = routes.iter().flat_map(|routes| routes.consumers()).collect();
        let consumers = consumers.into_iter().map(str::to_owned).collect();
        let holds = Holding(routes.iter().cloned().zip(peers).collect());
        let shared = Arc::new((routes.clone(), context, watchdog, FailureLog::default()));
        let of_consumer = move |letter: &Replaying<DB>| match Routes::of_letter(routes.iter(), letter) {
            Some(routes) => (Some(routes.policy.clone()), routes.lane(letter)),
            None => (None, None),
        };
        let stop = Arc::new(OnceLock::<Stop>::new());
        let of_run = Arc::clone(&stop);
        let replay = move |letter: Replaying<DB>| {
            if let Some(stop) = of_run.get() {
                letter.stop_by(Arc::clone(&stop.deadline) as _);
            }
            let shared = Arc::clone(&shared);
            async move {
                let (routes, context, watchdog, failures) = &*shared;
                replay(&letter, routes, context, watchdog).await.inspect_err(|error| {
                    let letter = letter.letter();
                    let id = letter
                        .key
                        .as_deref()
                        .or(letter.message_id.as_deref())
                        .unwrap_or_default();
                    let error = describe(error.as_error());
                    failures.write_letter(&letter.consumer, id, &error, "stays a dead letter", Some(letter.id));
                })
            }
        };
        let replayer = DeadLetters::worker(&settings.pool)
            .every(settings.replay_every)
            .holding(holds);
        Self {
            replayer: replayer.on_all(consumers, of_consumer, replay),
            stop,
        }
    }
}

/// Keeps the letters marked that are paused, or that another version has to replay.
struct Holding<DB: Backend, S>(Vec<Routed<DB, S>>);

type Routed<DB, S> = (Arc<Routes<DB, S>>, Arc<Peers>);

impl<DB: Backend, S> Holds<DB> for Holding<DB, S> {
    fn holds_all(&self, consumer: &str) -> bool {
        let mut owners = self
            .0
            .iter()
            .filter(|(routes, _)| routes.consumers().any(|it| it == consumer));
        owners.all(|(_, peers)| peers.view().pauses(consumer))
    }

    fn holds(&self, letter: &Replaying<DB>) -> Option<String> {
        const THEIRS: &str = "another version of the service has to replay it";
        let consumer = letter.letter().consumer.as_str();
        let Some(routes) = Routes::of_letter(self.0.iter().map(|(routes, _)| routes), letter) else {
            let name = origin::text(letter, origin::LOOP).unwrap_or(consumer);
            let is_theirs = self.0.iter().any(|(_, peers)| peers.view().knows_of(name));
            return is_theirs.then(|| THEIRS.to_owned());
        };
        let (_, peers) = self.0.iter().find(|(own, _)| own.name == routes.name)?;
        let view = peers.view();
        let handler = origin::text(letter, origin::HANDLER).map(|_| consumer);
        let is_called = |paused: &String| match handler {
            Some(handler) => handler == paused,
            None => peers.leads_to(letter, Some(paused)) == Some(true),
        };
        let why = if !view.is_current() {
            "the process cannot tell whether it is paused"
        } else if view.is_paused || view.paused_handlers.iter().any(is_called) {
            "it is paused"
        } else if peers.turn(&view, letter, handler, origin::text(letter, origin::OFFERED_TO)) == Turn::Theirs {
            THEIRS
        } else {
            return None;
        };
        Some(why.to_owned())
    }
}

/// Keeps the gauges that come from the tables up to date, and the finding about effects. It reads less often the longer that takes.
#[cfg(feature = "metrics")]
pub(super) async fn measure<DB: Backend>(pool: sqlx::Pool<DB>, monitor: super::health::Monitor) {
    use std::time::Duration;
    use tokio::time::{Instant, sleep, timeout};
    const MINUTE: Duration = Duration::from_mins(1);
    // The stop drops this loop, which a short run need not risk for a gauge.
    sleep(Duration::from_secs(3)).await;
    loop {
        let began = Instant::now();
        // The other loops report a database that fails.
        timeout(MINUTE, Box::pin(idem::operator::measure(&pool))).await.ok();
        let pause = (began.elapsed() * 200).clamp(MINUTE, 10 * MINUTE);
        let ledger = idem::effects::Ledger::new(&pool);
        if let Ok(Ok(counts)) = timeout(MINUTE, Box::pin(ledger.needing_attention())).await {
            monitor.set_effects_finding(effects_finding(&counts));
        }
        sleep(pause).await;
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

async fn replay<DB: Backend, S: Send + Sync + 'static>(
    letter: &Replaying<DB>,
    routes: &[Arc<Routes<DB, S>>],
    context: &Context<S>,
    watchdog: &Watchdog,
) -> Result<(), HandlerError> {
    let routes =
        Routes::of_letter(routes.iter(), letter).ok_or_else(|| HandlerError::new(Marked::permanent(UNROUTED)))?;
    let replayed = watchdog.watch(Box::pin(routes.replay(letter, context))).await;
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

    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), Ended>> {
        self.stop.get_or_init(|| stop.clone());
        Box::pin(async move {
            let mut replays = pin!(self.replayer.run_until(stop.token.cancelled()));
            let ended = tokio::select! {
                biased;
                ended = &mut replays => ended,
                // A replay that outlasts the deadline must not take the relay's turn.
                Some(deadline) = stop.requested() => timeout_at(deadline, replays).await.unwrap_or(Ok(())),
            };
            ended.map_err(|error| Ended::Failed(describe(&error)))
        })
    }
}
