//! Runs the shipped loop against a broker and a database in memory, in paused time, with seeded faults.
//!
//! `IDEM_SEEDS` sets the number of runs.

mod broker;
mod world;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use sqlx::{Sqlite, SqlitePool};
use tokio::time::{Instant, sleep};

use crate::brokers::budget::Budget;
use crate::consumer::control::Status;
use crate::consumer::run::Runner;
use crate::delivery::admission::{Gate, Limit};
use crate::delivery::settlement::{DEADLINE, Settlement};
use crate::delivery::{LONG_WAIT, Shared};
use crate::message::id::{Id, Order};
use world::{BUDGET, FAULTS_END, Fault, PERMITS, SUSPENSION, World};

const STALL_AFTER: Duration = Duration::from_mins(1);
const GRACE: Duration = Duration::from_secs(20);
/// How long the loop may need after the last fault.
const RECOVERY: Duration = Duration::from_mins(10);
/// Longer than any run.
const NEVER: Duration = Duration::from_hours(1000);

/// The mechanisms that keep the loop's promises. A test removes each, to show that the simulation would notice.
#[derive(Clone, Copy)]
struct Safeguards {
    deadline: Duration,
    long_wait: Duration,
    budget: usize,
    stall_after: Duration,
}

const SHIPPED: Safeguards = Safeguards {
    deadline: DEADLINE,
    long_wait: LONG_WAIT,
    budget: BUDGET,
    stall_after: STALL_AFTER,
};

#[test]
fn p16_everything_settles_in_order_and_health_is_false_while_nothing_moves() {
    let violations: Vec<_> = violations(SHIPPED).collect();
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn without_deadlines_messages_stay_unsettled() {
    let deadline = NEVER;
    assert_violates(Safeguards { deadline, ..SHIPPED }, "is unsettled");
}

#[test]
fn without_fairness_messages_stay_unsettled() {
    let long_wait = NEVER;
    assert_violates(Safeguards { long_wait, ..SHIPPED }, "is unsettled");
}

#[test]
fn without_the_budget_too_many_bytes_are_held() {
    let budget = usize::MAX;
    assert_violates(Safeguards { budget, ..SHIPPED }, "bytes are in the process");
}

#[test]
fn without_the_watch_on_progress_the_health_lies() {
    let stall_after = NEVER;
    assert_violates(Safeguards { stall_after, ..SHIPPED }, "healthy, although");
}

fn assert_violates(safeguards: Safeguards, expected: &str) {
    let found = violations(safeguards).any(|violation| violation.contains(expected));
    assert!(found, "no run says: {expected}");
}

fn violations(safeguards: Safeguards) -> impl Iterator<Item = String> {
    let seeds = std::env::var("IDEM_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    (0..seeds.unwrap_or(40)).filter_map(move |seed| {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let ran = match builder.enable_time().start_paused(true).build() {
            Ok(runtime) => runtime.block_on(simulate(seed, safeguards)),
            Err(error) => Err(error.to_string()),
        };
        ran.err().map(|violation| format!("seed {seed}: {violation}"))
    })
}

/// One process after the other serves the queue, until the observer has a result.
async fn simulate(seed: u64, safeguards: Safeguards) -> Result<(), String> {
    let (world, status) = (World::new(seed), Arc::new(Status::new("billing".to_owned())));
    // The handler is scripted, so the pool never connects.
    let pool = SqlitePool::connect_lazy("sqlite::memory:").map_err(|error| error.to_string())?;
    let serving = async {
        loop {
            let runner = process(&world, &status, &pool, safeguards);
            let stop = pin!(futures_util::FutureExt::map(world.next(Fault::Restart), |()| None));
            let stopped = world.next(Fault::Restart);
            let overdue = async {
                stopped.await;
                sleep(GRACE + Duration::from_millis(2001)).await;
            };
            tokio::select! {
                biased;
                // A process whose first connection fails is started again.
                _ = runner.run(stop) => sleep(Duration::from_secs(1)).await,
                () = overdue => return Err("`stop` is not obeyed".to_owned()),
            }
        }
    };
    let ended = tokio::select! {
        biased;
        served = serving => served,
        observed = observe(&world, &status) => observed,
    };
    ended.map_err(|violation| format!("{violation}; {}", world.state().story()))
}

fn process(world: &World, status: &Arc<Status>, pool: &SqlitePool, safeguards: Safeguards) -> Runner<Sqlite> {
    let handling = world.clone();
    let order = if world.state().is_ordered {
        Order::Key
    } else {
        Order::Any
    };
    Runner {
        broker: Box::new(world.clone()),
        reader: Arc::new(crate::message::reader::Reader::new("simulation", Id::Position, order)),
        grace: GRACE,
        stall_after: safeguards.stall_after,
        lease: Duration::ZERO,
        capacity: PERMITS,
        budget: Budget::new(safeguards.budget),
        shared: Arc::new(Shared {
            system: "simulation",
            workers: idem::delivery::Workers::new(pool, 0),
            policy: idem::Policy::new(),
            route: crate::delivery::calls::always(Box::new(move |message, _| {
                Box::pin(handling.clone().handle(message))
            })),
            gate: Arc::new(Gate::new(Limit::new(PERMITS), None)),
            settlement: Settlement {
                status: Arc::clone(status),
                letters: Box::new(world.clone()),
                deadline: safeguards.deadline,
            },
            long_wait: safeguards.long_wait,
            #[cfg(feature = "service")]
            waits: std::sync::OnceLock::new(),
            #[cfg(feature = "service")]
            peers: std::sync::OnceLock::new(),
        }),
    }
}

/// Pauses the consumer when the faults say so, and compares its health with what really moves.
async fn observe(world: &World, status: &Status) -> Result<(), String> {
    let (start, mut resumed) = (Instant::now(), Instant::now());
    while start.elapsed() < FAULTS_END + RECOVERY {
        sleep(Duration::from_secs(2)).await;
        let is_paused = world.state().has(Fault::Pause);
        status
            .paused
            .send_if_modified(|old| std::mem::replace(&mut old.here, is_paused) != is_paused);
        let state = world.state();
        state.violation.clone().map_or(Ok(()), Err)?;
        // A new process knows nothing of how long its predecessor was stalled.
        if is_paused || state.has(Fault::Restart) {
            resumed = Instant::now();
        }
        let idle = state.idle_since().map(|since| since.max(resumed).elapsed());
        if idle.is_some_and(|idle| idle > 2 * STALL_AFTER) && status.health().is_healthy() {
            return Err(format!("healthy, although nothing has moved: {:?}", status.health()));
        }
    }
    let (blocked, health) = (world.state().check_settled(false)?, status.health());
    if health.is_healthy() == blocked || (world.state().has_suspended() && health.wait.is_none()) {
        return Err(format!("after the faults, with blocked messages {blocked}: {health:?}"));
    }
    if world.state().has_suspended() {
        sleep(SUSPENSION).await;
    }
    world.state().check_settled(true)?;
    status
        .health()
        .stall
        .map_or(Ok(()), |stall| Err(format!("a false alarm: {stall}")))
}
