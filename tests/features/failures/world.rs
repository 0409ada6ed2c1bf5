use std::any::Any;
pub(super) use std::time::Duration;

pub(super) use idem::error::LetterError;
pub(super) use idem::failures::{Filter, Letter, Put, Reason, Replays, State};
pub(super) use idem::{DeadLetters, Delivery, Error, Outcome, Policy, Received, Verdict, idempotent};
use idem_tests::Fixture;
use sqlx::{AssertSqlSafe, Pool};

pub(super) use super::bill::{Conn, act, bill};
pub(super) use super::{Db, WIRE};

pub(super) struct World {
    pub(super) pool: Pool<Db>,
    pub(super) letters: DeadLetters<Db>,
    pub(super) policy: Policy,
    pub(super) fixture: Fixture<Db>,
    _turn: Box<dyn Any + Send + Sync>,
}

impl World {
    pub(super) async fn new() -> Self {
        Self::with(Box::new(crate::PROCESS.read().await)).await
    }

    pub(super) async fn by_itself() -> Self {
        Self::with(Box::new(crate::PROCESS.write().await)).await
    }

    async fn with(turn: Box<dyn Any + Send + Sync>) -> Self {
        let fixture = Fixture::<Db>::new().await;
        let pool = fixture.pool(4).await;
        let world = Self {
            letters: DeadLetters::new(&pool),
            policy: Policy::new(),
            pool,
            fixture,
            _turn: turn,
        };
        if WIRE.is_none() {
            world.run("PRAGMA journal_mode = WAL").await;
        }
        idem::migrate(&world.pool).await.unwrap();
        world.run("CREATE TABLE effects (message varchar(99))").await;
        world
    }

    pub(super) fn received(&self, payload: &str) -> Received {
        Received::new(payload).policy(&self.policy)
    }

    /// A delivery that the broker has not flagged. Its payload is its id.
    pub(super) async fn deliver(&self, id: &str, then: &str) -> Reason {
        self.bill(self.received(id), id, then).await
    }

    pub(super) async fn redeliver(&self, id: &str, then: &str) -> Reason {
        self.bill(self.received(id).redelivered(true), id, then).await
    }

    pub(super) async fn bill(&self, received: Received, id: &str, then: &str) -> Reason {
        let result = Box::pin(bill(received.on(&self.pool), id, then)).await;
        let verdict = received.verdict(&result);
        println!(
            "{id}: {verdict:?} after {:?}",
            result.map_err(|error| format!("{error:#}"))
        );
        let is_safe = matches!(verdict.reason(), Reason::Done | Reason::GivenUp);
        assert_eq!(matches!(verdict, Verdict::Acknowledge { .. }), is_safe);
        verdict.reason()
    }

    pub(super) async fn bury(&self, id: &str) {
        assert_eq!(self.deliver(id, "refuse").await, Reason::GivenUp);
    }

    pub(super) async fn mark(&self) -> u64 {
        self.letters.replay(&Filter::all()).await.unwrap()
    }

    /// Replays what is marked, and returns how many letters were done, failed and postponed.
    pub(super) async fn replay(&self, then: &str) -> [u64; 3] {
        let worker = DeadLetters::worker(&self.pool);
        let worker = worker.on("billing", async |letter| {
            bill(letter.source(), text(&letter), then).await
        });
        tally(worker.run_once().await)
    }

    pub(super) async fn list(&self) -> Vec<Letter> {
        self.letters.list(&Filter::all(), 1000).await.unwrap()
    }

    pub(super) async fn only_letter(&self) -> Letter {
        let mut all = self.list().await;
        assert_eq!(all.len(), 1, "{all:?}");
        all.remove(0)
    }

    pub(super) async fn effects(&self) -> Vec<String> {
        let effects = sqlx::query_scalar("SELECT message FROM effects ORDER BY message");
        effects.fetch_all(&self.pool).await.unwrap()
    }

    /// The failures and crashes of each message that has a count.
    pub(super) async fn counts(&self) -> Vec<(i64, i64)> {
        let counts = sqlx::query_as("SELECT failures, crashes FROM idem_attempts ORDER BY message_id");
        counts.fetch_all(&self.pool).await.unwrap()
    }

    pub(super) async fn rows(&self, of: &str) -> i64 {
        let count = sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {of}")));
        count.fetch_one(&self.pool).await.unwrap()
    }

    /// Waits for the tasks that record the ends of deliveries late.
    pub(super) async fn all_ends_recorded(&self) {
        let recorded = async {
            while self.rows("idem_attempts WHERE run IS NOT NULL").await > 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_mins(1), recorded).await.unwrap();
    }

    pub(super) async fn run(&self, sql: &str) {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.unwrap();
    }

    /// Lets years pass for the claims, and prunes them.
    pub(super) async fn prune(&self) -> u64 {
        self.run("UPDATE processed_messages SET processed_at = '2020-01-01 00:00:00.000'")
            .await;
        let pruner = idem::Pruner::new(&self.pool).default_window(Duration::from_hours(24));
        pruner.run_once().await.unwrap().claims
    }
}

pub(super) fn tally(replays: Result<Replays, Error>) -> [u64; 3] {
    let Replays {
        done,
        failed,
        postponed,
        ..
    } = replays.unwrap();
    [done, failed, postponed]
}

pub(super) fn text(received: &Received) -> &str {
    str::from_utf8(received.payload()).unwrap()
}

pub(super) const NONE: [&str; 0] = [];
