//! Two relays under random faults. While a fault stops events, both say so. Once it ends, everything is sent, and first
//! occurrences are in order. `IDEM_SEED` chooses another run.
//!
//! The relays talk to a real database, so time cannot be paused. Their settings are short instead, and each check either
//! holds at every moment or waits for its condition.

use std::sync::Mutex;

use fastrand::Rng;
use sqlx::Pool;

use super::world::*;

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
const SHORT: Duration = Duration::from_millis(400);
const MAX_BYTES: usize = 32_000;
const LARGE: usize = 20_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// Every call gets this answer.
    Broker(Answer),
    /// Every call for one topic does, which has a long backlog.
    Topic(Answer),
    /// Some calls are refused, fail, or get no confirm.
    Flaky,
    /// One relay cannot reach the broker.
    CutOff,
    DatabaseFails,
    DatabaseIsSilent,
    PositionsGoBack,
}

struct Member {
    pool: Pool<Db>,
    broker: Broker,
    running: Option<Running>,
}

struct Simulation {
    world: World,
    network: Network,
    members: Vec<Member>,
    random: Rng,
    /// The payloads of each key, in the order of their commits.
    published: [Vec<String>; KEYS.len()],
    positions: usize,
}

/// The health check reports each fault that stops events.
#[tokio::test]
async fn p16_the_relay_sends_every_event_in_order_after_random_faults() {
    let seed =
        std::env::var("IDEM_SEED").map_or(std::any::type_name::<Db>().len() as u64, |seed| seed.parse().unwrap());
    let mut simulation = Simulation::new(seed).await;
    let mut faults = vec![
        Fault::Flaky,
        Fault::CutOff,
        Fault::DatabaseFails,
        Fault::DatabaseIsSilent,
        Fault::PositionsGoBack,
    ];
    for answer in [Answer::Unavailable, Answer::Delay] {
        faults.extend([Fault::Broker(answer), Fault::Topic(answer)]);
    }
    simulation.random.shuffle(&mut faults);
    for fault in faults {
        println!("seed {seed}: {fault:?}");
        Box::pin(simulation.suffer(fault)).await;
        simulation.settles().await;
    }
}

impl Member {
    fn start(&mut self) {
        let relay = Outbox::new(&self.pool)
            .relay(self.broker.clone())
            .without_notifications();
        let relay = relay
            .attempts(u32::MAX)
            .backoff(SHORT / 8, SHORT / 8)
            .concurrency(4)
            .max_bytes(MAX_BYTES);
        let relay = relay
            .timeout(SHORT)
            .database_timeout(2 * SHORT)
            .grace(SHORT)
            .lease(3 * SHORT)
            .stall_after(SHORT);
        self.running = Some(start(relay.on_error(|error| println!("relay: {error}"))));
    }

    fn running(&self) -> &Running {
        self.running.as_ref().unwrap()
    }
}

impl Simulation {
    async fn new(seed: u64) -> Self {
        let world = World::new().await;
        let network = Network::before(&world.fixture.url).await;
        let mut members = Vec::new();
        for _ in 0..2 {
            let options = world.fixture.options(1).acquire_timeout(Duration::from_hours(1));
            let pool = options.connect(&network.url).await.unwrap();
            let broker = world.broker.connect();
            let mut member = Member {
                pool,
                broker,
                running: None,
            };
            member.start();
            members.push(member);
        }
        Self {
            world,
            network,
            members,
            random: Rng::with_seed(seed),
            published: Default::default(),
            positions: 0,
        }
    }

    async fn suffer(&mut self, fault: Fault) {
        // These faults come on top of a flaky broker, or not.
        if fault == Fault::Flaky || self.random.bool() {
            self.be_flaky();
        }
        match fault {
            Fault::Flaky => self.publish(30).await,
            Fault::Broker(answer) => {
                self.answer(move |_| answer);
                let large = |key| Event::bytes("noted", "text/plain", "z".repeat(LARGE)).key(key);
                self.publish_all((0..8).map(large).collect()).await;
                self.publish(10).await;
                self.stalls().await;
            }
            Fault::Topic(answer) => {
                self.answer(move |text| if text == "x" { answer } else { Answer::Confirm });
                self.publish_all((0..400).map(|key| event("x").key(key).topic("broken")).collect())
                    .await;
                self.publish(10).await;
                self.arrives().await;
                self.stalls().await;
                self.world.outbox.discard(&Filter::all().topic("broken")).await.unwrap();
            }
            Fault::CutOff => {
                self.members[self.random.usize(..2)]
                    .broker
                    .answer(|_| Answer::Unavailable);
                self.publish(20).await;
                self.arrives().await;
            }
            Fault::DatabaseFails => {
                self.publish(10).await;
                self.world
                    .run("ALTER TABLE idem_outbox_blocks RENAME TO elsewhere")
                    .await;
                self.publish(10).await;
                self.stalls().await;
                self.restart_one().await;
                self.world
                    .run("ALTER TABLE elsewhere RENAME TO idem_outbox_blocks")
                    .await;
            }
            Fault::DatabaseIsSilent => {
                self.publish(10).await;
                self.network.with(|faults| faults.is_silent = true);
                // SQLite has no network, but a pool can be out of connections.
                let mut taken = Vec::new();
                if WIRE.is_none() {
                    for member in &self.members {
                        taken.push(member.pool.acquire().await.unwrap());
                    }
                }
                self.publish(10).await;
                self.stalls().await;
                self.restart_one().await;
                self.network.with(|faults| faults.is_silent = false);
            }
            Fault::PositionsGoBack => {
                self.publish(10).await;
                self.world.empties().await;
                for member in &self.members {
                    member.running().rounds.let_cursors_advance().await;
                }
                self.positions -= self.random.usize(5..10);
                self.world.truncate(self.positions + 1).await;
                self.publish(30).await;
            }
        }
        if self.random.bool() && fault != Fault::DatabaseIsSilent {
            self.restart_one().await;
        }
        if fault == Fault::Flaky {
            self.arrives().await;
        }
        self.answer(|_| Answer::Confirm);
    }

    fn answer(&self, rule: impl Fn(&str) -> Answer + Clone + Send + Sync + 'static) {
        for member in &self.members {
            member.broker.answer(rule.clone());
        }
    }

    fn be_flaky(&mut self) {
        for member in &self.members {
            let random = Mutex::new(self.random.fork());
            member.broker.answer(move |_| match random.lock().unwrap().u8(..20) {
                0 | 1 => Answer::Refuse,
                2 => Answer::Unavailable,
                3 => Answer::Swallow,
                _ => Answer::Confirm,
            });
        }
    }

    /// Stops a relay or kills it, and starts another.
    async fn restart_one(&mut self) {
        let member = &mut self.members[self.random.usize(..2)];
        let running = member.running.take().unwrap();
        if self.random.bool() {
            running.stop().await;
        }
        member.start();
    }

    async fn publish(&mut self, count: usize) {
        let mut events = Vec::new();
        for _ in 0..count {
            let key = self.random.usize(..KEYS.len());
            let text = format!("{}{}", KEYS[key], self.published[key].len());
            events.push(event(&text).topic(["orders", "mail"][self.random.usize(..2)]));
            self.published[key].push(text);
        }
        self.publish_all(events).await;
    }

    async fn publish_all(&mut self, events: Vec<Event>) {
        self.positions += events.len();
        self.world.publish_all(events).await;
    }

    async fn stalls(&self) {
        for member in &self.members {
            member.running().stalls("").await;
        }
    }

    async fn arrives(&self) {
        for (key, published) in KEYS.iter().zip(&self.published) {
            until("the events of all keys", async || {
                self.world.broker.firsts(key).len() == published.len()
            })
            .await;
            assert_eq!(&self.world.broker.firsts(key), published);
        }
    }

    async fn settles(&self) {
        self.world.empties().await;
        self.arrives().await;
        for member in &self.members {
            member.running().is_healthy().await;
            let peak = member.broker.peak_bytes();
            assert!(peak <= MAX_BYTES + LARGE, "{peak} bytes were on their way at once");
        }
    }
}
