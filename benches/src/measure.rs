//! Times one turn of one contender: its tasks deliver messages for a fixed time, and the effects are counted.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::sync::{Barrier, Notify};
use tokio::task::JoinSet;

use crate::cpu::Threads;
use crate::database::{Pool, on};
use crate::deliver::{self, Sources};
use crate::task::{Clock, Ids, Task, WARM_UP};
use crate::way::Way;

pub(crate) struct Contender {
    pub(crate) name: String,
    pub(crate) way: Way,
    pub(crate) pool: Pool,
    pub(crate) tasks: u32,
    pub(crate) ids: Ids,
    /// The chunk size of a pruner that runs meanwhile.
    pub(crate) pruning: Option<u32>,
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
        let sources = Sources::new(&self.pool, self.tasks);
        let mut running = JoinSet::new();
        for number in 0..self.tasks {
            let task = Task::new(Arc::clone(&clock), self.ids, i32::try_from(number)? * 100);
            running.spawn(deliver::run(self.way, sources.clone(), task));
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
        let server = Threads::of_server(processes);
        let client = Threads::of_client();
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
            ways.extend([
                Way::Workers,
                Way::WorkersInTasks,
                Way::Memory,
                Way::Publishing,
                Way::PublishingByHand,
            ]);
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
