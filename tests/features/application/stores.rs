//! The databases that `#[sqlx::test]` makes need no tenants, however a test runs its service.

use idem::Outbox;
use sqlx::{AssertSqlSafe, PgPool, SqlitePool};

use super::world::World;

async fn has_shared_stores<DB: idem::Backend>(pool: &sqlx::Pool<DB>) -> bool {
    idem::migrate(pool).await.unwrap();
    Outbox::new(pool).migrate().await.unwrap();
    let findings = idem::doctor(pool).await.unwrap().findings;
    findings.iter().any(|finding| finding.check == "tenants")
}

#[tokio::test]
async fn databases_created_by_sqlx_test_are_not_mistaken_for_tenants() {
    let directory = tempfile::tempdir().unwrap();
    let files = directory.path().join("target/sqlx/test-dbs");
    std::fs::create_dir_all(&files).unwrap();
    let world = World::new().await;
    let execute = async |sql: String| sqlx::raw_sql(AssertSqlSafe(sql)).execute(&world.pool).await.unwrap();
    let mut shared = Vec::new();
    for test in ["one", "other"] {
        let url = format!("sqlite://{}/{test}.sqlite?mode=rwc", files.display());
        shared.push(has_shared_stores(&SqlitePool::connect(&url).await.unwrap()).await);

        let name = format!("_sqlx_test_{}_{test}", world.fixture.name());
        execute(format!("CREATE DATABASE {name}")).await;
        let options = (*world.pool.connect_options()).clone().database(&name);
        let pool = PgPool::connect_lazy_with(options.options([("search_path", "public")]));
        shared.push(has_shared_stores(&pool).await);
        pool.close().await;
        execute(format!("DROP DATABASE {name} WITH (FORCE)")).await;
    }
    assert_eq!(shared, [false; 4]);
}
