//! One turn of one contender.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::sync::{Barrier, Notify};
use tokio::task::JoinSet;

use crate::cpu::Threads;
use crate::database::{Pool, on};
use crate::way::Way;

/// The deliveries of each task before the clock starts. PostgreSQL plans a prepared statement anew five times.
const WARM_UP: u32 = 8;

pub(crate) struct Contender {
    pub(crate) name: String,
    pub(crate) way: Way,
    pub(crate) pool: Pool,
    pub(crate) tasks: u32,
    pub(crate) ids: Ids,
    /// The chunk size of a pruner that runs meanwhile.
    pub(crate) pruning: Option<u32>,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Ids {
    Ordered,
    /// Spread over the keys of a table that was filled with this many claims.
    Scattered(u32),
    /// Each task repeats its first message.
    Repeated,
}

/// Messages per second, and microseconds: of the processors for each message, and of the clock for each delivery.
pub(crate) struct Turn {
    pub(crate) rate: f64,
    pub(crate) server: f64,
    pub(crate) client: f64,
    pub(crate) median: f64,
    pub(crate) p99: f64,
}

impl Contender {
    pub(crate) fn new(way: Way, pool: &Pool, tasks: u32) -> Self {
        Self {
            name: way.name().to_owned(),
            way,
            pool: pool.clone(),
            tasks,
            ids: Ids::Ordered,
            pruning: None,
        }
    }

    /// Fails unless each message has taken effect once.
    pub(crate) async fn turn(&self, length: Duration) -> Result<Turn> {
        let credits = self.pool.credits().await?;
        let clock = Arc::new(Clock {
            barrier: Barrier::new(self.tasks as usize + 1),
            end: OnceLock::new(),
        });
        let mut running = JoinSet::new();
        for number in 0..self.tasks {
            let task = Task {
                clock: Arc::clone(&clock),
                ids: self.ids,
                id: String::new(),
                account: i32::try_from(number)? * 100,
                deliveries: 0,
                last: Instant::now(),
                latencies: Vec::new(),
            };
            running.spawn(self.way.run(self.pool.clone(), task));
        }
        let ([server, client], tasks) = tokio::try_join!(self.time(&clock, length), async {
            let mut tasks = Vec::new();
            while let Some(task) = running.join_next().await {
                tasks.push(task??);
            }
            Ok(tasks)
        })?;
        let deliveries: u32 = tasks.iter().map(|task| task.deliveries).sum();
        let expected = match (self.way, self.ids) {
            (Way::ClaimOnly, _) => 0,
            (_, Ids::Repeated) => self.tasks * self.way.messages(),
            _ => deliveries * self.way.messages(),
        };
        let applied = self.pool.credits().await? - credits;
        ensure!(
            applied == i64::from(expected),
            "{}: {applied} effects instead of {expected}",
            self.name
        );

        let mut latencies: Vec<Duration> = tasks.into_iter().flat_map(|task| task.latencies).collect();
        latencies.sort_unstable();
        let percentile = |percent: usize| latencies[latencies.len() * percent / 100].as_secs_f64() * 1e6;
        let timed = deliveries - self.tasks * WARM_UP;
        let per_message = |time: Duration| time.as_secs_f64() * 1e6 / f64::from(timed * self.way.messages());
        Ok(Turn {
            // Each task's last delivery ended after the turn did.
            rate: f64::from((timed - self.tasks) * self.way.messages()) / length.as_secs_f64(),
            server: per_message(server),
            client: per_message(client),
            median: percentile(50),
            p99: percentile(99),
        })
    }

    /// The processor time of server and client, taken while the tasks wait with their connections open.
    async fn time(&self, clock: &Clock, length: Duration) -> Result<[Duration; 2]> {
        let processes = self.pool.server_processes();
        clock.barrier.wait().await;
        let (server, client) = (Threads::of_server(processes), Threads::of_client());
        clock.end.get_or_init(|| Instant::now() + length);
        clock.barrier.wait().await;
        let chunk_ended = Arc::new(Notify::new());
        let turn = async {
            clock.barrier.wait().await;
            let client = Threads::of_client().since(&client);
            let server = Threads::of_server(processes).since(&server);
            clock.barrier.wait().await;
            // The statement of a pruner that is dropped would go on running, in the next contender's turn.
            if self.pruning.is_some() {
                chunk_ended.notified().await;
            }
            [server, client]
        };
        tokio::select! {
            times = turn => Ok(times),
            error = self.prune(Arc::clone(&chunk_ended)) => Err(error),
        }
    }

    /// Ends only if the pruner fails or runs out of work.
    async fn prune(&self, chunk_ended: Arc<Notify>) -> anyhow::Error {
        let Some(chunk) = self.pruning else {
            return std::future::pending().await;
        };
        let ended = on!(&self.pool, |pool| {
            let pruner = idem::Pruner::new(pool)
                .window("bench", Duration::from_hours(24))
                .chunk(chunk);
            pruner
                .on_progress(move |_| chunk_ended.notify_waiters())
                .run_once()
                .await
        });
        anyhow::anyhow!("the pruner ended before its turn did: {ended:?}")
    }
}

struct Clock {
    barrier: Barrier,
    end: OnceLock<Instant>,
}

/// Hands out the messages of one task, and times their deliveries.
pub(crate) struct Task {
    clock: Arc<Clock>,
    ids: Ids,
    id: String,
    account: i32,
    deliveries: u32,
    last: Instant,
    latencies: Vec<Duration>,
}

impl Task {
    /// The id and the account of the next message.
    pub(crate) async fn next(&mut self) -> Option<(&str, i32)> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        if self.deliveries == WARM_UP {
            self.pause().await;
        } else if let Some(end) = self.clock.end.get() {
            let now = Instant::now();
            self.latencies.push(now - std::mem::replace(&mut self.last, now));
            if now >= *end {
                self.pause().await;
                return None;
            }
        }
        let number = || NUMBER.fetch_add(1, Ordering::Relaxed);
        match self.ids {
            Ids::Repeated if self.deliveries > 0 => {}
            Ids::Repeated | Ids::Ordered => self.id = format!("1{:031}", number()),
            Ids::Scattered(claims) => self.id = format!("{:032}{:x}", fastrand::u32(..claims), number()),
        }
        self.deliveries += 1;
        Some((&self.id, self.account))
    }

    /// Waits while the processor time is taken.
    async fn pause(&mut self) {
        self.clock.barrier.wait().await;
        self.clock.barrier.wait().await;
        self.last = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::{Kind, Scratch};

    #[tokio::test]
    async fn every_way_applies_each_message_once() -> Result<()> {
        for kind in Kind::ALL {
            let scratch = Scratch::new(kind).await?;
            let mut ways = crate::suites::singles(kind);
            on!(&scratch.pool, |pool| idem::Outbox::new(pool).migrate().await?);
            ways.extend(crate::suites::steps(kind));
            ways.extend([Way::Memory, Way::Publishing, Way::PublishingByHand]);
            if kind == Kind::Postgres {
                ways.extend(Way::BATCHES);
            }
            for way in ways {
                for ids in [Ids::Ordered, Ids::Repeated] {
                    let contender = Contender {
                        ids,
                        ..Contender::new(way, &scratch.pool, 1)
                    };
                    contender.turn(Duration::from_millis(1)).await?;
                }
            }
            scratch.remove().await?;
        }
        Ok(())
    }
}
