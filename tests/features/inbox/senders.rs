//! What ordinary senders do: test events, missing ids, and fields that are not where the program looks for them.

use axum::body::Body;
use axum::http::Request;
use idem::failures::Filter;
use idem::replicas::Replicas;
use idem::{DeadLetters, Event};
use idem_consume::service::Harness;
use idem_consume::testing::InMemory;
use idem_consume::{Id, Service};
use idem_tests::consuming::until;

use super::webhook_edges::{SECRET, app, from_stripe, status, stripe, stripe_event};
use super::world::{Running, World, book};

/// An id that begins with `connect` belongs to a connected account.
fn in_mode(id: &str, is_live: bool) -> Request<Body> {
    let mut event = serde_json::json!({ "id": id, "type": "book", "livemode": is_live });
    if id.starts_with("connect") {
        event["account"] = "acct_1".into();
    }
    from_stripe("/", SECRET, &event.to_string())
}

/// Runs a worker until it has no message and no replay left.
async fn work(world: &World) {
    let service = world.short_form().on("#", book);
    service.run_until_settled(&InMemory::new()).await.unwrap();
}

async fn replay(world: &World) {
    DeadLetters::new(&world.pool).replay(&Filter::all()).await.unwrap();
    work(world).await;
}

async fn errors(world: &World) -> Vec<String> {
    let letters = DeadLetters::new(&world.pool).list(&Filter::all(), 10).await.unwrap();
    letters.into_iter().map(|letter| letter.error).collect()
}

#[tokio::test]
async fn p18_without_livemode_only_a_connected_accounts_test_event_is_a_dead_letter() {
    let world = World::new().await;
    work(&world).await;
    let route = app(&world, stripe());
    for (id, is_live) in [
        ("connect-test", false),
        ("connect-live", true),
        ("live", true),
        ("test", false),
    ] {
        assert_eq!(status(&route, in_mode(id, is_live)).await, 204);
    }
    work(&world).await;
    let mut applied = world.applied("book").await;
    applied.sort();
    assert_eq!(applied, ["book connect-live", "book live", "book test"]);
    let [error] = errors(&world).await.try_into().unwrap();
    assert!(error.contains("`.livemode(is_production)`"), "{error}");
}

#[tokio::test]
async fn p18_with_several_secrets_and_no_livemode_a_test_event_is_a_dead_letter_until_the_program_asks_for_it() {
    let world = World::new().await;
    work(&world).await;
    let with_two_secrets = || stripe().or_secret("whsec_other").unwrap();
    let route = app(&world, with_two_secrets());
    assert_eq!(status(&route, in_mode("test", false)).await, 204);
    assert_eq!(status(&route, in_mode("live", true)).await, 204);

    // Outside of a rotation, both settings may hold the same secret.
    let route = app(&world, stripe().or_secret(&format!("{SECRET}\n")).unwrap());
    assert_eq!(status(&route, in_mode("one-secret", false)).await, 204);
    work(&world).await;
    let mut applied = world.applied("book").await;
    applied.sort();
    assert_eq!(applied, ["book live", "book one-secret"]);
    let [error] = errors(&world).await.try_into().unwrap();
    assert!(error.contains("`.livemode(is_production)`"), "{error}");

    let _staging = app(&world, with_two_secrets().livemode(false).unwrap());
    replay(&world).await;
    assert_eq!(world.applied("book test").await, ["book test"]);
}

#[tokio::test]
async fn p18_the_replay_of_an_event_in_another_mode_checks_the_mode_again() {
    for (is_live, first_setting) in [(false, None), (true, Some(false))] {
        let world = World::new().await;
        let route = |setting: Option<bool>| match setting {
            Some(is_production) => app(&world, stripe().livemode(is_production).unwrap()),
            None => app(&world, stripe()),
        };
        assert_eq!(status(&route(first_setting), in_mode("connect", is_live)).await, 204);
        work(&world).await;
        for setting in [None, Some(!is_live)] {
            let _running = route(setting);
            replay(&world).await;
            assert_eq!(world.applied("book").await, [""; 0]);
            assert_eq!(errors(&world).await.len(), 1);
        }

        let _running = route(Some(is_live));
        replay(&world).await;
        assert_eq!(world.applied("book").await, ["book connect"]);
    }
}

#[tokio::test]
async fn p18_each_webhook_of_a_named_sender_whose_id_is_null_becomes_a_dead_letter() {
    let world = World::new().await;
    let route = app(&world, stripe().name("shop").unwrap());
    let running = Running::start(world.short_form().on("shop:paid", book));
    for number in 0..3 {
        let body = format!(r#"{{"id": "null", "type": "paid", "order": {number}}}"#);
        assert_eq!(status(&route, from_stripe("/", SECRET, &body)).await, 204);
    }
    assert_eq!(status(&route, stripe_event("/", "annulled", "paid")).await, 204);
    world.until_waiting(&[]).await;
    running.stop().await;
    assert_eq!(world.applied("").await, ["book shop:annulled"]);
    let letters = world.letters().await;
    assert_eq!(letters.len(), 3, "{letters:?}");
    assert!(letters[0].contains("`shop` has sent `null` as the id"), "{letters:?}");
}

#[tokio::test]
async fn p18_a_key_that_none_of_the_first_twenty_webhooks_has_needs_attention_until_one_has_it() {
    let world = World::new().await;
    let route = app(&world, stripe().key("/customer").unwrap());
    let running = world.start();
    let is_reported = async || {
        let replicas = Replicas::read(&world.pool).await.unwrap();
        let mut warnings = replicas.live().flat_map(|process| &process.report.route_warnings);
        warnings.any(|warning| warning.what.contains("`/customer`"))
    };
    for number in 0..20 {
        assert!(!running.monitor.health().findings.concat().contains("webhook-key"));
        assert_eq!(
            status(&route, stripe_event("/", &number.to_string(), "book")).await,
            204
        );
    }
    until("the finding", is_reported).await;

    let with_key = r#"{"id": "keyed", "type": "book", "customer": "ann"}"#;
    assert_eq!(status(&route, from_stripe("/", SECRET, with_key)).await, 204);
    until("its end", async || !is_reported().await).await;
    world.finish([running]).await;
}

#[tokio::test]
async fn p17_a_key_that_is_there_without_a_value_is_not_taken_for_a_wrong_pointer() {
    for (customer, is_wrong) in [("null", false), (r#""""#, false), (r#"{"id": "ann"}"#, true)] {
        let world = World::new().await;
        let route = app(&world, stripe().key("/customer").unwrap());
        let running = world.start();
        for number in 0..25 {
            let body = format!(r#"{{"id": "{number}", "type": "book", "customer": {customer}}}"#);
            assert_eq!(status(&route, from_stripe("/", SECRET, &body)).await, 204);
        }
        world.until_applied("book", 25).await;
        let findings = running.monitor.health().findings.concat();
        assert_eq!(findings.contains("webhook-key"), is_wrong, "{customer}: {findings}");
        world.finish([running]).await;
    }
}

#[tokio::test]
async fn p17_what_the_harness_sends_to_a_service_with_a_broker_may_be_ignored() {
    let world = World::new().await;
    let pool = world.pool.clone();
    let script = world.script.clone();
    let broker = InMemory::new();
    let mut app = Harness::new(move || {
        let service = Service::new(&pool, "tests").state(script.clone());
        let service = service.broker(broker.clone(), Id::Event);
        service.on("book", book).ignore("#").waive("shared-consumer")
    })
    .await;
    app.send("1", Event::new("users.created", &())).await;
    app.send("2", Event::new("book", &())).await;
    app.settle().await;
    assert_eq!(world.applied("").await, ["book 2"]);
}

#[tokio::test]
async fn p18_a_job_that_the_harness_sends_is_not_ignored_like_a_webhook() {
    let world = World::new().await;
    let pool = world.pool.clone();
    let script = world.script.clone();
    let mut app = Harness::new(move || {
        let service = Service::new(&pool, "tests").state(script.clone());
        service.on("book", book).ignore("#").waive("shared-consumer")
    })
    .await;
    app.allow_letters(1);
    app.send("1", Event::new("boook", &())).await;
    app.send("stripe:1", Event::new("stripe:unknown", &())).await;
    app.settle().await;
    let letters = app.letters().await;
    assert_eq!(letters.len(), 1, "{letters:?}");
    assert!(letters[0].error.contains("boook"), "{letters:?}");
}
