//! What an acceptance covers, which refusals are needless, and what a refusal says.

use super::store::Store;
use crate::assert_has;
use crate::sketch::{Sketch, days, handler, service};

fn book(body: &str) -> Sketch {
    handler("book").with("body", body)
}

fn mail() -> Sketch {
    handler("mail")
}

#[tokio::test]
async fn p21_accepting_the_removal_of_a_handler_does_not_accept_a_later_merge() {
    let store = Store::new().await;
    for is_in_code in [false, true] {
        store.begin_with(&[book("books"), mail()]).await;
        let mut switched_off = service(&[book("books, logs")]);
        let names = store.refusal(&switched_off).await.changes;
        if is_in_code {
            switched_off.accepted = names;
        } else {
            store.actions().accept(&names).await.unwrap();
        }
        store.start(&switched_off).await;

        store.start(&service(&[book("books, logs"), mail()])).await;
        let mut merged = service(&[book("books, logs, mails")]);
        merged.accepted.clone_from(&switched_off.accepted);
        assert_has(&store.refusal(&merged).await.to_string(), &["were merged"]);
        store.start(&switched_off).await;
    }
}

#[tokio::test]
async fn p21_accepting_a_new_handler_does_not_accept_a_later_split_under_its_name() {
    let store = Store::new().await;
    store.begin_with(&[book("books, mails")]).await;
    store
        .start_accepting(&service(&[book("books, mails, logs"), mail()]))
        .await;
    store.start(&service(&[book("books, mails, logs")])).await;
    let split = service(&[book("books, logs"), mail().with("body", "mails")]);
    assert_has(&store.refusal(&split).await.to_string(), &["the body of `book`"]);
}

#[tokio::test]
async fn p21_a_handler_that_was_dropped_earlier_only_counts_while_its_messages_may_come_again() {
    let store = Store::new().await;
    for (old, is_old, was_dropped, starts) in [
        (mail(), true, true, true),
        (mail().window("retain", days(90)), true, true, true),
        (mail(), false, true, false),
        (mail(), true, false, false),
        (mail().window("retain", days(30_000)), true, true, false),
        (mail().with("business_key", "Json.user"), true, true, false),
    ] {
        store.begin_with(&[book("books"), old.clone()]).await;
        if is_old {
            store
                .execute("UPDATE processed_messages SET processed_at = '2020-01-01 00:00:00'")
                .await;
        }
        if was_dropped {
            store.start(&service(&[book("books")])).await;
        }
        let started = store.try_start(&service(&[book("books"), handler("notify")])).await;
        assert_eq!(started.is_ok(), starts, "{old:?} {is_old} {was_dropped}");
    }
}

#[tokio::test]
async fn p21_a_flag_may_turn_a_route_on_in_an_unchanged_binary() {
    let store = Store::new().await;
    store.begin_with(&[book("books")]).await;
    let _flag_off = store.run(&service(&[book("books, logs"), mail().on("")])).await;
    let flag_on = service(&[book("books, logs"), mail()]);
    assert_has(&store.start(&flag_on).await, &["gets the same messages"]);
}

#[tokio::test]
async fn p21_a_body_that_was_only_reformatted_does_not_count_as_edited() {
    let store = Store::new().await;
    store.begin_with(&[book("|a| b").with("shape", "ab"), mail()]).await;
    assert_eq!(
        store.start(&service(&[book("|a| { b }").with("shape", "ab")])).await,
        ""
    );
}

#[tokio::test]
async fn p21_a_refusal_names_the_edited_function_its_version_its_age_and_its_tenant() {
    let store = Store::new().await;
    let version = |body, types| {
        let mut program = service(&[book(body).named("post"), mail().on(types)]);
        program.tenant = Some("acme".to_owned());
        program.version = Some("1.4.2".to_owned());
        program
    };
    store.start(&version("books", "sent")).await;
    store.claim("book", "1").await;
    let refusal = store.refusal(&version("edited", "sent paid")).await.to_string();
    assert_has(
        &refusal,
        &[
            "the handler `mail` now gets `paid`, and the body of `book` (`shop::post`)",
            "s ago, in version 1.4.2, for the tenant `acme`",
        ],
    );
    assert!(!refusal.contains("is new"), "{refusal}");
}

#[tokio::test]
async fn p21_a_check_fails_if_it_cannot_read_the_records() {
    let store = Store::new().await;
    let program = service(&[book("books")]);
    store.start(&program).await;
    for damage in [
        "UPDATE idem_declarations SET version = 2 WHERE consumer = 'book'",
        "DROP TABLE idem_changes",
    ] {
        store.execute(damage).await;
        assert_has(
            &store.check_refused(&program).await.to_string(),
            &["nothing could be checked"],
        );
    }
}
