//! The record of the format: who writes it, who obeys it, and who does without it.

use std::time::Duration;

use futures_util::future::try_join_all;
use idem::effects::{self, Ledger};
use idem::retention::{Days, PruneError};
use idem::sql::{self, SideTable};
use idem::{DeadLetters, Delivery, Error, Outbox, Pruner, failures, outbox};
use sqlx::{MySql, Pool, Postgres, Sqlite};

use crate::data::{Database, NEWEST};
use crate::inspect::Inspect;
use crate::program::{Db, Seen, deliver};
use crate::side_program::letters::{self, Body};

on_each_database! {
    p17_concurrent_migrations_all_succeed_and_record_the_format_version
    p17_migrate_pruning_and_operator_changes_are_refused_on_a_database_upgraded_by_a_newer_release
    p17_migrate_does_not_commit_the_callers_open_transaction
    p17_an_unrelated_table_named_idem_format_is_ignored
}

async fn recorded<DB: Db>(pool: &Pool<DB>) -> Option<u32> {
    idem::doctor(pool).await.unwrap().format
}

/// Migrates, delivers and prunes.
async fn assert_works_without_a_record<DB: Db>(pool: &Pool<DB>) {
    idem::migrate(pool).await.unwrap();
    let id = uuid::Uuid::new_v4();
    assert_eq!(deliver(pool, Delivery::of("new", id)).await, Seen::Processed);
    let pruner = Pruner::new(pool).window("new", Duration::from_hours(1));
    pruner.run_once().await.unwrap();
    assert_eq!(recorded(pool).await, None);
}

/// The tables that this program's handlers need, as a user's own migration creates them.
async fn own_migration<DB: Inspect>() -> Database<DB> {
    let database = Database::empty().await;
    let (claims, side): (_, fn(&SideTable) -> String) = match DB::FILE {
        "postgres" => (sql::POSTGRES, SideTable::postgres),
        "mysql" => (sql::MYSQL, SideTable::mysql),
        _ => (sql::SQLITE, SideTable::sqlite),
    };
    let side: String = sql::SIDE_TABLES.iter().map(side).collect();
    DB::execute(&database.pool, &format!("{claims}{side}")).await;
    database
}

async fn p17_concurrent_migrations_all_succeed_and_record_the_format_version<DB: Inspect>() {
    for format in 1..=NEWEST {
        let database = Database::<DB>::of(format).await;
        let pool = &database.pool;
        assert!(recorded(pool).await.is_none_or(|recorded| recorded == format));
        let process = async |_| idem::migrate(&database.fixture.pool(1).await).await;
        try_join_all((0..8).map(process)).await.unwrap();
        // Earlier releases read the record with this statement.
        let highest = DB::texts(pool, "SELECT max(version) FROM idem_format").await;
        assert_eq!(highest, [NEWEST.to_string()]);
        let report = idem::doctor(pool).await.unwrap().to_string();
        assert!(
            report.ends_with(&format!("the tables have format {NEWEST}")),
            "{report}"
        );

        DB::execute(pool, "DELETE FROM idem_format; INSERT INTO idem_format VALUES (1)").await;
        assert_eq!(recorded(pool).await, Some(1));
        idem::migrate(pool).await.unwrap();
        assert_eq!(recorded(pool).await, Some(NEWEST));
    }
}

async fn p17_migrate_pruning_and_operator_changes_are_refused_on_a_database_upgraded_by_a_newer_release<DB: Inspect>() {
    let database = Database::<DB>::of(NEWEST).await;
    let pool = &database.pool;
    let newer = NEWEST + 1;
    idem::migrate(pool).await.unwrap();
    DB::execute(pool, &format!("INSERT INTO idem_format VALUES ({newer})")).await;
    let of_pruner = |error| match error {
        PruneError::Database(error) => error,
        other => panic!("{other}"),
    };
    let mut errors = Vec::new();
    if let Some(pool) = DB::with_days(pool) {
        let days = Days::new(pool).retain(Duration::from_secs(1));
        errors.push(of_pruner(days.drop_expired().await.unwrap_err()));
        errors.push(days.create_again("2020-01-02".parse().unwrap()).await.unwrap_err());
        // The pruner would still create each day since the data was written.
        Postgres::execute(pool, "DROP TABLE processed_messages_by_day").await;
    }
    let rows = async || {
        let mut rows = Vec::new();
        for table in DB::texts(pool, DB::TABLES).await {
            rows.extend(DB::texts(pool, &format!("SELECT * FROM {table}")).await);
        }
        rows
    };
    let before = rows().await;
    let dead = DeadLetters::new(pool);
    let ledger = Ledger::new(pool);
    let events = Outbox::new(pool);
    let key = ledger.list(&effects::Filter::all(), 1).await.unwrap()[0].key;
    let all_letters = failures::Filter::all();
    let all_events = outbox::Filter::all();
    let pruner = Pruner::new(pool).default_window(Duration::from_secs(1));
    let replayer = DeadLetters::worker(pool).on("letters", async |letter| {
        letters::handle(letter.source(), letter.payload(), Body::Succeeds).await
    });
    errors.extend([
        idem::migrate(pool).await.unwrap_err(),
        of_pruner(pruner.run_once().await.unwrap_err()),
        dead.migrate().await.unwrap_err(),
        dead.replay(&all_letters).await.unwrap_err(),
        dead.replay_corrected(1, b"other").await.unwrap_err(),
        dead.discard(&all_letters).await.unwrap_err(),
        dead.archive(&all_letters).await.unwrap_err(),
        replayer.run_once().await.unwrap_err(),
        ledger.replace(&key, &1).await.unwrap_err(),
        ledger.settle_undone(&key).await.unwrap_err(),
        events.migrate().await.unwrap_err(),
        events.discard(&all_events).await.unwrap_err(),
        events.retry(&all_events).await.unwrap_err(),
        events.resend(&all_events).await.unwrap_err(),
    ]);
    for error in errors {
        let text = error.to_string();
        assert!(matches!(error, Error::Unfit { .. }), "{error:?}");
        assert!(text.contains(&format!("to format {newer}")) && text.contains("upgrade idem"));
    }
    assert_eq!(rows().await, before);
    let report = idem::doctor(pool).await.unwrap();
    assert_eq!((report.format, report.findings[0].check), (Some(newer), "format"));
    assert!(!report.is_healthy());

    // During a rolling deploy, the older processes go on consuming.
    assert_eq!(deliver(pool, Delivery::of("keys", "a")).await, Seen::Duplicate);
    assert_eq!(deliver(pool, Delivery::of("keys", "new")).await, Seen::Processed);
}

async fn p17_migrate_does_not_commit_the_callers_open_transaction<DB: Inspect>() {
    let database = own_migration::<DB>().await;
    let pool = &database.pool;
    let mut outer = pool.begin().await.unwrap();
    for id in ["before", "after"] {
        let idem::Claimed::Fresh(claim) = idem::claim(&mut outer, "new", id).await.unwrap() else {
            panic!("the message is new");
        };
        claim.commit().await.unwrap();
        idem::migrate(&mut outer).await.unwrap();
    }
    outer.rollback().await.unwrap();
    assert_eq!(DB::texts(pool, "SELECT count(*) FROM processed_messages").await, ["0"]);
    Pruner::new(pool).run_once().await.unwrap();
    assert_eq!(recorded(pool).await, None);
}

async fn p17_an_unrelated_table_named_idem_format_is_ignored<DB: Inspect>() {
    let database = own_migration::<DB>().await;
    DB::execute(&database.pool, "CREATE TABLE idem_format (name text)").await;
    assert_works_without_a_record(&database.pool).await;
}

/// A pool whose sessions begin with these statements.
async fn pool_after<DB: Inspect>(database: &Database<DB>, statements: String) -> Pool<DB> {
    let pool = database.fixture.pool(1).await;
    DB::execute(&pool, &statements).await;
    pool
}

#[tokio::test]
async fn p17_a_postgres_role_needs_no_privileges_on_the_format_version_table() {
    let database = own_migration::<Postgres>().await;
    let owner = &database.pool;
    let name = database.fixture.name();
    let role = format!(
        "CREATE ROLE {name}; GRANT USAGE ON SCHEMA {name} TO {name}; GRANT ALL ON ALL TABLES IN SCHEMA {name} TO {name}; SET ROLE {name}"
    );
    let restricted = pool_after(&database, role).await;
    assert_works_without_a_record(&restricted).await;
    assert_eq!(recorded(owner).await, None);
    idem::migrate(owner).await.unwrap();
    assert_works_without_a_record(&restricted).await;
    let grant = format!("UPDATE idem_format SET version = 1; GRANT SELECT ON idem_format TO {name}");
    Postgres::execute(owner, &grant).await;
    idem::migrate(&restricted).await.unwrap();
    assert_eq!(recorded(&restricted).await, Some(1));
    restricted.close().await;
    Postgres::execute(owner, &format!("DROP OWNED BY {name}; DROP ROLE {name}")).await;
}

#[tokio::test]
async fn p17_a_mysql_user_needs_no_privileges_on_the_format_version_table() {
    let database = own_migration::<MySql>().await;
    // MySQL allows 32 characters.
    let owner = &database.pool;
    let name = &database.fixture.name()[..32];
    MySql::execute(owner, &format!("CREATE USER {name}@'%'")).await;
    for table in MySql::texts(owner, MySql::TABLES).await {
        MySql::execute(
            owner,
            &format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {name}@'%'"),
        )
        .await;
    }
    let url = database.fixture.url.split_once('@').unwrap().1;
    let restricted = Pool::<MySql>::connect(&format!("mysql://{name}@{url}")).await.unwrap();
    assert_works_without_a_record(&restricted).await;
    idem::migrate(owner).await.unwrap();
    assert_works_without_a_record(&restricted).await;
    MySql::execute(owner, &format!("DROP USER {name}@'%'")).await;
}

async fn assert_migrates_read_only<DB: Inspect>(setting: &str) {
    let database = own_migration::<DB>().await;
    idem::migrate(&pool_after(&database, setting.to_owned()).await)
        .await
        .unwrap();
    assert_eq!(recorded(&database.pool).await, None);
}

#[tokio::test]
async fn p17_migrate_succeeds_in_a_read_only_session() {
    assert_migrates_read_only::<Postgres>("SET default_transaction_read_only = on").await;
    assert_migrates_read_only::<MySql>("SET SESSION TRANSACTION READ ONLY").await;
    assert_migrates_read_only::<Sqlite>("PRAGMA query_only = ON").await;
}

#[tokio::test]
async fn p17_migrate_commits_the_format_version_even_with_autocommit_off() {
    let database = own_migration::<MySql>().await;
    let pool = pool_after(&database, "SET autocommit = 0".to_owned()).await;
    idem::migrate(&pool).await.unwrap();
    assert_eq!(recorded(&database.pool).await, Some(NEWEST));
    Pruner::new(&pool).run_once().await.unwrap();
}

/// Recording takes no lock on the table of claims, so it does not wait for a delivery.
#[tokio::test]
async fn p17_migrate_records_the_format_version_without_waiting_for_a_running_delivery() {
    async fn on<DB: Inspect>() {
        let database = own_migration::<DB>().await;
        let in_flight = idem::claim(&database.pool, "new", "evt-1").await.unwrap();
        idem::migrate(&database.pool).await.unwrap();
        assert_eq!(recorded(&database.pool).await, Some(NEWEST));
        drop(in_flight);
    }
    on::<Postgres>().await;
    on::<MySql>().await;
}

#[tokio::test]
async fn p17_migrate_records_the_format_version_in_the_schema_of_the_tenants_claims_table() {
    let tenant = own_migration::<Postgres>().await;
    let other = Database::<Postgres>::empty().await;
    let newer = "CREATE TABLE idem_format AS SELECT 99 AS version";
    Postgres::execute(&other.pool, newer).await;
    let path = format!("SET search_path = {}, {}", other.fixture.name(), tenant.fixture.name());
    idem::migrate(&pool_after(&tenant, path).await).await.unwrap();
    assert_eq!(recorded(&tenant.pool).await, Some(NEWEST));
    Postgres::execute(&tenant.pool, "SELECT 1 FROM idem_history").await;
    // A newer format may keep its claims elsewhere. A new, empty table would let every message run again.
    assert!(matches!(idem::migrate(&other.pool).await, Err(Error::Unfit { .. })));
    assert_eq!(Postgres::texts(&other.pool, Postgres::TABLES).await, ["idem_format"]);
}
