//! A handler gets one type in place of another, or a further source.

use idem::Event;
use idem::inbox::Queue;
use idem::internal::{NewRow, Program};

use super::store::Store;
use crate::assert_has;
use crate::sketch::{Sketch, handler, service, service_in};

fn book(types: &str) -> Sketch {
    handler("book").inbox("shop").on(types)
}

fn with_senders(handlers: &[Sketch], senders: &[&str]) -> Program {
    let mut program = service(handlers);
    let senders = senders.iter().map(|name| (*name).to_owned());
    program.senders.insert("shop".to_owned(), senders.collect());
    program
}

async fn send(store: &Store, inbox: &str, kind: &str) {
    let queue = Queue::new(&store.pool, inbox);
    queue.migrate().await.unwrap();
    let row = NewRow::message(inbox, "1", Event::new(kind, &())).unwrap();
    queue.put(&[row]).await.unwrap();
}

#[tokio::test]
async fn p21_one_type_in_place_of_another_is_refused_beside_the_old_version_unless_both_share_a_key() {
    let store = Store::new().await;
    let with = |part, value| move |types: &str| book(types).with(part, value);
    for (version, is_refused) in [
        (with("key", "MessageId"), true),
        (with("key", "Json.id"), true),
        (with("key", "(TenantId, MessageId)"), true),
        (with("key", "Json.data.object.id"), false),
        (with("business_key", "Json.invoice"), false),
    ] {
        let old = version("stripe:succeeded");
        store.begin_with(std::slice::from_ref(&old)).await;
        let _old = store.run(&service(std::slice::from_ref(&old))).await;
        let mut new = service(&[version("stripe:paid")]);
        if is_refused {
            let refusal = store.check_refused(&new).await;
            let parts = ["`stripe:paid` in place of `stripe:succeeded`", "both types share"];
            assert_has(&refusal.to_string(), &parts);
            new.accepted = refusal.changes;
        }
        assert_eq!(store.start(&new).await, "", "{old:?}");
        store.start(&service(&[old])).await;
    }
}

#[tokio::test]
async fn p21_renaming_the_consumer_together_with_the_type_is_refused_too() {
    let store = Store::new().await;
    store.begin_with(&[book("succeeded")]).await;
    let _old = store.run(&service(&[book("succeeded")])).await;
    let renamed = handler("ledger").named("book").inbox("shop").on("paid");
    store.check_refused(&service(&[renamed])).await;
}

#[tokio::test]
async fn p21_correcting_a_route_that_has_never_delivered_a_message_is_allowed_beside_the_old_version() {
    let store = Store::new().await;
    for (old, new, has_claims) in [
        ("github:isues.opened", "github:issues.opened", false),
        ("issues.opened", "github:issues.opened", false),
        ("github:push issues.opened", "github:push github:issues.opened", true),
    ] {
        store.clear().await;
        let _old = store.run(&with_senders(&[book(old)], &["github"])).await;
        if has_claims {
            store.claim("book", "github:1").await;
        }
        let checked = with_senders(&[book(new)], &["github"]).check(&store.pool).await;
        assert_eq!(checked.unwrap().findings, [], "{old}");
    }
}

#[tokio::test]
async fn p21_after_a_stop_one_type_in_place_of_another_is_only_refused_while_the_new_type_waits() {
    let store = Store::new().await;
    store.begin_with(&[book("succeeded")]).await;
    let new = service(&[book("paid")]);
    send(&store, "shop", "paid").await;
    assert_has(&store.refusal(&new).await.to_string(), &["in place of"]);

    store.execute("DELETE FROM idem_inbox").await;
    assert_has(
        &store.start(&new).await,
        &["before this deploy, and the other after it"],
    );
    send(&store, "shop", "paid").await;
    assert_eq!(store.start(&new).await, "");
}

#[tokio::test]
async fn p21_the_start_tells_once_of_each_route_that_has_gained_a_source() {
    let store = Store::new().await;
    let mail = || handler("mail").on("issued");
    store.begin_with(&[book("paid"), mail()]).await;
    // One function has one registration, so describe its second route on the program.
    let mut short_form = service(&[book("paid"), mail()]);
    let routes = short_form.routes.as_mut().unwrap();
    let mut on_inbox = routes[1].clone();
    on_inbox.1.address = routes[0].1.address.clone();
    routes.push(on_inbox);
    assert_has(
        &store.start(&short_form).await,
        &["`mail` now also gets `issued` from `shop` (idem_inbox shop)"],
    );
    assert_eq!(store.start(&short_form).await, "");

    store.begin_with(&[book("paid")]).await;
    assert_eq!(store.start(&with_senders(&[book("paid")], &["stripe"])).await, "");
    let unnamed = with_senders(&[book("paid")], &["stripe", ""]);
    assert_has(&store.start(&unnamed).await, &["`paid` from a webhook without a name"]);
    for role in [with_senders(&[book("paid")], &[]), unnamed] {
        assert_eq!(store.start(&role).await, "");
    }
}

#[tokio::test]
async fn p21_one_adoption_is_enough_for_a_copy_whose_consumers_are_named_after_its_namespace() {
    let store = Store::new().await;
    let short_form = |namespace: &str| {
        let on_broker = handler("mail").from(&format!("{namespace}-nats")).on("issued");
        service_in(namespace, &[handler("book").inbox(namespace), on_broker])
    };
    store.start(&short_form("production")).await;
    store.claim("book", "1").await;
    send(&store, "production", "paid").await;
    store
        .execute(
            "INSERT INTO idem_pauses VALUES ('production', 'production', 'idem_inbox production', 'book', 1, 0, 'ann', 'typo'); \
             INSERT INTO idem_dead_letters (consumer, state, first_at, last_at, error_group) VALUES ('mail', 'replay', 0, 0, '')",
        )
        .await;
    let plan = store.actions().plan_adoption("pr-7", None).await.unwrap();
    store.actions().apply_adoption(&plan).await.unwrap();

    assert_has(
        &store.start(&short_form("pr-7")).await,
        &["waiting in the inbox for `production` before the adoption"],
    );
    assert_eq!(store.start(&short_form("pr-7")).await, "");
    let pauses = idem::replicas::Replicas::read(&store.pool).await.unwrap().pauses;
    let subjects: Vec<_> = pauses
        .iter()
        .map(|pause| (&*pause.address.consumer, pause.handler.as_deref()))
        .collect();
    assert_eq!(subjects, [("pr-7", Some("book"))]);
    let marked = sqlx::query("SELECT 1 FROM idem_dead_letters WHERE state = 'replay'");
    assert!(marked.fetch_all(&store.pool).await.unwrap().is_empty());
}

#[tokio::test]
async fn p21_a_copy_that_keeps_the_name_of_the_originals_inbox_starts_paused() {
    let store = Store::new().await;
    let program = |namespace| service_in(namespace, &[handler("book").inbox("production")]);
    store.start(&program("production")).await;
    let plan = store.actions().plan_adoption("pr-7", None).await.unwrap();
    store.actions().apply_adoption(&plan).await.unwrap();
    store.start(&program("pr-7")).await;
    assert_eq!(
        idem::replicas::Replicas::read(&store.pool).await.unwrap().pauses.len(),
        1
    );
}

#[tokio::test]
async fn p21_one_type_in_place_of_another_is_refused_while_it_waits_even_if_another_handler_keeps_the_old_type() {
    let store = Store::new().await;
    let audit = || handler("audit").inbox("shop").on("succeeded");
    store.begin_with(&[book("succeeded"), audit()]).await;
    send(&store, "shop", "paid").await;
    let refusal = store.refusal(&service(&[book("paid"), audit()])).await;
    assert_has(&refusal.to_string(), &["`paid` in place of `succeeded`"]);
}

#[tokio::test]
async fn p21_a_start_warns_once_if_it_takes_a_route_from_messages_that_wait() {
    let store = Store::new().await;
    for kept in ["refunded", "refunded remind"] {
        let audit = || handler("audit").inbox("shop").on(kept);
        store.begin_with(&[book("paid remind"), audit()]).await;
        send(&store, "shop", "remind").await;
        let new = service(&[book("paid"), audit()]);
        assert_has(
            &store.start(&new).await,
            &["`remind` wait in the inbox `shop`", "`book`"],
        );
        assert_eq!(store.start(&new).await, "");
    }
}

#[tokio::test]
async fn p21_a_new_handler_may_take_a_type_that_another_has_dropped_long_ago() {
    let store = Store::new().await;
    let edited = || book("paid").with("body", "edited");
    let successor = service(&[edited(), handler("mail").inbox("shop").on("issued")]);
    store.begin_with(&[book("paid issued")]).await;
    store.start(&service(&[edited()])).await;
    store.check_refused(&successor).await;

    // This moves the recorded starts to 1970. A later restart does not make the change recent again.
    let backdate = r#"UPDATE idem_declarations SET record = replace(record, '"started_at":', '"started_at":1,"was":')"#;
    store.execute(backdate).await;
    store.start(&service(&[edited()])).await;
    store.start(&successor).await;
}
