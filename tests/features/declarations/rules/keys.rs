//! Changes to one handler's keys, effects and ids.

use super::store::Store;
use crate::assert_has;
use crate::sketch::{Receiver, Sketch, handler, plain_program, service};

fn book() -> Sketch {
    handler("book")
}

/// Each unsafe change: the old declaration, the new one, and a part of the refusal.
fn unsafe_changes() -> Vec<(Sketch, Sketch, &'static str)> {
    let with = |part, value| book().with(part, value);
    let charging = || book().effect("charge", "STRIPE");
    let by_day = || with("time", "Json.at");
    vec![
        (book(), with("key", "Json.id"), "another `key`"),
        (
            book(),
            with("key", "Json.id").named("post").on("paid sent"),
            "another `key`",
        ),
        (
            with("business_key", "Json.a"),
            with("business_key", "Json.b"),
            "`business_key`",
        ),
        (with("business_key", "Json.a"), book(), "`business_key`"),
        (book(), with("version", "Json.version"), "`version`"),
        (with("gapless", "1"), book(), "`gapless`"),
        (book(), by_day(), "`time`"),
        (by_day().with("from_plain", ""), by_day(), "`from_plain`"),
        (
            with("fingerprint", "Json.a"),
            with("fingerprint", "Json.b"),
            "`fingerprint`",
        ),
        (book(), charging(), "its first effect"),
        (book(), book().effect_without_ledger("charge"), "also before a rollback"),
        (charging(), book().effect("charge", "ADYEN"), "another provider"),
        (
            book().effect("charge", "stripe::API"),
            book().effect("charge", "adyen::API"),
            "another provider",
        ),
        (charging(), book().effect("payment", "STRIPE"), "in place of `charge`"),
        (charging(), book().effect_without_ledger("charge"), "`no_ledger`"),
        (
            charging(),
            charging().with("business_key", "Json.a"),
            "other idempotency keys",
        ),
        (book(), book().id("position"), "another `Id`"),
        (book(), book().id("position").from("purchases"), "another `Id`"),
        (
            with("key", "Json.id"),
            with("key", "Json.id").envelope(),
            "another envelope",
        ),
    ]
}

/// An accepted change can be rolled back.
#[tokio::test]
async fn p21_each_unsafe_change_to_a_handler_is_refused_until_it_is_accepted() {
    let store = Store::new().await;
    for (old, new, reason) in unsafe_changes() {
        store.begin_with(std::slice::from_ref(&old)).await;
        let new = service(&[new]);
        assert_has(
            &store.refusal(&new).await.to_string(),
            &[reason, "with claims", ".accept(\""],
        );
        assert_eq!(store.start(&service(std::slice::from_ref(&old))).await, "", "{reason}");
        store.start_accepting(&new).await;
        assert_eq!(store.start(&new).await, "", "{reason}");
        assert_has(
            &store.start(&service(&[old])).await,
            &["returns to an earlier declaration"],
        );
        store.start(&new).await;
    }
}

#[tokio::test]
async fn p21_each_harmless_change_starts_without_warnings_and_can_be_rolled_back() {
    let store = Store::new().await;
    for new in [
        book().named("post"),
        book().with("body", "edited"),
        book().with("business_key", "Json.order"),
        book().with("fingerprint", "Json.cents"),
        book().with("time", "Json.at").with("from_plain", ""),
        book().on("paid refunded"),
        book().from("purchases"),
        book().envelope(),
        book().switch(i64::MAX),
    ] {
        store.begin_with(&[book()]).await;
        assert_eq!(store.start(&service(std::slice::from_ref(&new))).await, "", "{new:?}");
        store.start(&service(&[book()])).await;
        assert_eq!(store.start(&service(std::slice::from_ref(&new))).await, "", "{new:?}");
    }
}

#[tokio::test]
async fn p21_a_function_becomes_a_method_without_an_acceptance_unless_its_key_changes() {
    let store = Store::new().await;
    let function = |key| book().named("handle").with("key", key).effect("charge", "STRIPE");
    let method = |key| service(&[function(key).with("body", "edited").method_of(Receiver::Orders)]);
    store.begin_with(&[function("MessageId")]).await;
    assert_eq!(store.start(&method("MessageId")).await, "");
    assert_eq!(store.start(&service(&[function("MessageId")])).await, "");

    // The receiver may be another struct than the `State`, with another value in that field.
    store.begin_with(&[function("(State.shop, MessageId)")]).await;
    let changed = method("(self.shop, MessageId)");
    assert_has(&store.refusal(&changed).await.to_string(), &["another `key`"]);
    store.start_accepting(&changed).await;
}

#[tokio::test]
async fn p21_a_method_is_not_compared_with_its_namesake_on_another_type() {
    let store = Store::new().await;
    let orders = book().allow_shared_consumer().method_of(Receiver::Orders);
    let payouts = orders.clone().method_of(Receiver::Payouts).on("sent");
    let payouts = payouts.with("key", "Json.id").with("body", "payouts");
    store.begin_with(std::slice::from_ref(&orders)).await;
    // Without the first method, this may be the same one on a renamed type.
    let renamed = service(std::slice::from_ref(&payouts));
    assert_has(&store.refusal(&renamed).await.to_string(), &["another `key`"]);
    assert_eq!(store.start(&service(&[orders, payouts])).await, "");
}

/// That also applies to a rollback.
#[tokio::test]
async fn p21_changing_a_key_is_allowed_only_while_no_message_has_been_processed() {
    let store = Store::new().await;
    let [old, new] = [book(), book().with("key", "Json.id")].map(|book| service(&[book]));
    store.start(&old).await;
    assert_eq!(store.start(&new).await, "");
    store.claim("book", "1").await;
    store.refusal(&old).await;
}

#[tokio::test]
async fn p21_changing_a_key_is_refused_if_a_dead_letter_or_unfinished_call_may_exist() {
    let store = Store::new().await;
    let changed = service(&[book().with("key", "Json.id")]);
    store.start(&service(&[book().effect_without_ledger("charge")])).await;
    assert_has(&store.refusal(&changed).await.to_string(), &["may be unfinished"]);

    store.clear().await;
    store.start(&service(&[book()])).await;
    store
        .execute("INSERT INTO idem_dead_letters (consumer, state, first_at, last_at, error_group) VALUES ('book', 'dead', 0, 0, '')")
        .await;
    assert_has(&store.refusal(&changed).await.to_string(), &["with waiting messages"]);
}

#[tokio::test]
async fn p21_accepting_a_new_key_works_whatever_the_old_key_was_but_not_for_further_changes() {
    let store = Store::new().await;
    let version = |key| service(&[book().with("key", key)]);
    store.begin_with(&[book().with("key", "Json.b")]).await;
    let accepted = store.refusal(&version("Json.c")).await.changes;

    store
        .begin_with(&[book().with("key", "Json.a").from("staging-orders")])
        .await;
    let mut program = version("Json.c");
    program.accepted.clone_from(&accepted);
    store.start(&program).await;
    let mut later = version("Json.d");
    later.accepted = accepted;
    store.refusal(&later).await;
}

#[tokio::test]
async fn p21_handlers_sharing_a_consumer_are_matched_across_deploys_by_message_type() {
    let store = Store::new().await;
    let function = |name, key, types| book().named(name).with("key", key).on(types);
    let both = [function("one", "Json.a", "paid"), function("two", "Json.b", "sent")];
    store.begin_with(&both).await;
    let renamed = [function("uno", "Json.a", "paid"), function("due", "Json.b", "sent")];
    assert_eq!(store.start(&service(&renamed)).await, "");
    let swapped = [function("uno", "Json.b", "paid"), function("due", "Json.a", "sent")];
    store.refusal(&service(&swapped)).await;
    store.refusal(&service(&[function("uno", "Json.a", "paid sent")])).await;

    let on_one_type = [function("one", "Json.a", "paid"), function("two", "Json.b", "paid")];
    store.begin_with(&on_one_type).await;
    assert_eq!(store.start(&service(&on_one_type)).await, "");
}

#[tokio::test]
async fn p21_a_program_without_a_service_may_rename_a_handler_function_but_not_change_its_key() {
    let store = Store::new().await;
    store.start(&plain_program(&[book()])).await;
    store.claim("book", "1").await;
    assert_eq!(store.start(&plain_program(&[book().named("post")])).await, "");
    store
        .refusal(&plain_program(&[book().named("post").with("key", "Order.id")]))
        .await;
    store
        .refusal(&plain_program(&[book().named("enter").with("key", "Order.id")]))
        .await;
}

#[tokio::test]
async fn p21_adding_a_tenant_name_is_refused_only_if_an_external_call_is_marked_no_ledger() {
    let store = Store::new().await;
    for (book, starts) in [
        (book().effect("charge", "STRIPE"), true),
        (book().effect_without_ledger("charge"), false),
    ] {
        store.begin_with(std::slice::from_ref(&book)).await;
        let mut named = service(&[book]);
        named.tenant = Some("acme".to_owned());
        assert_eq!(store.try_start(&named).await.is_ok(), starts);
    }
}

/// It makes no difference that the old version was the last to start.
#[tokio::test]
async fn p21_a_version_with_the_old_message_id_source_cannot_start_after_the_scheduled_switchover() {
    let store = Store::new().await;
    let old = service(&[book().envelope()]);
    store.begin_with(&[book().switch(4_000_000_000)]).await;
    store.start(&old).await;
    // This moves the recorded switch into the past.
    store
        .execute("UPDATE idem_declarations SET record = replace(record, '4000000000', '1000000000')")
        .await;
    assert_has(&store.refusal(&old).await.to_string(), &["error [id-change]"]);
    assert_eq!(store.start(&service(&[book().switch(1_000_000_000)])).await, "");
}

#[tokio::test]
async fn p21_moving_a_handler_to_a_consumer_with_another_message_id_source_is_refused() {
    let store = Store::new().await;
    let audit = || handler("audit").on("sent");
    store.begin_with(&[book(), audit()]).await;
    store
        .refusal(&service(&[book().from("events").id("position"), audit()]))
        .await;
}

#[tokio::test]
async fn p21_two_processes_whose_handlers_share_a_consumer_name_but_not_a_key_restart_without_warnings() {
    let store = Store::new().await;
    let other = || book().named("other").with("key", "Json.id").from("events");
    let roles = [service(&[book(), other().on("")]), service(&[book().on(""), other()])];
    store.begin_with(&[book(), other()]).await;
    for role in roles.iter().chain(&roles) {
        assert_eq!(store.start(role).await, "");
    }
}

#[tokio::test]
async fn p21_renaming_a_tenant_is_refused_if_an_external_call_is_marked_no_ledger() {
    let store = Store::new().await;
    let for_tenant = |tenant: &str| {
        let mut program = service(&[book().effect_without_ledger("charge")]);
        program.tenant = Some(tenant.to_owned());
        program
    };
    store.start(&for_tenant("acme")).await;
    store.refusal(&for_tenant("acme-eu")).await;
}

#[tokio::test]
async fn p21_a_first_effect_needs_its_own_acceptance_beside_that_of_a_new_key() {
    let store = Store::new().await;
    store.begin_with(&[book()]).await;
    let both = service(&[book().with("key", "Json.id").effect("charge", "STRIPE")]);
    let refusal = store.refusal(&both).await;
    assert_has(&refusal.to_string(), &["another `key`", "its first effect"]);
    assert_eq!(refusal.changes.len(), 2);
}

/// An earlier release has let the effect start beside the old version, whose declaration is therefore still current.
#[tokio::test]
async fn p17_a_handler_that_already_runs_with_its_first_effect_restarts_and_gains_a_second_one() {
    let store = Store::new().await;
    let charging = || book().effect("charge", "STRIPE");
    let as_in_0_2_0 = "UPDATE idem_declarations SET record = replace(record, '\"replaced\"', '\"current\"')";
    for next in [charging().on("paid sent"), charging().effect("mail", "RESEND")] {
        store.begin_with(&[book()]).await;
        store.start_accepting(&service(&[charging()])).await;
        store.execute(as_in_0_2_0).await;
        store.execute("DELETE FROM idem_changes").await;
        assert_eq!(store.start(&service(&[next])).await, "");
    }
}

#[tokio::test]
async fn p21_a_rollback_across_a_first_effect_starts_with_a_warning_about_its_retries_in_both_directions() {
    let store = Store::new().await;
    let plain = service(&[book()]);
    let charging = service(&[book().effect("charge", "STRIPE")]);
    store.begin_with(&[book()]).await;
    store.start_accepting(&charging).await;
    assert_has(&store.start(&plain).await, &["has no effect any more", "being retried"]);

    // Nobody has accepted an effect that the handler had from the start.
    store.begin_with(&[book().effect("charge", "STRIPE")]).await;
    assert_eq!(store.start(&plain).await, "");
    assert_has(&store.start(&charging).await, &["its first effect", "being retried"]);
}
