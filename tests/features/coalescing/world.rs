// A handler whose body is scripted, and the means to make its deliveries form one group.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use idem::coalescing::set_turn_limit;
use idem::{DeadLetters, Event, Outbox, Outcome, Received, Tenant, Tx, idempotent};
use idem_tests::{Fixture, Proxy};
use sqlx::pool::{PoolConnection, PoolOptions};
use sqlx::{AssertSqlSafe, Connection as _, Pool, Transaction};

/// What a body may run after its write, on every database. `Act::Pay` leaves a savepoint behind.
const MISDEEDS: &[&str] = &[
    "COMMIT",
    "ROLLBACK",
    "ROLLBACK; BEGIN",
    "ROLLBACK TO SAVEPOINT left_behind",
    "SELECT nonsense",
];

/// The ids that `World::together` gives to nine acts.
const NINE: [&str; 9] = ["0", "1", "2", "3", "4", "5", "6", "7", "8"];

#[derive(Debug, Clone, Copy, PartialEq)]
#[allow(dead_code, reason = "some acts are for one database")]
enum Act {
    Pay,
    /// Writes in a savepoint, and ignores an error.
    Tolerant,
    /// Only writes, and ignores an error.
    Careless,
    Fail,
    Panic,
    /// The rest misbehave in their first run only.
    Sql(&'static str),
    SqlThenPanic(&'static str),
    /// Sends a statement, and does not wait for its result.
    Abandon(&'static str),
    PanicOnce,
    HangOnce,
}

/// How many claims the body saw. Only in a group does it see those of later deliveries.
type Delivered = anyhow::Result<Outcome<i64>>;

#[idempotent(key = "id", consumer = "billing", allow_shared_consumer, coalesce = "world.lane")]
async fn pay(tx: &mut Tx<'_, Db>, world: &World, id: &str, act: Act) -> anyhow::Result<i64> {
    tx.publish(Event::new("paid", &id).key(id))?;
    world.body(tx, id, act).await
}

fn is_processed(result: &Delivered) -> bool {
    result.as_ref().is_ok_and(Outcome::is_processed)
}

async fn run(conn: &mut Conn, sql: impl Into<String>) -> sqlx::Result<()> {
    sqlx::raw_sql(AssertSqlSafe(sql.into())).execute(conn).await.map(drop)
}

struct World {
    pool: Pool<Db>,
    observer: Pool<Db>,
    runs: Mutex<HashMap<String, usize>>,
    /// The lane of all calls, since MySQL forms groups only within one.
    lane: u8,
    fixture: Fixture<Db>,
}

/// The options of a pool whose sessions start with this statement.
fn options(fixture: &Fixture<Db>, connections: u32, session: &'static str) -> PoolOptions<Db> {
    let options = fixture.options(connections);
    options.after_connect(move |conn, _| Box::pin(run(conn, session)))
}

impl World {
    async fn new(connections: u32) -> Self {
        let fixture = Fixture::<Db>::new().await;
        let pool = options(&fixture, connections, LEVELS[0])
            .connect_lazy(&fixture.url)
            .unwrap();
        let observer = fixture.pool(2).await;
        idem::migrate(&pool).await.unwrap();
        Outbox::new(&pool).migrate().await.unwrap();
        let table = "CREATE TABLE effects (id varchar(20) NOT NULL)";
        sqlx::raw_sql(table).execute(&pool).await.unwrap();
        // No turn is too slow, however busy the machine is.
        set_turn_limit(&pool, Duration::from_mins(1));
        let runs = Mutex::default();
        Self {
            pool,
            observer,
            runs,
            lane: 0,
            fixture,
        }
    }

    fn reconnect(&mut self, options: PoolOptions<Db>) {
        self.pool = options.connect_lazy(&self.fixture.url).unwrap();
        set_turn_limit(&self.pool, Duration::from_mins(1));
    }

    async fn execute(&self, sql: impl Into<String>) {
        run(&mut self.observer.acquire().await.unwrap(), sql).await.unwrap();
    }

    async fn body(&self, conn: &mut Conn, id: &str, act: Act) -> anyhow::Result<i64> {
        let is_first = self.runs(id) == 0;
        *self.runs.lock().unwrap().entry(id.to_owned()).or_default() += 1;
        let insert = format!("INSERT INTO effects VALUES ('{id}')");
        if act == Act::Careless {
            run(conn, insert).await.ok();
            return Ok(0);
        }
        if act == Act::Tolerant {
            let mut savepoint = conn.begin().await?;
            match run(&mut savepoint, insert).await {
                Ok(()) => savepoint.commit().await?,
                Err(_) => savepoint.rollback().await?,
            }
            return Ok(0);
        }
        let count = sqlx::query_scalar("SELECT count(*) FROM processed_messages");
        let claims = count.fetch_one(&mut *conn).await?;
        if act == Act::Pay {
            run(conn, "SAVEPOINT left_behind").await?;
        }
        run(conn, insert).await?;
        match act {
            Act::Fail => anyhow::bail!("refused"),
            Act::Panic => panic!("the body panics"),
            Act::PanicOnce if is_first => panic!("the body panics"),
            Act::SqlThenPanic(sql) if is_first => panic!("the body panics after {:?}", run(conn, sql).await),
            Act::Sql(sql) if is_first => drop(run(conn, sql).await),
            Act::Abandon(sql) if is_first => drop(run(conn, sql).now_or_never()),
            // On a busy machine the group may have failed already, and nothing would cut off a run alone.
            Act::HangOnce if is_first && claims > 1 => std::future::pending().await,
            _ => {}
        }
        Ok(claims)
    }

    /// Makes the calls wait for the pool's connections together.
    fn at_once<F: Future>(&self, calls: impl IntoIterator<Item = F>) -> impl Future<Output = Vec<F::Output>> {
        let boxed = |call| Box::pin(tokio::task::unconstrained(call));
        let mut calls: Vec<_> = calls.into_iter().map(boxed).collect();
        async move {
            let held = self.connections().await;
            for call in &mut calls {
                assert!(call.now_or_never().is_none());
            }
            drop(held);
            join_all(calls).await
        }
    }

    /// Takes all connections that the pool may have.
    async fn connections(&self) -> Vec<PoolConnection<Db>> {
        let all = (0..self.pool.options().get_max_connections()).map(|_| self.pool.acquire());
        join_all(all).await.into_iter().map(Result::unwrap).collect()
    }

    /// Delivers a message for each act, with its position as its id. A panic becomes an error.
    async fn together(&self, acts: &[Act]) -> Vec<Delivered> {
        let calls = acts
            .iter()
            .enumerate()
            .map(async |(id, act)| self.deliver(&id.to_string(), *act).await);
        self.at_once(calls).await
    }

    async fn deliver(&self, id: &str, act: Act) -> Delivered {
        let delivered = AssertUnwindSafe(pay(&self.pool, self, id, act)).catch_unwind().await;
        delivered.unwrap_or_else(|_| Err(anyhow::anyhow!("panicked")))
    }

    fn runs(&self, id: &str) -> usize {
        self.runs.lock().unwrap().get(id).copied().unwrap_or_default()
    }

    async fn texts(&self, select: &'static str) -> Vec<String> {
        let rows = sqlx::raw_sql(select).fetch_all(&self.observer).await.unwrap();
        rows.iter().map(|row| sqlx::Row::get_unchecked(row, 0)).collect()
    }

    async fn effects(&self) -> Vec<String> {
        self.texts("SELECT id FROM effects ORDER BY 1").await
    }

    /// Asserts that just these messages have a claim, and one effect and one event each.
    async fn assert_done(&self, ids: &[&str], what: impl std::fmt::Debug) {
        assert_eq!(self.effects().await, ids, "effects after {what:?}");
        let claims = self.texts("SELECT message_id FROM processed_messages ORDER BY 1").await;
        assert_eq!(claims, ids, "claims after {what:?}");
        let events = self.texts("SELECT aggregateid FROM outbox ORDER BY 1").await;
        assert_eq!(events, ids, "events after {what:?}");
    }

    async fn delete_all(&self) {
        let delete = "DELETE FROM effects; DELETE FROM processed_messages; DELETE FROM outbox";
        sqlx::raw_sql(delete).execute(&self.observer).await.unwrap();
        self.runs.lock().unwrap().clear();
    }

    /// Also forgets that groups have failed.
    async fn clear(&self) {
        self.delete_all().await;
        set_turn_limit(&self.pool, Duration::from_mins(1));
    }
}
