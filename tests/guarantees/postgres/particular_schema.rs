//! Tests specific to the plain table on PostgreSQL.

use idem::Error;
use idem::operator::{Operator, Table};

use crate::contract::*;

/// The usual role of an application in production may use the table, but not create one.
#[tokio::test]
async fn migrate_needs_no_ddl_privileges_if_the_table_already_exists() {
    let test = Test::new(1).await;
    let role = test.fixture.name();
    let sql = format!(
        "CREATE ROLE {role}; GRANT USAGE ON SCHEMA {role} TO {role}; \
         GRANT SELECT, INSERT ON ALL TABLES IN SCHEMA {role} TO {role}; SET ROLE {role}"
    );
    sqlx::raw_sql(sqlx::AssertSqlSafe(sql))
        .execute(&test.pool)
        .await
        .unwrap();
    let migrated = idem::migrate(&test.pool).await;
    let outcome = on_connection(&test.pool, "evt-1", Body::Succeeds).await;
    sqlx::raw_sql("RESET ROLE; DROP TABLE processed_messages")
        .execute(&test.pool)
        .await
        .unwrap();
    let sql = format!("SET ROLE {role}");
    sqlx::raw_sql(sqlx::AssertSqlSafe(sql))
        .execute(&test.pool)
        .await
        .unwrap();
    let refused = idem::migrate(&test.pool).await;
    let sql = format!("RESET ROLE; DROP OWNED BY {role}; DROP ROLE {role}");
    sqlx::raw_sql(sqlx::AssertSqlSafe(sql))
        .execute(&test.pool)
        .await
        .unwrap();
    assert!(migrated.is_ok(), "{migrated:?}");
    assert!(outcome.unwrap().is_processed());
    assert!(matches!(refused, Err(Error::Database { .. })), "{refused:?}");
    let refusal = refused.unwrap_err().to_string();
    assert!(
        refusal.contains("`GRANT CREATE ON SCHEMA public TO <user>`"),
        "{refusal}"
    );
}

/// A table that would merge or repeat messages is refused, even an old one. This includes a table that is partitioned
/// by arrival, whose key has to contain the arrival.
#[tokio::test]
async fn p8_a_claims_table_with_the_wrong_primary_key_is_refused() {
    let test = Test::new(1).await;
    for end in [
        ", PRIMARY KEY (message_id))",
        ")",
        ", PRIMARY KEY (consumer, message_id, processed_at)) PARTITION BY RANGE (processed_at)",
    ] {
        let table = format!(
            "DROP TABLE processed_messages; CREATE TABLE processed_messages \
             (consumer text NOT NULL, message_id text NOT NULL, processed_at timestamptz NOT NULL DEFAULT now(){end}"
        );
        sqlx::raw_sql(sqlx::AssertSqlSafe(table))
            .execute(&test.pool)
            .await
            .unwrap();
        let error = on_connection(&test.pool, "evt-1", Body::Succeeds).await.unwrap_err();
        assert!(matches!(error, Fail::Delivery(Error::Schema(_))), "{end}: {error:?}");
    }
}

/// A separate database on the test's server, with tables in it.
async fn with_encoding(encoding: &str) -> (Fixture<Db>, sqlx::PgPool, String) {
    let fixture: Fixture<Db> = Fixture::new().await;
    let name = fixture.name().to_owned();
    let sql = format!("CREATE DATABASE {name} ENCODING '{encoding}' TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C'");
    let admin = fixture.pool(1).await;
    let created = sqlx::raw_sql(AssertSqlSafe(sql)).execute(&admin).await;
    created.unwrap();
    let options: sqlx::postgres::PgConnectOptions = fixture.url.parse().unwrap();
    let options = options.database(&name).options([("search_path", "public")]);
    let pool = fixture.options(1).connect_with(options).await.unwrap();
    (fixture, pool, name)
}

async fn drop_database(fixture: &Fixture<Db>, pool: sqlx::PgPool, name: &str) {
    pool.close().await;
    let admin = fixture.pool(1).await;
    let drop = format!("DROP DATABASE {name} WITH (FORCE)");
    sqlx::raw_sql(AssertSqlSafe(drop)).execute(&admin).await.unwrap();
}

#[tokio::test]
async fn p7_a_database_whose_encoding_cannot_store_every_key_is_refused() {
    for encoding in ["EUC_JP", "LATIN1"] {
        let (fixture, pool, name) = with_encoding(encoding).await;
        let mut conn = pool.acquire().await.unwrap();
        run(&mut conn, idem::sql::POSTGRES).await.unwrap();
        run(&mut conn, db::EFFECTS).await.unwrap();
        drop(conn);
        let mut errors = Vec::new();
        // In EUC_JP, the second and the third are the same character, and the last one does not exist.
        for key in ["plain", "\u{ff5e}", "\u{301c}", "\u{1f980}"] {
            for form in FORMS {
                errors.push(deliver(form, &pool, key, Body::Panics).await.unwrap_err());
                let mut outer = pool.begin().await.unwrap();
                let joined = deliver(form, &mut outer, key, Body::Panics).await;
                errors.push(joined.unwrap_err());
            }
            for delivery in [
                Delivery::of("billing", key).version(1),
                Delivery::of("billing", key).version(2).gapless_from(1),
                Delivery::of("billing", key).fingerprint(1),
            ] {
                let claimed = delivery.claim(&pool).await;
                errors.push(claimed.err().expect("refused").into());
            }
            let mut batch = idem::Batch::of("billing");
            batch.push(key);
            errors.push(batch.claim(&pool).await.err().expect("refused").into());
        }
        for error in errors {
            assert!(
                error.is_transient() && error.to_string().contains("not UTF8"),
                "{encoding}: {error}"
            );
        }
        let error = idem::migrate(&pool).await.unwrap_err();
        assert!(error.to_string().contains(encoding), "{error}");
        let report = idem::doctor(&pool).await.unwrap();
        let is_found = |finding: &idem::doctor::Finding| finding.check == "encoding";
        assert!(report.findings.iter().any(is_found), "{report}");
        let claims: i64 = sqlx::query_scalar(db::CLAIMS).fetch_one(&pool).await.unwrap();
        assert_eq!(claims, 0);
        drop_database(&fixture, pool, &name).await;
    }
}

/// The UTF-8 of `é`, read as LATIN1, is `Ã©`.
#[tokio::test]
async fn forget_removes_the_right_claim_in_a_latin1_database() {
    let (fixture, pool, name) = with_encoding("LATIN1").await;
    let rows = "INSERT INTO processed_messages (consumer, message_id) VALUES ('billing', 'é'), ('billing', 'Ã©')";
    let create = format!("{}; {rows}", idem::sql::POSTGRES);
    run(&mut pool.acquire().await.unwrap(), create).await.unwrap();
    let operator = Operator::new(&pool);
    let found = operator.find(Table::Plain, "billing", "é").await.unwrap();
    assert_eq!(operator.forget(&found[0]).await.unwrap(), 1);
    let left = sqlx::query_scalar::<_, String>("SELECT message_id FROM processed_messages");
    assert_eq!(left.fetch_all(&pool).await.unwrap(), ["Ã©"]);
    drop_database(&fixture, pool, &name).await;
}

/// `SQL_ASCII` stores bytes unchanged.
#[tokio::test]
async fn p7_keys_are_compared_byte_for_byte_in_an_sql_ascii_database() {
    let (fixture, pool, name) = with_encoding("SQL_ASCII").await;
    idem::migrate(&pool).await.unwrap();
    sqlx::raw_sql(db::EFFECTS).execute(&pool).await.unwrap();
    for key in ["a", "A", "a ", "\u{e1}", "\u{ff5e}", "\u{301c}", "\u{1f980}"] {
        let first = on_connection(&pool, key, Body::Succeeds).await.unwrap();
        assert_eq!(first, Outcome::Processed(7), "{key}");
        let again = on_connection(&pool, key, Body::Panics).await.unwrap();
        assert_eq!(again, Outcome::Duplicate, "{key}");
    }
    drop_database(&fixture, pool, &name).await;
}

/// An older table in a later schema of the search path is upgraded there. An empty table must not hide it, because all
/// duplicates would then be new.
#[tokio::test]
async fn p12_migrate_does_not_shadow_an_existing_claims_table_with_a_new_one() {
    let front = Fixture::<Db>::new().await;
    let test = Test::new(1).await;
    let behind = test.fixture.name();
    // The name is as given in a connection's options, not yet folded to lower case.
    let both = format!(
        "SELECT set_config('search_path', '{}, {}', false)",
        front.name(),
        behind.to_uppercase()
    );
    let _ = on_connection(&test.pool, "evt-1", Body::Succeeds).await.unwrap();
    let statement = async |sql: &str| {
        let sql = sqlx::AssertSqlSafe(sql.to_owned());
        sqlx::raw_sql(sql).execute(&test.pool).await.unwrap();
    };
    let in_front = format!(
        "SELECT count(*) FROM pg_class WHERE relnamespace = '{}'::regnamespace",
        front.name()
    );
    statement("ALTER TABLE processed_messages DROP COLUMN version").await;
    statement(&both).await;
    idem::migrate(&test.pool).await.unwrap();
    assert_eq!(test.number(in_front.as_str()).await, 0);
    let again = on_connection(&test.pool, "evt-1", Body::Panics).await;
    assert_eq!(again.unwrap(), Outcome::Duplicate);
    // A table counts as existing even if the user may not read it or use its schema.
    let role = front.name();
    statement(&format!("CREATE ROLE {role}; GRANT ALL ON SCHEMA {role} TO {role}")).await;
    for revoked in [
        format!("GRANT USAGE ON SCHEMA {behind} TO {role}"),
        format!("REVOKE USAGE ON SCHEMA {behind} FROM {role}"),
    ] {
        statement(&format!("RESET ROLE; {revoked}; SET ROLE {role}")).await;
        let refused = idem::migrate(&test.pool).await;
        assert!(refused.is_err(), "{revoked}");
        assert_eq!(test.number(in_front.as_str()).await, 0, "{revoked}");
    }
    statement(&format!("RESET ROLE; DROP OWNED BY {role}; DROP ROLE {role}")).await;
    // If there are two tables, the error names both.
    statement(&format!("SET search_path = {}", front.name())).await;
    idem::migrate(&test.pool).await.unwrap();
    statement(&both).await;
    let error = idem::migrate(&test.pool).await.unwrap_err().to_string();
    let report = idem::doctor(&test.pool).await.unwrap().to_string();
    for said in [error, report] {
        for schema in [front.name(), behind] {
            let table = format!("{schema}.processed_messages");
            assert!(said.contains(&table), "{said}");
        }
    }
}

/// If the library's strings had their own collation, it would conflict with the column's. Each statement must find the
/// row by its key.
#[tokio::test]
async fn p7_non_ascii_keys_are_found_in_columns_of_any_collation() {
    for collation in ["\"und-x-icu\"", "\"POSIX\"", "\"default\""] {
        let test = Test::new(1).await;
        let alter = format!(
            "ALTER TABLE processed_messages ALTER consumer TYPE text COLLATE {collation}, ALTER message_id TYPE text COLLATE {collation}"
        );
        let alter = sqlx::AssertSqlSafe(alter);
        sqlx::raw_sql(alter).execute(&test.pool).await.unwrap();
        let mut outer = test.pool.begin().await.unwrap();
        for (version, message) in [(1, "évènement"), (2, "évènement"), (1, "イベント")] {
            let delivery = idem::Delivery::of("facturação", message).version(version);
            let delivery = delivery.gapless_from(1);
            let body = async |tx: &mut Conn| effect(tx, message).await.map_err(Fail::from);
            let outcome = delivery.once(&mut outer, body).await;
            assert!(outcome.unwrap().is_processed(), "{collation} {message}");
        }
        idem::commit(outer).await.unwrap();
        for expected in [Outcome::Processed(7), Outcome::Replayed(7)] {
            let delivery = idem::Delivery::of("facturação", "événement");
            let body = async |_: &mut Conn| Ok::<_, Fail>(7);
            let outcome = delivery.replay(&test.pool, body).await;
            assert_eq!(outcome.unwrap(), expected, "{collation}");
        }
    }
}
