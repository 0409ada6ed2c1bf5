//! Recorded windows, and the pruners that meet them.

use idem::Pruner;
use idem::declarations::Records;
use idem::retention::{Retain, Windows};

use super::store::Store;
use crate::assert_has;
use crate::sketch::{Sketch, days, handler, service};

fn book(retain: Retain) -> Sketch {
    handler("book").window("retain", retain)
}

impl Store {
    async fn age_claims(&self) {
        self.execute("UPDATE processed_messages SET processed_at = '2020-01-01 00:00:00'")
            .await;
    }

    async fn prune(&self, windows: Windows) -> u64 {
        Pruner::new(&self.pool)
            .windows(windows)
            .run_once()
            .await
            .unwrap()
            .claims
    }

    async fn retain(&self) -> Option<Retain> {
        Records::read(&self.pool).await.unwrap().handlers[0].retain
    }
}

#[tokio::test]
async fn p21_shortening_a_retention_window_needs_acceptance_but_lengthening_it_does_not() {
    let store = Store::new().await;
    store.begin_with(&[book(days(90))]).await;
    assert_eq!(store.start(&service(&[book(Retain::Forever)])).await, "");
    assert_has(
        &store.start(&service(&[book(days(9))])).await,
        &["from forever to 9d", "idem accept"],
    );
    store.age_claims().await;
    assert_eq!(store.prune(Windows::new().default_window(days(30))).await, 0);

    let change = Records::read(&store.pool).await.unwrap().changes.remove(0);
    store.actions().accept(&[change.name]).await.unwrap();
    assert_eq!(store.retain().await, Some(days(9)));
    assert_eq!(
        store.prune(Windows::new()).await,
        0,
        "a record gives no pruner a window"
    );
    assert_eq!(store.prune(Windows::new().default_window(days(30))).await, 1);
}

#[tokio::test]
async fn p21_adding_or_shortening_any_kind_of_retention_window_needs_acceptance() {
    let store = Store::new().await;
    let plain = || handler("book").with("business_key", "Json.order");
    for argument in ["retain", "business_retain", "letter_retain"] {
        for old in [plain(), plain().window(argument, days(90))] {
            store.begin_with(&[old]).await;
            let findings = store.start(&service(&[plain().window(argument, days(9))])).await;
            assert_has(&findings, &[&format!("shortens `{argument}`")]);
        }
    }
}

#[tokio::test]
async fn p21_shortening_a_retention_window_needs_no_acceptance_while_there_are_no_claims() {
    let store = Store::new().await;
    store.start(&service(&[book(days(90))])).await;
    assert_eq!(store.start(&service(&[book(days(9))])).await, "");
    assert_eq!(store.retain().await, Some(days(9)));
}

#[tokio::test]
async fn p21_a_shorter_retention_window_set_on_the_pruner_overrides_the_handlers_and_is_reported() {
    let store = Store::new().await;
    store.begin_with(&[book(Retain::Forever)]).await;
    store.age_claims().await;
    let pruner = Pruner::new(&store.pool).window("book", days(30));
    let report = pruner.run_once().await.unwrap();
    assert_eq!((report.claims, report.below_record), (1, vec!["book".to_owned()]));
}

/// A longer window that has never been declared before does take effect.
#[tokio::test]
async fn p21_restarting_an_old_replica_does_not_undo_an_accepted_shorter_retention_window() {
    let store = Store::new().await;
    store.begin_with(&[book(days(90))]).await;
    let short = service(&[book(days(9))]);
    store.start(&short).await;
    let change = Records::read(&store.pool).await.unwrap().changes.remove(0);
    store.actions().accept(&[change.name]).await.unwrap();
    for (longer, expected) in [(days(90), days(9)), (Retain::Forever, Retain::Forever)] {
        store.start(&service(&[book(longer)])).await;
        store.start(&short).await;
        assert_eq!(store.retain().await, Some(expected));
    }
}
