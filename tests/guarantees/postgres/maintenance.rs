//! P11: the states that a database's administrator puts the claims in for a while, and the proxies in front of them.

use std::time::Duration;

use idem_tests::consuming::until;
use idem_tests::{Proxy, Wire};

use crate::contract::*;

/// A process must start and deliver, and the doctor must not advise dropping anything.
async fn assert_usable(test: &Test, message: &str) {
    idem::migrate(&test.pool).await.unwrap();
    let report = idem::doctor::doctor(&test.pool).await.unwrap();
    let checks = ["index", "primary-key", "triggers"];
    let findings = report.findings.iter().filter(|finding| checks.contains(&finding.check));
    assert_eq!(findings.count(), 0, "{message}: {report}");
    for expected in [Outcome::Processed(7), Outcome::Duplicate] {
        let outcome = on_connection(&test.pool, message, Body::Succeeds).await;
        assert_eq!(outcome.unwrap(), expected, "{message}");
    }
}

#[tokio::test]
async fn p11_a_process_starts_while_an_index_of_the_claims_is_being_built() {
    let test = Test::new(4).await;
    for build in [
        "REINDEX TABLE CONCURRENTLY processed_messages",
        "CREATE INDEX CONCURRENTLY more ON processed_messages (message_id)",
        "CREATE UNIQUE INDEX CONCURRENTLY next_key ON processed_messages (consumer, message_id)",
    ] {
        // A concurrent build waits for each transaction that may write to the table.
        let mut writer = test.pool.begin().await.unwrap();
        run(&mut writer, "LOCK processed_messages IN ROW EXCLUSIVE MODE")
            .await
            .unwrap();
        let pool = test.pool.clone();
        let building = tokio::spawn(async move { sqlx::raw_sql(build).execute(&pool).await });
        let unfinished =
            "SELECT count(*) FROM pg_index WHERE indrelid = 'processed_messages'::regclass AND NOT indisvalid";
        until("the new index", async || test.number(unfinished).await > 0).await;

        assert_usable(&test, build).await;
        writer.rollback().await.unwrap();
        building.await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn p11_a_process_starts_while_the_claims_have_the_trigger_of_pg_repack() {
    let test = Test::new(2).await;
    let trigger = "CREATE FUNCTION log_change() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'; \
        CREATE TRIGGER repack_trigger AFTER INSERT OR DELETE OR UPDATE ON processed_messages FOR EACH ROW EXECUTE FUNCTION log_change()";
    sqlx::raw_sql(trigger).execute(&test.pool).await.unwrap();
    assert_usable(&test, "pg_repack").await;
}

/// Pgpool-II chooses the server for a transaction's first SELECT at random, unless that begins with this comment.
#[tokio::test]
async fn p11_the_first_select_of_begin_asks_a_load_balancer_for_the_primary() {
    let test = Test::new(1).await;
    let proxy = Proxy::start(Wire::Postgres, &test.fixture.url, Duration::ZERO).await;
    let options = test.fixture.options(1);
    let pool = options.connect(&proxy.url(&test.fixture.url)).await.unwrap();
    proxy.record();
    idem::begin(&pool).await.unwrap().commit().await.unwrap();
    let sent = proxy.take_recorded().concat();
    let before_select = sent.split("SELECT").next().unwrap();
    assert!(before_select.ends_with("/*NO LOAD BALANCE*/"), "{sent}");
}
