//! What ordinary senders do: test events, missing ids, and fields that are not where the program looks for them.

use axum::body::Body;
use axum::http::Request;
use idem::Event;
use idem::operator::Actions;
use idem::replicas::Replicas;
use idem_consume::service::Harness;
use idem_consume::{Inbox, Service};
use idem_tests::consuming::until;

use super::webhook_edges::{SECRET, app, from_stripe, status, stored, stripe, stripe_event};
use super::world::{Running, World, book};

fn in_mode(id: &str, is_live: bool) -> Request<Body> {
    from_stripe(
        "/",
        SECRET,
        &format!(r#"{{"id": "{id}", "type": "book", "livemode": {is_live}}}"#),
    )
}

/// Runs a service once, so that the database has the table of declarations.
async fn declare(world: &World) {
    world
        .finish([Running::start(world.short_form().on("book", book))])
        .await;
}

#[tokio::test]
async fn p18_test_events_are_left_out_in_every_process_once_their_sender_has_sent_a_live_one() {
    let world = World::new().await;
    declare(&world).await;
    let named = |name| app(&world, stripe().name(name).unwrap());
    let first = named("eu");
    for (route, id, is_live) in [
        (&first, "before", false),
        (&first, "live", true),
        (&first, "after", false),
        (&named("eu"), "in-another-process", false),
        (&named("us"), "of-another-sender", false),
        (
            &app(&world, stripe().name("eu").unwrap().livemode(false).unwrap()),
            "wanted",
            false,
        ),
    ] {
        assert_eq!(status(route, in_mode(id, is_live)).await, 204);
    }
    let expected = [
        "eu:before eu:book",
        "eu:live eu:book",
        "us:of-another-sender us:book",
        "eu:wanted eu:book",
    ];
    assert_eq!(stored(&world).await, expected);
}

#[tokio::test]
async fn p18_a_live_event_does_not_silence_a_sandbox_with_its_own_inbox_or_path() {
    let world = World::new().await;
    declare(&world).await;
    let sandbox = Inbox::new(&world.pool, "sandbox");
    let unnamed = || world.inbox.webhook(stripe().unnamed());
    let app = axum::Router::new()
        .route("/", unnamed())
        .route("/other-path", unnamed())
        .route("/named", world.inbox.webhook(stripe().name("eu").unwrap()))
        .route("/other-inbox", sandbox.webhook(stripe().name("eu").unwrap()));
    for (path, is_live) in [
        ("/", true),
        ("/named", true),
        ("/other-path", false),
        ("/other-inbox", false),
    ] {
        let mut request = in_mode(path, is_live);
        *request.uri_mut() = path.parse().unwrap();
        assert_eq!(status(&app, request).await, 204);
    }
    assert_eq!(stored(&world).await.len(), 4);
}

#[tokio::test]
async fn p21_a_copy_of_production_gets_test_events_again_once_it_is_adopted() {
    let world = World::new().await;
    declare(&world).await;
    assert_eq!(status(&app(&world, stripe()), in_mode("live", true)).await, 204);
    assert_eq!(status(&app(&world, stripe()), in_mode("left-out", false)).await, 204);

    let actions = Actions::new(&world.pool, "a test");
    let plan = actions.plan_adoption("staging", None).await.unwrap();
    actions.apply_adoption(&plan).await.unwrap();
    assert_eq!(status(&app(&world, stripe()), in_mode("test", false)).await, 204);
    assert_eq!(stored(&world).await, ["live book", "test book"]);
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
