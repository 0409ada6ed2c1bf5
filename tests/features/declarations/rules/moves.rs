//! Handlers that arrive and go: renames, splits, merges and roles.

use idem::replicas::Presence;

use super::store::Store;
use crate::assert_has;
use crate::sketch::{Sketch, handler, plain_program, service};

fn book() -> Sketch {
    handler("book")
}

fn edited_book() -> Sketch {
    book().with("body", "edited")
}

fn mail() -> Sketch {
    handler("mail")
}

/// An accepted change can be rolled back.
#[tokio::test]
async fn p21_moving_work_between_handlers_is_refused_until_the_change_is_accepted() {
    let store = Store::new().await;
    let charging = |sketch: Sketch| sketch.effect("charge", "STRIPE").with("body", "charges");
    for (old, new, reason) in [
        (vec![book()], vec![mail()], "no longer gets"),
        (vec![book()], vec![mail().from("mails")], "no longer gets"),
        // The old function is left in the code.
        (vec![book()], vec![book().on(""), mail()], "no longer gets"),
        (
            vec![book().on("paid sent")],
            vec![book(), mail().on("sent")],
            "no longer gets",
        ),
        (vec![book()], vec![edited_book(), mail()], "the body of `book`"),
        (
            vec![book()],
            vec![edited_book(), mail().from("mails")],
            "the body of `book`",
        ),
        (
            vec![book(), mail().on("sent")],
            vec![edited_book(), mail().on("paid sent")],
            "the body of `book`",
        ),
        (vec![book(), mail()], vec![edited_book()], "were merged"),
        (
            vec![book().on("paid sent")],
            vec![book().on("sent"), edited_book().named("book_paid"), mail()],
            "the body of `book`",
        ),
        (
            vec![book(), mail().on("")],
            vec![edited_book(), mail()],
            "the body of `book`",
        ),
        (
            vec![charging(book()), mail()],
            vec![book(), charging(mail())],
            "seems to have moved",
        ),
    ] {
        store.begin_with(&old).await;
        let new = service(&new);
        assert_has(&store.refusal(&new).await.to_string(), &[reason]);
        store.start_accepting(&new).await;
        store.claim("mail", "2").await;
        assert_eq!(store.start(&new).await, "", "{reason}");
        assert_has(
            &store.start(&service(&old)).await,
            &["returns to an earlier declaration"],
        );
        store.start(&new).await;
    }
}

#[tokio::test]
async fn p21_adding_and_removing_handlers_in_separate_deploys_is_allowed() {
    let store = Store::new().await;
    store.begin_with(&[book()]).await;
    assert_eq!(
        store
            .start(&service(&[edited_book(), handler("ship").on("sent")]))
            .await,
        ""
    );
    assert_has(
        &store.start(&service(&[edited_book(), mail()])).await,
        &["publish an event"],
    );
    store.claim("mail", "1").await;
    assert_eq!(store.start(&service(&[edited_book(), mail()])).await, "");
    assert_eq!(store.start(&service(&[edited_book()])).await, "");
    assert_eq!(store.start(&service(&[book().with("body", "edited again")])).await, "");
}

#[tokio::test]
async fn p21_a_new_handler_is_refused_if_it_replaces_a_handler_removed_in_an_earlier_deploy() {
    let store = Store::new().await;
    store.begin_with(&[book(), mail()]).await;
    store.start(&service(&[book()])).await;
    store.refusal(&service(&[book(), handler("notify")])).await;
}

#[tokio::test]
async fn p21_swapping_a_removed_handler_back_in_for_another_is_allowed_only_if_its_code_is_unchanged() {
    let store = Store::new().await;
    store.begin_with(&[book(), mail()]).await;
    store.start(&service(&[mail()])).await;
    store.refusal(&service(&[edited_book()])).await;
    store.start(&service(&[book()])).await;
}

#[tokio::test]
async fn p21_splitting_a_handler_is_refused_even_if_a_stopped_canary_already_ran_the_edited_half() {
    let store = Store::new().await;
    store.begin_with(&[book()]).await;
    let _old = store.run(&service(&[book()])).await;
    let canary = store.run(&service(&[edited_book()])).await;
    canary.report(Presence::Stopped).await;
    store.refusal(&service(&[edited_book(), mail()])).await;
    store.start(&service(&[book(), mail()])).await;
}

#[tokio::test]
async fn p21_a_handler_run_by_another_process_of_the_same_binary_does_not_count_as_removed() {
    let store = Store::new().await;
    for queue in ["orders", "mails"] {
        let roles = |book: Sketch| {
            let mail = mail().from(queue);
            [
                service(&[book.clone(), mail.clone().on("")]),
                service(&[book.on(""), mail]),
            ]
        };
        store.clear().await;
        for (role, consumer) in roles(book()).iter().zip(["book", "mail"]) {
            store.start(role).await;
            store.claim(consumer, "1").await;
        }
        for role in roles(edited_book()).iter().rev().chain(&roles(book())) {
            assert_eq!(store.start(role).await, "", "{queue}");
        }
    }
}

#[tokio::test]
async fn p21_splitting_a_handler_across_two_processes_is_refused_whichever_starts_first() {
    let store = Store::new().await;
    store.begin_with(&[book()]).await;
    let mailing = service(&[edited_book().on(""), mail().from("mails")]);
    store.refusal(&mailing).await;
    store.start(&service(&[edited_book(), mail().on("")])).await;
    store.refusal(&mailing).await;
}

#[tokio::test]
async fn p21_renaming_or_splitting_a_handler_is_also_refused_in_a_program_without_a_service() {
    let store = Store::new().await;
    let on_orders = |sketch: Sketch| sketch.with("message_type", "Order");
    for (new, starts) in [
        (vec![mail().named("book")], false),
        (vec![on_orders(mail())], false),
        (vec![mail().with("body", "book")], false),
        (vec![on_orders(edited_book()), on_orders(mail())], false),
        (
            vec![on_orders(edited_book()), mail().with("message_type", "User")],
            true,
        ),
        (vec![on_orders(book()), on_orders(mail())], true),
    ] {
        store.clear().await;
        store.start(&plain_program(&[on_orders(book())])).await;
        store.claim("book", "1").await;
        assert_eq!(store.try_start(&plain_program(&new)).await.is_ok(), starts, "{new:?}");
    }
}

#[tokio::test]
async fn p21_a_handler_split_is_refused_even_if_a_stopped_canary_already_added_the_new_handler() {
    let store = Store::new().await;
    store.begin_with(&[book()]).await;
    let _old = store.run(&service(&[book()])).await;
    let canary = store.run(&service(&[book(), mail()])).await;
    canary.report(Presence::Stopped).await;
    store.refusal(&service(&[edited_book(), mail()])).await;
}

#[tokio::test]
async fn p21_rolling_back_to_a_version_that_had_a_since_removed_handler_is_allowed() {
    let store = Store::new().await;
    store.begin_with(&[book(), mail()]).await;
    store.start(&service(&[book()])).await;
    let _newest = store.run(&service(&[edited_book()])).await;
    assert_has(
        &store.start(&service(&[book(), mail()])).await,
        &["returns to an earlier declaration"],
    );
}

#[tokio::test]
async fn p21_merging_two_handlers_is_refused_even_if_they_ran_in_different_processes() {
    let store = Store::new().await;
    store.begin_with(&[book(), mail().on("")]).await;
    store.start(&service(&[book().on(""), mail().from("mails")])).await;
    store.refusal(&service(&[edited_book()])).await;
}

/// The old name is refused from then on.
#[tokio::test]
async fn p21_a_consumer_can_be_renamed_after_its_claims_are_moved_to_the_new_name() {
    let store = Store::new().await;
    store.begin_with(&[book()]).await;
    store.execute("UPDATE processed_messages SET consumer = 'mail'").await;
    assert_eq!(store.start(&service(&[mail()])).await, "");
    store.refusal(&service(&[book()])).await;
}
