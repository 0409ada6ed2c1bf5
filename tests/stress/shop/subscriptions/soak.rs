//! P19: three processes share an inbox, whose keys alternate between two handlers. Handlers fail, processes are killed and
//! frozen, and users keep transactions open in which they have sent or cancelled messages.
//!
//! `IDEM_ROUNDS` repeats the faults, and `IDEM_SEED` chooses their victims.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{Duration, SystemTime};

use idem::inbox::{Filter, State};
use idem::{DeadLetters, Event};
use idem_consume::Inbox;
use idem_tests::Fixture;
use idem_tests::consuming::{setting, until};
use idem_tests::examples::Process;
use sqlx::{AssertSqlSafe, Pool};
use tokio::task::block_in_place;

use super::{Db, SERIAL};

const KEYS: u32 = 12;
const CURRENT: &str = env!("CARGO_BIN_EXE_subscriptions-process");

struct World {
    fixture: Fixture<Db>,
    pool: Pool<Db>,
    inbox: Inbox<Db>,
    processes: Vec<Process>,
    random: fastrand::Rng,
    /// How many messages each key has had.
    sent: u32,
    /// How often a handler has been made to fail.
    failures: u32,
    /// The reminders that have to arrive.
    reminders: BTreeSet<String>,
}

impl World {
    async fn start() -> Self {
        let fixture = Fixture::<Db>::new().await;
        let pool = fixture.pool(5).await;
        let mut world = Self {
            inbox: Inbox::new(&pool, "subscriptions"),
            fixture,
            pool,
            processes: Vec::new(),
            random: fastrand::Rng::with_seed(setting("IDEM_SEED", 1)),
            sent: 0,
            failures: 0,
            reminders: BTreeSet::new(),
        };
        world.execute("CREATE TABLE faults (pattern varchar(50))").await;
        let applied = format!("CREATE TABLE applied (number {SERIAL}, name varchar(20), id varchar(50))");
        world.execute(&applied).await;
        world.processes = (0..3).map(|_| world.process()).collect();
        until("the processes", async || {
            let replicas = idem::replicas::Replicas::read(&world.pool).await;
            replicas.is_ok_and(|replicas| replicas.processes.len() == 3)
        })
        .await;
        world
    }

    fn process(&self) -> Process {
        Process::start(
            Command::new(CURRENT).env("DATABASE_URL", &self.fixture.url),
            "subscriptions",
        )
    }

    async fn execute(&self, sql: &str) {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.unwrap();
    }

    /// Sends each key its next messages. The id is `KEY/NUMBER`, and even numbers activate.
    async fn send(&mut self, count: u32) {
        for number in self.sent..self.sent + count {
            let mut tx = self.pool.begin().await.unwrap();
            for key in 0..KEYS {
                let topic = ["subscription.activated", "subscription.ended"][number as usize % 2];
                let event = Event::new(topic, &()).key(key);
                self.inbox
                    .send(&mut tx, &format!("{key}/{number}"), event)
                    .await
                    .unwrap();
            }
            tx.commit().await.unwrap();
        }
        self.sent += count;
    }

    /// Makes a handler fail for half of the keys, and sends messages until copies of them wait.
    async fn fail(&mut self, handler: &str) {
        // Take the other half than last time, because those keys may still be held up, and reach no handler.
        self.failures += 1;
        for key in (self.failures % 2..KEYS).step_by(2) {
            self.execute(&format!("INSERT INTO faults VALUES ('{handler} {key}/%')"))
                .await;
        }
        self.send(4).await;
        let failed = Filter::all().handler(handler).state(State::Failed);
        until("a copy", async || !failed.list(&self.pool, 1).await.unwrap().is_empty()).await;
    }

    async fn mend(&self) {
        self.execute("DELETE FROM faults").await;
    }

    async fn applied(&self) -> Vec<(String, String)> {
        let select = sqlx::query_as("SELECT name, id FROM applied ORDER BY number");
        select.fetch_all(&self.pool).await.unwrap()
    }

    /// Waits until every message of the keys has reached both of its handlers.
    async fn until_caught_up(&self) {
        until("all messages", async || {
            let mut applied = self.applied().await;
            applied.retain(|(handler, _)| handler != "remind");
            applied.len() >= (2 * KEYS * self.sent) as usize
        })
        .await;
    }

    fn kill(&mut self) {
        let victim = self.random.usize(..3);
        block_in_place(|| self.processes[victim].kill());
        self.processes[victim] = self.process();
    }

    /// Freezes a process for longer than its leases last.
    async fn freeze(&mut self) {
        let victim = self.random.usize(..3);
        self.processes[victim].signal("STOP");
        self.send(2).await;
        tokio::time::sleep(Duration::from_secs(4)).await;
        self.processes[victim].signal("CONT");
    }

    /// One user has sent a message and two have cancelled one that falls due. All others have to arrive before these users'
    /// transactions end.
    async fn keep_transactions_open(&mut self) {
        let [late, cancelled, restored] = ["late", "cancelled", "restored"].map(|name| format!("{name}-{}", self.sent));
        let due = SystemTime::now() + Duration::from_secs(2);
        let mut tx = self.pool.begin().await.unwrap();
        for id in [&cancelled, &restored] {
            let reminder = Event::new("reminder", &()).not_before(due);
            self.inbox.send(&mut tx, id, reminder).await.unwrap();
        }
        tx.commit().await.unwrap();

        let mut sending = self.pool.begin().await.unwrap();
        self.inbox
            .send(&mut sending, &late, Event::new("reminder", &()))
            .await
            .unwrap();
        let mut cancelling = self.pool.begin().await.unwrap();
        let was_in_time = self.inbox.cancel(&mut cancelling, &cancelled).await.unwrap();
        let mut undoing = self.pool.begin().await.unwrap();
        self.inbox.cancel(&mut undoing, &restored).await.unwrap();
        tokio::time::sleep(due.duration_since(SystemTime::now()).unwrap_or_default()).await;
        self.send(2).await;
        self.until_caught_up().await;

        sending.commit().await.unwrap();
        cancelling.commit().await.unwrap();
        undoing.rollback().await.unwrap();
        self.reminders.extend([late, restored]);
        if !was_in_time {
            self.reminders.insert(cancelled);
        }
    }

    /// Checks that each handler has had each of its messages once, and after all earlier ones of its key.
    async fn finish(self) {
        self.mend().await;
        self.until_caught_up().await;
        until("an empty inbox", async || {
            Filter::all().list(&self.pool, 1).await.unwrap().is_empty()
        })
        .await;
        let letters = DeadLetters::new(&self.pool)
            .list(&idem::failures::Filter::all(), 10)
            .await;
        assert_eq!(letters.unwrap(), []);

        let mut reminders = Vec::new();
        let mut by_handler: BTreeMap<(String, u32), Vec<u32>> = BTreeMap::new();
        let mut changes: BTreeMap<u32, u32> = BTreeMap::new();
        for (handler, id) in self.applied().await {
            let Some((key, number)) = id.split_once('/') else {
                reminders.push(id);
                continue;
            };
            let key: u32 = key.parse().unwrap();
            let number: u32 = number.parse().unwrap();
            if handler != "notify" {
                let earlier = changes.entry(key).or_default();
                assert_eq!(number, *earlier, "{id} came after {earlier} others");
                *earlier += 1;
            }
            by_handler.entry((handler, key)).or_default().push(number);
        }
        assert_eq!(by_handler.len(), 3 * KEYS as usize);
        for ((handler, key), numbers) in by_handler {
            let expected: Vec<u32> = match handler.as_str() {
                "activate" => (0..self.sent).step_by(2).collect(),
                "end" => (1..self.sent).step_by(2).collect(),
                _ => (0..self.sent).collect(),
            };
            assert_eq!(numbers, expected, "`{handler}` for the key {key}");
        }
        reminders.sort();
        assert!(reminders.iter().eq(&self.reminders), "{reminders:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_keys_keep_their_order_across_handlers_under_faults() {
    let mut world = World::start().await;
    for _ in 0..setting("IDEM_ROUNDS", 1) {
        world.fail("activate").await;
        world.kill();
        world.send(4).await;
        world.mend().await;
        world.keep_transactions_open().await;

        world.fail("end").await;
        world.fail("notify").await;
        world.mend().await;
        world.freeze().await;
        world.kill();
        world.send(4).await;
    }
    world.finish().await;
}
