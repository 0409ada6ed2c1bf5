//! Engines that only speak the protocol of a supported database. None of them has a package, so a real server poses as
//! each. That tests what `migrate` and the doctor say, and nothing about the engines.

use idem::doctor::Severity;
use idem_tests::findings::Place;
use idem_tests::{Fixture, own};
use sqlx::{MySql, MySqlPool, PgPool};

use crate::{deliver, find, finding_of, gone, run, table};

/// Makes each index fail, as the one of `migrate` does on these engines.
const NO_INDEXES: &str = "CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS \
    $$ BEGIN RAISE feature_not_supported USING MESSAGE = 'no such index method'; END $$; \
    CREATE EVENT TRIGGER refuse ON ddl_command_start WHEN TAG IN ('CREATE INDEX') EXECUTE FUNCTION refuse()";

pub(crate) async fn like_postgres() -> Place {
    let version = |text: &str| {
        format!("CREATE OR REPLACE FUNCTION pg_catalog.version() RETURNS text LANGUAGE sql AS $$ SELECT '{text}' $$")
    };
    let server = own::Postgres::start(own::Settings::default());
    let pool = PgPool::connect(&server.url("postgres")).await.unwrap();
    run(&pool, NO_INDEXES).await;
    let plain = idem::migrate(&pool).await.unwrap_err();
    assert!(matches!(plain, idem::Error::Database { .. }), "{plain}");
    let dsql = "CREATE SCHEMA sys; CREATE VIEW sys.iam_pg_role_mappings AS SELECT 1";
    for (name, disguise) in [
        ("Aurora DSQL", dsql.to_owned()),
        (
            "YugabyteDB",
            version("PostgreSQL 11.2-YB-2.20.1.0-b0 on x86_64-pc-linux-gnu"),
        ),
        ("CockroachDB", version("CockroachDB CCL v25.4.0 (x86_64-pc-linux-gnu)")),
    ] {
        run(&pool, &disguise).await;
        let refusal = finding_of(idem::migrate(&pool).await.unwrap_err());
        assert_eq!((refusal.check, refusal.severity), ("server", Severity::Error));
        assert!(refusal.what.contains(name), "{refusal}");
        assert!(refusal.what.contains("no such index method"), "{refusal}");
        assert!(find(&pool, "server").await.what.contains(name));
    }

    // A store that works is not stopped.
    run(&pool, "DROP EVENT TRIGGER refuse").await;
    idem::migrate(&pool).await.unwrap();
    assert!(deliver(&pool, "orders").await.unwrap());
    let finding = find(&pool, "server").await;
    assert_eq!(finding.severity, Severity::Warning);

    // The doctor's own statements may fail, too.
    run(&pool, "ALTER FUNCTION pg_is_in_recovery RENAME TO missing").await;
    assert_eq!(find(&pool, "server").await.severity, Severity::Error);

    assert!(finding.remedy.contains("in PostgreSQL"), "{finding}");
    let (_fixture, supported) = table().await;
    gone(&supported, &finding).await
}

pub(crate) async fn like_mysql() -> Place {
    let mut found = Vec::new();
    for (name, version) in [
        ("TiDB", "8.0.11-TiDB-v8.5.3"),
        ("Vitess", "8.0.30-Vitess"),
        ("Vitess", "8.0.34-PlanetScale"),
    ] {
        let server = own::MariaDb::start(own::Settings::default().set("version", version));
        let administrator = MySqlPool::connect(&server.url("")).await.unwrap();
        let create = sqlx::raw_sql("CREATE DATABASE shop").execute(&administrator);
        create.await.unwrap();
        let pool = MySqlPool::connect(&server.url("shop")).await.unwrap();
        idem::migrate(&pool).await.unwrap();
        let finding = idem::doctor::left_by_migrate(&pool).await.unwrap().remove(0);
        assert_eq!((finding.check, finding.severity), ("server", Severity::Warning));
        assert!(finding.what.contains(name), "{finding}");
        assert!(idem::doctor(&pool).await.unwrap().findings.contains(&finding));
        found.push(finding);
    }
    assert!(found[0].remedy.contains("in MySQL or MariaDB"), "{found:?}");
    let fixture = Fixture::<MySql>::new().await;
    let supported = fixture.pool(1).await;
    idem::migrate(&supported).await.unwrap();
    gone(&supported, &found[0]).await
}
