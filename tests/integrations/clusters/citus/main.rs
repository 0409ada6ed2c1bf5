//! A cluster of Citus with two workers, whose coordinator is `IDEM_TEST_POSTGRES`: where the library's tables may be,
//! and what survives a crash. `run.sh` runs this after the suites for PostgreSQL.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod layouts;
mod soak;

use idem::Outbox;
use idem_tests::Fixture;
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, PgPool, Postgres};
use tokio::sync::{Mutex, MutexGuard};

const TABLES: &str = "CREATE TABLE payments (message bigint NOT NULL); \
    SELECT create_distributed_table('payments', 'message', shard_count := 4)";

/// A schema with the library's tables on the coordinator, and `payments` on the workers.
struct Cluster {
    pool: PgPool,
    _fixture: Fixture<Postgres>,
    /// The soak crashes nodes, so the tests take turns.
    _turn: MutexGuard<'static, ()>,
}

impl Cluster {
    async fn new() -> Self {
        static TURN: Mutex<()> = Mutex::const_new(());
        let turn = TURN.lock().await;
        let fixture = Fixture::<Postgres>::new().await;
        let pool = fixture.pool(6).await;
        idem::migrate(&pool).await.unwrap();
        Outbox::new(&pool).migrate().await.unwrap();
        run(&pool, TABLES).await;
        Self {
            pool,
            _fixture: fixture,
            _turn: turn,
        }
    }

    async fn workers(&self) -> Vec<PgConnectOptions> {
        let select = sqlx::query_as("SELECT nodename, nodeport FROM pg_dist_node WHERE groupid <> 0 ORDER BY groupid");
        let nodes: Vec<(String, i32)> = select.fetch_all(&self.pool).await.unwrap();
        assert!(nodes.len() >= 2, "the cluster needs two workers");
        let coordinator = || (*self.pool.connect_options()).clone();
        let options = |(host, port): (String, i32)| coordinator().host(&host).port(port.try_into().unwrap());
        nodes.into_iter().map(options).collect()
    }

    async fn numbers(&self, select: &'static str) -> Vec<i64> {
        sqlx::query_scalar(select).fetch_all(&self.pool).await.unwrap()
    }
}

async fn run(pool: &PgPool, sql: &str) {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.expect(sql);
}
