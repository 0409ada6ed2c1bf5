//! A service that owns its inbox: its defaults, its refusals, and the move to it from a consumer of one's own.

use std::time::{Duration, SystemTime};

use axum::body::Body;
use axum::http::Request;
use idem::error::Marked;
use idem::inbox::State as Waits;
use idem::operator::{Actions, LetterAction};
use idem::{Event, Tx, idempotent};
use idem_consume::inbox::Webhook;
use idem_consume::service::{Harness, Json, MessageId, State};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Inbox, Order, Service};
use idem_tests::consuming::until;
use tower::ServiceExt as _;

use super::Db;
use super::webhook_edges::{stripe, stripe_event};
use super::world::{Fault, Running, Script, World, book, mail, refusal};

#[idempotent(key = "id", consumer = "orders", allow_shared_consumer)]
async fn order(
    tx: &mut Tx<'_, Db>,
    MessageId(id): MessageId,
    inbox: Inbox<Db>,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    let reminder = Event::new("remind", &()).not_before(SystemTime::now() + Duration::from_hours(24));
    inbox.send(tx, &format!("remind {id}"), reminder).await?;
    tx.publish(Event::new("ordered", &()))?;
    script.perform(tx, format!("order {id}")).await
}

async fn cancel(inbox: Inbox<Db>, id: String) -> String {
    let mut tx = idem::begin(inbox.pool()).await.unwrap();
    let was_in_time = inbox.cancel(&mut tx, &id).await.unwrap();
    tx.commit().await.unwrap();
    was_in_time.to_string()
}

#[derive(Debug, thiserror::Error)]
enum OwnError {
    #[error(transparent)]
    Delivery(#[from] idem::Error),
    #[error("not yet")]
    NotYet(#[source] Marked),
}

fn not_yet() -> Marked {
    Marked::transient("not yet").retry_after(Duration::from_hours(1))
}

#[idempotent(key = "id", consumer = "own-errors")]
async fn with_own_error(_: &mut Tx<'_, Db>, MessageId(id): MessageId) -> Result<(), OwnError> {
    Err(OwnError::NotYet(not_yet()))
}

#[idempotent(key = "id", consumer = "any-errors")]
async fn with_any_error(_: &mut Tx<'_, Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    Err(not_yet().into())
}

#[idempotent(key = "id.0", consumer = "batch-errors", each = "id in ids")]
async fn with_a_batch(_: &mut Tx<'_, Db>, ids: Vec<MessageId>) -> anyhow::Result<()> {
    anyhow::ensure!(ids.is_empty(), not_yet());
    Ok(())
}

#[idempotent(key = "line", consumer = "lines", each = "line in lines")]
async fn with_parts(_: &mut Tx<'_, Db>, Json(lines): Json<Vec<u32>>) -> anyhow::Result<()> {
    anyhow::ensure!(lines.is_empty(), not_yet());
    Ok(())
}

/// Runs the service until it has started, and returns its findings.
async fn start_and_stop(service: Service<Db, Script>) -> String {
    let running = Running::start(service);
    until("the start", async || running.monitor.health().is_healthy()).await;
    let findings = running.monitor.health().findings.concat();
    running.stop().await;
    findings
}

/// Handlers and HTTP requests can use it too.
#[tokio::test]
async fn p19_the_services_built_in_inbox_receives_webhooks_events_and_delayed_messages() {
    let world = World::new().await;
    let pool = world.pool.clone();
    let script = world.script.clone();
    let mut app = Harness::new(move || {
        Service::new(&pool, "tests")
            .state(script.clone())
            .serve(
                "127.0.0.1:0",
                axum::Router::new().route("/cancel", axum::routing::post(cancel)),
            )
            .webhook("/stripe", stripe())
            .on("stripe:order", order)
            .on("ordered", book)
            .on_lagging("remind", mail)
            .ignore("stripe:#")
            .waive("shared-consumer")
    })
    .await;
    for (id, kind) in [("a", "order"), ("b", "order"), ("a", "order"), ("c", "remind")] {
        assert_eq!(app.request(stripe_event("/stripe", id, kind)).await.status(), 204);
    }
    app.settle().await;
    assert_eq!(world.applied("order").await.len(), 2);
    assert_eq!(world.applied("book").await.len(), 2);
    assert!(world.entries().await.iter().all(|entry| entry.queue == "tests"));

    let request = Request::post("/cancel").body(Body::from("remind stripe:a")).unwrap();
    assert_eq!(app.request(request).await.body(), "true");
    app.advance(Duration::from_hours(25)).await;
    assert_eq!(world.applied("mail").await, ["mail remind stripe:b"]);
}

/// The broker gets the same routes as the service's own inbox.
#[tokio::test]
async fn p16_a_broker_message_whose_handler_has_an_outage_does_not_block_other_handlers() {
    let world = World::new().await;
    let broker = InMemory::new();
    world.script.fail("mail", Fault::Outage);
    let service = world.short_form().on("paid", mail).broker(broker.clone(), Id::Producer);
    let running = Running::start(service.on("paid", book).admin("127.0.0.1:0"));
    for number in 0..10 {
        broker.publish_to("paid", &format!("m{number}"), &[], "{}");
    }
    world.send("paid", ["local"]).await;
    broker.settled().await;
    world.until_applied("book", 11).await;

    running.until_health_says("the provider is down").await;
    let admin = idem_consume::service::admin::router::<()>([running.monitor.clone()]);
    for (path, status) in [("/healthz", 503), ("/readyz", 200)] {
        let response = admin.clone().oneshot(Request::get(path).body(Body::empty()).unwrap());
        assert_eq!(response.await.unwrap().status(), status, "{path}");
    }
    world.script.fix();
    world.until_applied("mail", 11).await;
    world.finish([running]).await;
}

#[tokio::test]
async fn p15_the_handlers_of_a_service_and_of_a_router_count_attempts_in_the_database() {
    let counted = async |world: &World, service| {
        let mut tx = idem::begin(&world.pool).await.unwrap();
        world
            .inbox
            .send(&mut tx, "m", Event::new("fail", &[1, 2]))
            .await
            .unwrap();
        tx.commit().await.unwrap();
        let running = Running::start(service);
        world.until_waiting(&[("m", Waits::Failed); 4]).await;
        running.stop().await;
        let select = sqlx::query_scalar("SELECT failures FROM idem_attempts WHERE failures > 0");
        let failures: Vec<i64> = select.fetch_all(&world.pool).await.unwrap();
        failures
    };
    let world = World::new().await;
    let service = world.short_form().on("fail", with_own_error).on("fail", with_any_error);
    let service = service.on("fail", with_a_batch).on("fail", with_parts);
    assert_eq!(counted(&world, service).await, [1, 1, 1]);

    let world = World::new().await;
    let routes = world
        .inbox
        .consumer()
        .on("fail", with_own_error)
        .on("fail", with_any_error);
    let routes = routes.on("fail", with_a_batch).on("fail", with_parts);
    assert_eq!(counted(&world, world.service(routes)).await, [1, 1, 1]);
}

#[tokio::test]
async fn startup_is_refused_with_advice_for_invalid_webhook_or_route_settings() {
    let world = World::new().await;
    let routed = || world.short_form().on("book", book);
    let served = || routed().on("#", mail).serve("127.0.0.1:0", ()).webhook("/a", stripe());
    let github = || Webhook::github("secret").unwrap();
    let cases = [
        (
            served().webhook("/b", stripe()),
            "another, `stripe`; if both are one sender, keep one webhook",
        ),
        (served().webhook("/a", github()), "same path as another"),
        (served().webhook("b", github()), "begins with `/`"),
        (routed().on("#", mail).webhook("/a", stripe()), "call `.serve("),
        (
            routed().ignore("#").webhook("/a", stripe()),
            "whose types begin with `stripe:`",
        ),
        (world.short_form().webhook("/a", stripe()), "no route for its messages"),
        (
            world.service(world.inbox.consumer().on("order", order)),
            "no inbox of its own",
        ),
    ];
    for (service, remedy) in cases {
        let refusal = refusal(service).await;
        assert!(refusal.contains(remedy), "{refusal}");
    }
    assert!(stripe().name("a:b").is_err() && stripe().name("").is_err());
}

#[tokio::test]
async fn p21_switching_to_the_services_built_in_inbox_repeats_no_message() {
    let world = World::new().await;
    let long_form = axum::Router::new().route("/", world.inbox.webhook(stripe()));
    let deliver = async |app: &axum::Router, id| {
        let response = app.clone().oneshot(stripe_event("/", id, "paid")).await.unwrap();
        assert_eq!(response.status(), 204);
    };
    deliver(&long_form, "done").await;
    let routes = world.inbox.consumer().on("paid", book).on("#", mail);
    world.finish([Running::start(world.service(routes))]).await;
    deliver(&long_form, "waiting").await;
    drop(long_form);

    // With its default name, the sender's ids would change, for an exact pattern and for a wildcard alike.
    let named = || world.short_form().serve("127.0.0.1:0", ()).webhook("/", stripe());
    for pattern in ["stripe:paid", "paid"] {
        let refusal = refusal(named().on(pattern, book).on("#", mail)).await;
        assert!(refusal.contains("a sender under another name"), "{refusal}");
        assert!(refusal.contains("`unnamed()`"), "{refusal}");
        assert_eq!(refusal.contains("::book("), pattern != "paid", "{refusal}");
    }

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let moved = world
        .short_form()
        .serve_on(listener, ())
        .webhook("/", stripe().unnamed());
    let running = Running::start(moved.on("paid", book).on("#", mail));
    let unnamed = axum::Router::new().route("/", world.inbox.webhook(stripe().unnamed()));
    for id in ["done", "waiting", "new"] {
        deliver(&unnamed, id).await;
    }
    world.finish([running]).await;
    let mut booked = world.applied("book").await;
    booked.sort();
    assert_eq!(booked, ["book done", "book new", "book waiting"]);
}

#[tokio::test]
async fn p21_adding_a_webhook_sender_is_accepted_but_renaming_one_is_refused() {
    let world = World::new().await;
    world.send("eu:paid", ["eu:1"]).await;
    world
        .finish([Running::start(world.short_form().on("eu:paid", book))])
        .await;
    let renamed = refusal(world.short_form().on("europe:paid", book)).await;
    assert!(renamed.contains("a sender under another name"), "{renamed}");
    start_and_stop(world.short_form().on("eu:paid", book).on("us:paid", book)).await;
}

#[tokio::test]
async fn p21_making_a_named_webhook_sender_unnamed_is_refused_even_with_a_wildcard_route() {
    let world = World::new().await;
    let service = |webhook| {
        world
            .short_form()
            .serve("127.0.0.1:0", ())
            .webhook("/", webhook)
            .on("#", book)
    };
    world.send("stripe:paid", ["stripe:1"]).await;
    world.finish([Running::start(service(stripe()))]).await;
    let refusal = refusal(service(stripe().unnamed())).await;
    assert!(refusal.contains("a sender under another name"), "{refusal}");
}

#[tokio::test]
async fn p14_a_service_refuses_to_start_its_default_relay_while_another_process_relays_the_outbox() {
    let world = World::new().await;
    let consumer = Consumer::new("events", InMemory::new(), Id::Producer);
    let other_role = Running::start(world.service(consumer.on("mail", mail)).publish_to(InMemory::new()));
    until("the other role's report", async || {
        let replicas = idem::replicas::Replicas::read(&world.pool).await.unwrap();
        let mut parts = replicas.live().flat_map(|process| &process.report.parts);
        parts.any(|part| part.name == "relay")
    })
    .await;
    let refusal = refusal(world.short_form().on("book", book)).await;
    assert!(refusal.contains("call `relay_elsewhere()`"), "{refusal}");
    start_and_stop(world.short_form().on("book", book).relay_elsewhere()).await;
    other_role.stop().await;
}

#[tokio::test]
async fn p18_a_brokers_dead_letter_gets_the_warning_about_order_only_if_its_consumer_keeps_one() {
    for (order, warnings) in [(Order::Field("/customer"), 1), (Order::Any, 0)] {
        let world = World::new().await;
        let broker = InMemory::new();
        broker.publish_to("paid", "pro", &[], r#"{"customer": 7}"#);
        world.script.fail("book", Fault::Permanent);
        let consumer = Consumer::new("plans", broker, Id::Producer).order(order);
        let running = Running::start(world.service(consumer.on("paid", book)));
        until("the dead letter", async || world.letters().await.len() == 1).await;
        running.stop().await;

        let actions = Actions::new(&world.pool, "a test");
        let all = idem::failures::Filter::all();
        let plan = actions.plan_letters(LetterAction::Replay(None), &all, 1).await.unwrap();
        assert_eq!(plan.warnings().len(), warnings, "{plan:?}");
    }
}

#[tokio::test]
async fn p21_a_first_webhook_route_is_refused_if_its_handler_has_claims_without_the_senders_name() {
    let world = World::new().await;
    world
        .execute("INSERT INTO processed_messages (consumer, message_id) VALUES ('books', 'evt_1')")
        .await;
    let service = || world.short_form().serve("127.0.0.1:0", ());
    for pattern in ["stripe:paid", "#"] {
        let text = refusal(service().webhook("/stripe", stripe()).on(pattern, book)).await;
        assert!(text.contains("none of them begins with `stripe:`"), "{text}");
    }
    start_and_stop(service().webhook("/stripe", stripe().unnamed()).on("paid", book)).await;
}

#[tokio::test]
async fn p18_a_message_whose_id_is_the_nil_uuid_is_a_finding() {
    const NIL: &str = "00000000-0000-0000-0000-000000000000";
    let world = World::new().await;
    let running = Running::start(world.short_form().on("book", book));
    world.send("book", [format!("order-7:{NIL}")]).await;
    world.until_applied("book", 1).await;
    assert!(!running.monitor.health().findings.concat().contains(NIL));
    world.send("book", [NIL]).await;
    world.until_applied("book", 2).await;
    let findings = running.monitor.health().findings.join("\n");
    assert!(findings.contains(&format!("has the id `{NIL}`")), "{findings}");
    running.stop().await;
}
