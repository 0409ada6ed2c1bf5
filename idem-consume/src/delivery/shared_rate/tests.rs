//! Runs processes with a shared rate in paused time, against a row in memory, with random delays, losses and kills.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::*;
use crate::delivery::pace::{Pace, paced};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct World(Arc<Mutex<WorldState>>);

struct WorldState {
    random: fastrand::Rng,
    /// The longest time that a request or an answer travels, in milliseconds.
    latency: u64,
    /// One in this many answers is lost.
    losses: u32,
    holder: i64,
    is_wanted: bool,
    ends_at: Instant,
    requests: usize,
    /// The time of each start, and its process.
    starts: Vec<(Instant, usize)>,
}

impl World {
    fn new(seed: u64, latency: u64, losses: u32) -> Self {
        Self(Arc::new(Mutex::new(WorldState {
            random: fastrand::Rng::with_seed(seed),
            latency,
            losses,
            holder: 0,
            is_wanted: false,
            ends_at: Instant::now(),
            requests: 0,
            starts: Vec::new(),
        })))
    }

    async fn travel(&self) {
        let latency = self.0.lock().latency;
        let milliseconds = self.0.lock().random.u64(..=latency);
        sleep(Duration::from_millis(milliseconds)).await;
    }

    async fn ask(self, request: RateRequest) -> Result<RateAnswer, String> {
        self.travel().await;
        let answer = self.0.lock().answer(request);
        self.travel().await;
        answer
    }

    /// Starts calls as fast as the rate allows, from eight tasks, for this time.
    async fn run_process(&self, number: usize, rate: Rate, time: Duration) {
        let world = self.clone();
        let shared = SharedRate::new(rate, Box::new(move |request| world.clone().ask(request).boxed()));
        let pace = Pace::shared(shared.unwrap(), Duration::ZERO);
        let call = async |_| loop {
            paced(Some(&pace), || async {}).await;
            self.0.lock().starts.push((Instant::now(), number));
        };
        timeout(time, join_all((0..8).map(call))).await.ok();
    }

    fn assert_within(&self, rate: Rate) {
        let starts = &self.0.lock().starts;
        for window in starts.windows(rate.starts as usize + 1) {
            let span = window[window.len() - 1].0 - window[0].0;
            assert!(span > rate.period, "{} starts in {span:?}", window.len());
        }
    }

    fn starts_of(&self, number: usize) -> usize {
        self.0.lock().starts.iter().filter(|(_, own)| *own == number).count()
    }
}

impl WorldState {
    fn answer(&mut self, request: RateRequest) -> Result<RateAnswer, String> {
        self.requests += 1;
        let now = Instant::now();
        let answer = if self.ends_at <= now || (request.previous == Some(self.holder) && !self.is_wanted) {
            self.holder += 1;
            self.is_wanted = false;
            self.ends_at = now + request.length;
            RateAnswer::Granted { turn: self.holder }
        } else {
            self.is_wanted = true;
            self.ends_at = self.ends_at.min(now + request.longest);
            RateAnswer::Refused {
                holder: self.holder,
                left: self.ends_at - now,
            }
        };
        match self.random.u32(..self.losses) {
            0 => Err("the connection was lost".to_owned()),
            _ => Ok(answer),
        }
    }
}

fn rate(starts: u32, period: Duration) -> Rate {
    Rate { starts, period }
}

#[tokio::test(start_paused = true)]
async fn p20_no_period_has_more_starts_than_the_rate_whatever_the_delays_losses_and_kills() {
    for seed in 0..40 {
        let mut random = fastrand::Rng::with_seed(seed);
        let rate = rate([1, 5, 200][random.usize(..3)], SECOND * random.u32(1..4));
        let world = World::new(seed, [1, 30, 900][random.usize(..3)], 10);
        let lives: Vec<Vec<u32>> = (0..4).map(|_| (0..6).map(|_| random.u32(1..10)).collect()).collect();
        let restart = async |(number, lives): (usize, Vec<u32>)| {
            for seconds in lives {
                world.run_process(number, rate, SECOND * seconds).await;
            }
        };
        join_all(lives.into_iter().enumerate().map(restart)).await;
        world.assert_within(rate);
        assert!(world.0.lock().starts.len() > 1, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_busy_process_gets_the_whole_rate_and_reserves_many_starts_at_once() {
    for starts in [1, 5, 1000] {
        let world = World::new(0, 2, u32::MAX);
        world.run_process(0, rate(starts, SECOND), 60 * SECOND).await;
        assert!(
            world.starts_of(0) >= starts as usize * 55,
            "{starts}: {}",
            world.starts_of(0)
        );
        assert!(world.0.lock().requests < 100, "{starts}: {}", world.0.lock().requests);
    }
}

#[tokio::test(start_paused = true)]
async fn busy_processes_all_get_turns_even_under_a_low_rate() {
    for rate in [rate(5, SECOND), rate(1, 3600 * SECOND)] {
        let world = World::new(0, 2, u32::MAX);
        let time = rate.period / rate.starts * 600;
        join_all((0..3).map(|number| world.run_process(number, rate, time))).await;
        let starts = [0, 1, 2].map(|number| world.starts_of(number));
        assert!(starts.iter().all(|own| *own > 100), "{starts:?}");
        assert!(starts.iter().sum::<usize>() > 500, "{starts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deploy_that_raises_the_rate_does_not_wait_out_the_old_one() {
    let world = World::new(0, 2, u32::MAX);
    world.run_process(0, rate(1, 86_400 * SECOND), SECOND).await;
    world.run_process(1, rate(5, SECOND), 20 * SECOND).await;
    assert!(world.starts_of(1) > 30, "{}", world.starts_of(1));
}
