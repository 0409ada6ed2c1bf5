//! A handler that already has claims moves into a service.

use idem::internal::Program;

use super::store::Store;
use crate::assert_has;
use crate::sketch::{Sketch, handler, plain_program, service};

/// A handler whose key reads from the type `Paid`.
fn credit(key: &str) -> Sketch {
    handler("credit").with("key", key).with("message_type", "Paid")
}

async fn declare_and_claim(store: &Store, handler: Sketch) -> Program {
    let program = plain_program(&[handler]);
    store.clear().await;
    store.start(&program).await;
    store.claim("credit", "evt_1").await;
    program
}

/// A service that receives the webhooks of `stripe` and `shop`.
fn with_webhooks(handler: Sketch) -> Program {
    let mut program = service(&[handler.inbox("billing")]);
    program
        .senders
        .insert("billing".to_owned(), ["stripe", "shop"].map(str::to_owned).into());
    program
}

#[tokio::test]
async fn p21_the_same_keys_from_a_json_parameter_start_and_roll_back_quietly() {
    let store = Store::new().await;
    let with_all = |from: &str| {
        credit(&format!("({from}.source, {from}.id)"))
            .with("business_key", &format!("{from}.order"))
            .with("fingerprint", from)
            .effect("charge", "STRIPE")
    };
    for (before, after) in [
        (credit("Paid.id"), credit("Json.id")),
        (credit("Paid.id"), credit("Json.id").named("on_paid")),
        (credit("Json.id"), credit("Json.id").named("on_paid")),
        (credit("Paid.id"), credit("Json.id").in_crate("worker")),
        (with_all("Paid"), with_all("Json")),
    ] {
        let before = declare_and_claim(&store, before).await;
        let after = service(&[after]);
        for program in [&after, &before, &after] {
            assert_eq!(store.start(program).await, "");
        }
    }
}

#[tokio::test]
async fn p21_another_key_at_the_first_route_is_refused_under_any_name_without_advising_a_new_consumer() {
    let store = Store::new().await;
    for after in [
        credit("Json.number").named("on_paid"),
        credit("Json.number"),
        credit("Json.id").with("message_type", "Invoice"),
        credit("Json.id").with("payload_type", "Event"),
    ] {
        declare_and_claim(&store, credit("Paid.id")).await;
        let after = service(&[after]);
        let refusal = store.refusal(&after).await.to_string();
        assert_has(&refusal, &["another `key`", "keep the `consumer`", "the same text"]);
        store.start_accepting(&after).await;
        assert_eq!(store.start(&after).await, "");
    }
}

#[tokio::test]
async fn p21_another_key_at_the_first_route_in_another_crate_starts_with_a_warning() {
    let store = Store::new().await;
    declare_and_claim(&store, credit("Paid.id")).await;
    let warning = store.start(&service(&[credit("Json.number").in_crate("worker")])).await;
    assert_has(
        &warning,
        &["warning", "another `key`", "shop::credit", "worker::credit"],
    );
}

#[tokio::test]
async fn p21_a_senders_id_as_the_key_is_refused_over_claims_without_its_name_until_that_is_accepted() {
    let store = Store::new().await;
    let only_works = service(&[handler("credit").inbox("billing").on("stripe:paid")]);
    for program in [with_webhooks(handler("credit").on("shop:paid")), only_works] {
        store.clear().await;
        for key in ["evt_1", "stripes", "zebra"] {
            store.claim("credit", key).await;
        }
        store.claim("mail", "stripe:evt_1").await;
        let refusal = store.refusal(&program).await;
        assert_has(&refusal.to_string(), &["none of them begins with", "from the payload"]);
        assert_eq!(store.check_refused(&program).await.changes, refusal.changes);
        store.start_accepting(&program).await;
        assert_eq!(store.start(&program).await, "");
    }
}

#[tokio::test]
async fn p21_a_first_webhook_route_starts_quietly_if_its_keys_fit_the_claims() {
    let store = Store::new().await;
    let by_id = |types| handler("credit").on(types);
    for (handler, claims) in [
        (by_id("stripe:paid"), ""),
        (by_id("stripe:paid"), "evt_1 stripe:evt_2"),
        (by_id("stripe:paid"), "stripe/acme:evt_1"),
        (by_id("stripe:paid shop:paid"), "stripe:evt_1"),
        (by_id("mail:send"), "job-1"),
        (by_id("stripe:paid").id("field:/id"), "evt_1"),
        (credit("Json.id").on("stripe:paid"), "evt_1"),
    ] {
        store.clear().await;
        for key in claims.split_whitespace() {
            store.claim("credit", key).await;
        }
        assert_eq!(store.start(&with_webhooks(handler)).await, "", "{claims}");
    }
}

#[tokio::test]
async fn p17_a_recorded_route_still_starts_over_claims_without_the_senders_name_and_only_warns_without_the_tables() {
    let store = Store::new().await;
    let program = with_webhooks(handler("credit").on("stripe:paid"));
    store.start(&program).await;
    store.claim("credit", "evt_1").await;
    assert_eq!(store.start(&program).await, "");

    store.execute("DROP TABLE idem_declarations").await;
    assert_has(&store.start(&program).await, &["none of them begins with `stripe:`"]);
}

#[tokio::test]
async fn p17_a_worker_starts_beside_a_web_build_that_shares_its_consumer_and_spells_the_key_differently() {
    let store = Store::new().await;
    let shared = |key, function| credit(key).named(function).allow_shared_consumer();
    for crate_name in ["shop", "worker"] {
        let web = declare_and_claim(&store, shared("Paid.id", "from_form")).await;
        let worker = service(&[shared("Json.payment", "on_paid").in_crate(crate_name)]);
        for program in [&worker, &web, &worker] {
            assert_eq!(store.start(program).await, "");
        }
    }

    declare_and_claim(&store, shared("Paid.id", "from_form")).await;
    let same_function = service(&[shared("Json.payment", "from_form")]);
    assert_has(&store.refusal(&same_function).await.to_string(), &["another `key`"]);
}
