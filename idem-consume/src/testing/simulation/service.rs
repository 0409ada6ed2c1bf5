//! The routes, the handlers and the replicas of the simulated service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use idem::coalescing::batches::{Batches, Gathered, Joined};
use idem::retention::Handler as Declared;
use idem::{Received, Verdict};
use sqlx::{PgPool, Postgres};
use tokio::time::sleep;

use super::ledger::{AUDIT, BILL, MAIL, STATS, Topic};
use super::world::{Fault, World, number_of};
use crate::delivery::entrance::{HandlerEntrance, Limit};
use crate::delivery::handler::{Judgement, single};
use crate::delivery::replicas::{Need, Recipient, Replicas};
use crate::delivery::routing::{Route, Target, in_order_of_routes};
use crate::delivery::state::{RouteWait, Standing, Turn};
use crate::delivery::workload::Workload;
use crate::health::status::Status;
use crate::message::Message;

static HANDLERS: [Declared; 3] = [
    Declared::new(BILL, BILL, "id"),
    Declared::new(MAIL, MAIL, "id"),
    Declared::new(STATS, STATS, "id"),
];

/// A member of a batch is a message's number.
type Queue = Batches<Postgres, usize>;

/// Creates an entrance for each of the consumer's handlers.
pub(super) fn entrances(status: &Status, limit: &Limit) -> Vec<Arc<HandlerEntrance>> {
    let entrance = |declared: &'static Declared| {
        let workload = Workload::new(declared, None, None);
        let entrance = HandlerEntrance::routed(&workload, declared.consumer == STATS, limit, limit);
        status.observe(&workload);
        status.observe(&entrance);
        entrance
    };
    HANDLERS.iter().map(entrance).collect()
}

impl World {
    /// Returns the simulated service's routing function, which finds a message's handlers by its type. It fails for
    /// `Audited`, which only the other version has a route for.
    pub(super) fn routes(&self, pool: &PgPool, entrances: &[Arc<HandlerEntrance>]) -> Route<Postgres> {
        let queue = Arc::new(Queue::new(STATS, pool, 1));
        let lagging = self.state().ledger().lagging.clone();
        let timeout = self.state().ledger().timeout;
        let target = |(declared, entrance): (&'static Declared, &Arc<HandlerEntrance>)| {
            let world = self.clone();
            let queue = Arc::clone(&queue);
            let handler = move |message| world.clone().call(declared.consumer, Arc::clone(&queue), message);
            Arc::new(Target {
                handler: single(handler, timeout),
                declared: Some(declared),
                timeout,
                entrance: Some(Arc::clone(entrance)),
                has_rivals: true,
                is_lagging: lagging.contains(&declared.consumer),
                takes_followers: declared.consumer == STATS,
                releases_at_commit: false,
            })
        };
        // Reverse the handlers, as if the routes of other types had named them first.
        let targets: Vec<_> = HANDLERS.iter().zip(entrances).map(target).rev().collect();
        let world = self.clone();
        Box::new(move |message, _| {
            let topic = world.topic(message);
            if topic == Topic::Audited {
                return Err("no route matches".to_owned());
            }
            let first_match = |target: &Arc<Target<Postgres>>| {
                topic
                    .handlers()
                    .iter()
                    .position(|handler| target.consumer() == Some(handler))
            };
            let matching = in_order_of_routes(targets.iter().map(first_match));
            Ok(matching.into_iter().map(|index| Arc::clone(&targets[index])).collect())
        })
    }

    fn topic(&self, message: &Received) -> Topic {
        self.state().ledger().topics[number_of(message)]
    }

    /// Simulates one call of a handler, and returns its scripted result. Records a violation if the handler is paused.
    async fn call(self, handler: &'static str, queue: Arc<Queue>, message: Message<Postgres>) -> Judgement {
        let number = number_of(&message);
        let is_paused = self.has_paused(handler);
        self.state()
            .require(!is_paused, || format!("`{handler}` is called while it is paused"));
        self.state().record(format!("start {handler} for {number}"));
        self.state().check_order_of_handlers(number, handler);
        self.state().ledger().note_call(number, handler);
        let _running = RunningGuard(self.clone(), number);
        if handler != STATS {
            while handler == MAIL && self.state().has(Fault::MailHangs) {
                sleep(Duration::from_secs(1)).await;
            }
            self.work(number, handler).await;
            return self.state().run_call(number, handler, message.delivery_count());
        }
        // `STATS` takes batches. Use the runtime's real queue for them, so that messages join and leave a batch as they
        // do in a real service.
        let start = |batch| drop(tokio::spawn(self.clone().run_batch(batch)));

        // The guard adds a line to the trace if the consumer drops this call while it is queued.
        let mut call = WithdrawalGuard(Some((self.clone(), number)));
        let joined = queue.join((&message, message.workers.pool()), number, start).await;
        call.0 = None;
        match joined {
            // A batch with this message has committed.
            Ok(Joined::Done { .. }) => Judgement::from_result(&message, &Ok::<(), idem::Error>(())),
            // The message has to run by itself. Its success lets the next message of its key run.
            Ok(Joined::Alone(place)) => {
                self.work(number, handler).await;
                let judgement = self.state().run_call(number, handler, message.delivery_count());
                if matches!(judgement.verdict, Verdict::Acknowledge { .. }) {
                    place.succeeded();
                }
                judgement
            }
            // The previous message of the key has failed, so the consumer should have dropped this call.
            Err(error) => {
                self.state()
                    .require(false, || format!("the loop has kept a withdrawn call for {number}"));
                Judgement::from_result(&message, &Err::<(), _>(error))
            }
        }
    }

    async fn run_batch(self, batch: Gathered<Postgres, usize>) {
        let first = batch.messages().next().copied();
        if let Some(first) = first {
            self.work(first, STATS).await;
        }
        let numbers: Vec<usize> = batch.messages().copied().collect();
        let mut state = self.state();
        let succeeds = !batch.is_abandoned()
            && !state.has(Fault::DatabaseDown)
            && numbers.iter().all(|number| state.ledger().succeeds(*number, STATS));
        state.record(format!("batch {numbers:?} commits: {succeeds}"));
        if succeeds {
            for number in &numbers {
                state.finish_call(*number, STATS);
            }
            batch.committed((0..numbers.len()).collect());
        } else {
            // End the batch as if it had not been tried, so that each message runs alone. Reporting a failure would
            // adjust the size of later batches by the real clock, which would make runs differ.
            batch.dissolve();
        }
    }

    async fn work(&self, number: usize, handler: &'static str) {
        let duration = self.state().ledger().duration(number, handler);
        sleep(duration).await;
        while self.state().has(Fault::DatabaseSilent) {
            sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Records that the call for the message with this number has ended.
struct RunningGuard(World, usize);

impl Drop for RunningGuard {
    fn drop(&mut self) {
        let mut state = self.0.state();
        let in_handler = &mut state.ledger().in_handler;
        if let Some(index) = in_handler.iter().position(|number| *number == self.1) {
            in_handler.remove(index);
        }
    }
}

/// Records that the loop has dropped a call that was in the queue.
struct WithdrawalGuard(Option<(World, usize)>);

impl Drop for WithdrawalGuard {
    fn drop(&mut self) {
        if let Some((world, number)) = &self.0 {
            world.state().record(format!("withdraw {number}"));
        }
    }
}

impl Replicas for World {
    /// Ignores which knowledge the caller needs, because the simulation pauses the whole consumer through its status
    /// instead.
    fn is_known(&self, _: Need) -> bool {
        !self.state().has(Fault::ReportsFail)
    }

    fn until_known(&self, need: Need) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while !self.is_known(need) {
                sleep(Duration::from_secs(2)).await;
            }
        })
    }

    fn last_error(&self) -> Option<String> {
        None
    }

    fn has_others(&self) -> bool {
        // A process that cannot report goes by what it has last read.
        let state = self.state();
        state.has(Fault::Deploy) || state.has(Fault::ReportsFail)
    }

    fn has_paused(&self, handler: &str) -> bool {
        let mut state = self.state();
        state.has(Fault::HandlerPaused) && state.ledger().paused == handler
    }

    fn handlers(&self) -> BTreeMap<String, Standing> {
        let lagging = self.state().ledger().lagging.clone();
        let is_pause_overtaken = self.state().ledger().is_pause_overtaken;
        let standing = |handler: &str| {
            if lagging.contains(&handler) || is_pause_overtaken && self.has_paused(handler) {
                Standing::Lagging
            } else if self.has_paused(handler) {
                Standing::Paused
            } else {
                Standing::Running
            }
        };
        [BILL, MAIL, STATS]
            .map(|handler| (handler.to_owned(), standing(handler)))
            .into()
    }

    fn is_routed_to(&self, message: &Received, handler: &str) -> bool {
        self.topic(message).handlers().contains(&handler)
    }

    fn shares_a_type(&self, handler: &str) -> bool {
        Topic::Paid.handlers().contains(&handler)
    }

    fn are_disjoint(&self, handler: &str, other: &str) -> bool {
        handler != other && !(self.shares_a_type(handler) && self.shares_a_type(other))
    }

    /// Returns 1 during a deploy and 0 otherwise, because every simulated deploy brings the same other version.
    fn generation(&self) -> u64 {
        u64::from(self.state().has(Fault::Deploy))
    }

    fn recipients(&self, message: &Received) -> Vec<Recipient> {
        let is_known = self.is_known(Need::Routes);
        let is_audited = self.topic(message).is_audited();
        let mut state = self.state();
        state.require(is_known, || "the process acts on an old report".to_owned());
        if !is_audited || !state.has(Fault::Deploy) {
            return Vec::new();
        }
        vec![Recipient {
            handler: AUDIT.to_owned(),
            offered_to: None,
            has_inbox: state.ledger().has_inbox,
        }]
    }

    fn has_no_route(&self, message: &Received) -> bool {
        self.topic(message).handlers().is_empty()
    }

    /// The simulated source is a broker, where no message waits for a route.
    fn wait_for_route(&self, _: &Received) -> RouteWait {
        RouteWait::NONE
    }

    fn note_wait_for_route(&self, _: &Received) {}

    /// Decides which version delivers a message from the inbox. During a deploy, the other version has a second
    /// function for `mail`, so only that version can deliver `mail`'s messages.
    fn turn_of_copy(&self, message: &Received, handler: &str) -> Turn {
        if self.topic(message) == Topic::Ignored {
            Turn::Nobodys
        } else if handler == MAIL && self.state().has(Fault::Deploy) {
            Turn::Theirs
        } else {
            Turn::Ours
        }
    }
}
