//! Programs that start at the same time, beside running ones, or on tables that they cannot use.

use futures_util::future::join_all;
use idem::declarations::Records;
use idem::replicas::Presence;

use super::store::Store;
use crate::assert_has;
use crate::sketch::{handler, service};

#[tokio::test]
async fn p21_replicas_of_the_same_version_can_start_concurrently() {
    let store = Store::new().await;
    let program = service(&[handler("book"), handler("mail")]);
    let findings = join_all((0..8).map(|_| store.start(&program))).await;
    assert_eq!(findings.concat(), "");
    let records = Records::read(&store.pool).await.unwrap();
    assert_eq!(records.handlers[0].declarations.len(), 1);
}

#[tokio::test]
async fn p21_only_one_of_two_conflicting_versions_that_start_at_once_is_admitted() {
    let store = Store::new().await;
    for _ in 0..10 {
        store.clear().await;
        // An effect without a ledger counts as unfinished from the start.
        let version = |key| service(&[handler("book").with("key", key).effect_without_ledger("charge")]);
        let versions = ["Json.a", "Json.b"].map(version);
        let results = join_all(versions.iter().map(|program| store.try_start(program))).await;
        assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 1, "{results:?}");
    }
}

#[tokio::test]
async fn p21_changing_a_key_is_refused_while_a_process_of_the_old_version_is_running() {
    let store = Store::new().await;
    let changed = service(&[handler("book").with("key", "Json.id")]);
    let canary = store.run(&service(&[handler("book")])).await;
    let refusal = changed.check(&store.pool).await.unwrap_err();
    assert_has(&refusal.to_string(), &["with a running process"]);

    canary.report(Presence::Running).await;
    store
        .execute("UPDATE idem_processes SET seen_at = seen_at - 13000")
        .await;
    assert_eq!(store.start(&changed).await, "");
}

#[tokio::test]
async fn p21_a_process_that_just_started_counts_as_running_before_its_first_heartbeat() {
    let store = Store::new().await;
    let mut first = service(&[handler("book")]);
    first.process = Some(7);
    store.start(&first).await;
    // This moves the start far ahead, so that the test's own duration does not count.
    store
        .execute("UPDATE idem_declarations SET record = replace(record, '\"started_at\":', '\"started_at\":9')")
        .await;
    let second = service(&[handler("book").with("key", "Json.id")]);
    assert_has(
        &second.check(&store.pool).await.unwrap_err().to_string(),
        &["a running process"],
    );
}

#[tokio::test]
async fn p17_an_unsafe_change_only_warns_if_the_declarations_table_is_missing() {
    let store = Store::new().await;
    store.begin_with(&[handler("book")]).await;
    store.execute("DROP TABLE idem_declarations").await;
    let findings = store.start(&service(&[handler("book").with("key", "Json.id")])).await;
    assert_has(&findings, &["cannot use the tables", "idem schema --declarations"]);
    assert_eq!(Records::read(&store.pool).await.unwrap(), Records::default());
}

#[tokio::test]
async fn p17_a_declaration_stored_by_a_newer_release_is_not_overwritten() {
    let store = Store::new().await;
    store.begin_with(&[handler("book")]).await;
    store
        .execute("UPDATE idem_declarations SET version = 2 WHERE consumer = 'book'")
        .await;
    let changed = service(&[handler("book").with("key", "Json.id")]);
    assert_has(&store.start(&changed).await, &["newer release"]);
    store.execute("UPDATE idem_declarations SET version = 1").await;
    store.refusal(&changed).await;
}

#[tokio::test]
async fn p21_a_consumers_stored_declarations_stay_small_after_many_deploys() {
    let store = Store::new().await;
    store.begin_with(&[handler("book")]).await;
    for edit in 0..50 {
        store
            .start(&service(&[handler("book").with("body", &edit.to_string())]))
            .await;
    }
    let large = sqlx::query("SELECT 1 FROM idem_declarations WHERE length(record) > 15000");
    assert!(large.fetch_all(&store.pool).await.unwrap().is_empty());
}

#[tokio::test]
async fn p21_renaming_a_paused_consumer_is_refused_even_if_a_canary_used_the_new_name_earlier() {
    let store = Store::new().await;
    store.begin_with(&[handler("book")]).await;
    let mut renamed = service(&[handler("book")]);
    renamed.routes.as_mut().unwrap()[0].1.address.name = "purchases".to_owned();
    store.start(&renamed).await;
    store
        .execute("INSERT INTO idem_pauses VALUES ('production', 'orders', 'nats orders', '', 1, 0, '', '')")
        .await;
    store.start_accepting(&renamed).await;
}
