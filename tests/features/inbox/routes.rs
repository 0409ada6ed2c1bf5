//! Mistakes in the routes, the senders' names and the paths of a running service.

use std::time::{Duration, SystemTime};

use idem::replicas::Replicas;
use idem::{DeadLetters, Event};
use idem_consume::Service;
use idem_consume::service::{Harness, MessageId};
use idem_tests::consuming::until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::Db;
use super::webhook_edges::{stripe, stripe_event};
use super::world::{Running, Script, World, book, mail, numbered, refusal};

/// Stores a message that is not a job, as a webhook or the relay does.
async fn post(world: &World, kind: &str, id: &str) {
    let row = idem::internal::NewRow::message("billing", id, Event::new(kind, &())).unwrap();
    world.inbox.put(&[row]).await.unwrap();
}

async fn reports(world: &World) -> Replicas {
    Replicas::read(&world.pool).await.unwrap()
}

async fn route_warnings(world: &World) -> Vec<String> {
    let processes = reports(world).await.processes.into_iter();
    let live = processes.filter(|process| process.presence.is_live());
    let warnings = live.flat_map(|process| process.report.route_warnings);
    warnings
        .map(|warning| format!("{}; {}", warning.what, warning.remedy))
        .collect()
}

async fn until_ignored(world: &World, count: u64) {
    until("the ignored messages", async || {
        reports(world)
            .await
            .ignored()
            .iter()
            .map(|ignored| ignored.count)
            .sum::<u64>()
            == count
    })
    .await;
}

fn with_stripe(world: &World) -> Service<Db, Script> {
    world.short_form().serve("127.0.0.1:0", ()).webhook("/", stripe())
}

#[idem::idempotent(key = "id", consumer = "briefs", redelivery = "1h", retain = "2d")]
async fn brief(_: &mut idem::Tx<'_, Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    Ok(())
}

#[tokio::test]
async fn p7_a_handler_that_forgets_a_webhook_while_its_sender_retries_is_refused() {
    let world = World::new().await;
    let refusal = refusal(with_stripe(&world).on("stripe:invoice.paid", brief)).await;
    let what = "may retry for 3d, but `brief` keeps its claims for 2d";
    assert!(
        refusal.contains(what) && refusal.contains("retain = \"14d\""),
        "{refusal}"
    );

    let running = Running::start(with_stripe(&world).on("stripe:invoice.paid", book).on("job", brief));
    until("the start", async || running.monitor.health().is_healthy()).await;
    running.stop().await;
}

/// Asserts that both a start and the check before a deploy refuse the service, because of `brief`.
async fn assert_forgets_too_soon(service: Service<Db, Script>) {
    let checked = service.check_declarations().await.unwrap_err().to_string();
    for said in [checked, refusal(service).await] {
        assert!(said.contains("may retry for 3d, but `brief"), "{said}");
    }
}

async fn start_until_reported(world: &World, service: Service<Db, Script>) -> Running {
    let running = Running::start(service);
    until("the start", async || running.monitor.health().is_healthy()).await;
    // The row stays live however long the test takes.
    let later = sqlx::raw_sql("UPDATE idem_processes SET seen_at = seen_at + 3600000 WHERE state = 'running'");
    later.execute(&world.pool).await.unwrap();
    running
}

#[tokio::test]
async fn p7_a_web_process_with_a_route_to_a_handler_that_forgets_its_webhooks_too_soon_is_refused() {
    let world = World::new().await;
    assert_forgets_too_soon(with_stripe(&world).on("stripe:invoice.paid", brief).consume_elsewhere()).await;
    let sound = with_stripe(&world).on("stripe:invoice.paid", book).on("job", brief);
    start_until_reported(&world, sound.consume_elsewhere())
        .await
        .stop()
        .await;
}

#[tokio::test]
async fn p7_of_a_web_process_without_routes_and_a_worker_that_forgets_its_webhooks_too_soon_the_later_is_refused() {
    let world = World::new().await;
    let workers_pool = world.fixture.pool(5).await;
    let worker = |route| world.short_form_on(&workers_pool).on(route, brief);
    let web = || with_stripe(&world).consume_elsewhere();

    let running_worker = start_until_reported(&world, worker("stripe:invoice.paid")).await;
    assert_forgets_too_soon(web()).await;
    assert_forgets_too_soon(web().on("stripe:customer.created", book)).await;
    running_worker.stop().await;

    let running_web = start_until_reported(&world, web()).await;
    assert_forgets_too_soon(worker("stripe:invoice.paid")).await;
    for sound in [worker("stripe:invoice.paid").waive("redelivery"), worker("job")] {
        start_until_reported(&world, sound).await.stop().await;
    }
    running_web.stop().await;
}

#[tokio::test]
async fn p21_a_route_without_its_senders_name_is_warned_of_until_the_exact_type_is_ignored() {
    for (route, is_exact, is_warned) in [
        ("invoice.paid", false, true),
        ("invoice.*", false, true),
        ("strpe:invoice.paid", false, true),
        ("invoice.paid", true, false),
        ("stripe:invoice.payed", false, false),
    ] {
        let world = World::new().await;
        let mut service = with_stripe(&world).on(route, book).ignore("stripe:#");
        if is_exact {
            service = service.ignore("stripe:invoice.paid");
        }
        world.send("stripe:invoice.paid", ["stripe:1", "stripe:2"]).await;
        let running = Running::start(service);
        until_ignored(&world, 2).await;
        assert_eq!(
            reports(&world).await.ignored()[0].kind.as_deref(),
            Some("stripe:invoice.paid")
        );

        let remedy = r#"write `.on("stripe:invoice.paid", book)`"#;
        assert_eq!(
            route_warnings(&world).await.concat().contains(remedy),
            is_warned,
            "{route}"
        );
        assert_eq!(running.monitor.health().findings.concat().contains(remedy), is_warned);
        world.finish([running]).await;
        assert_eq!(world.applied("").await, [""; 0]);
    }
}

#[tokio::test]
async fn ignored_messages_are_counted_for_fifty_types_and_the_others_together() {
    let world = World::new().await;
    for kind in numbered("type-", 60) {
        post(&world, &kind, &kind).await;
    }
    let running = Running::start(world.short_form().on("book", book).ignore("#"));
    until_ignored(&world, 60).await;
    let ignored = reports(&world).await.ignored();
    assert_eq!((ignored.len(), &ignored[0].kind, ignored[0].count), (51, &None, 10));
    world.finish([running]).await;
}

#[tokio::test]
async fn p21_a_wildcard_ignores_no_message_that_was_waiting_or_delayed_when_its_route_went() {
    let world = World::new().await;
    let routed = || with_stripe(&world).on("stripe:paid", book).ignore("#");
    let old = || routed().on("stripe:succeeded", mail).on("remind", mail);
    world.finish([Running::start(old())]).await;
    post(&world, "stripe:succeeded", "stripe:waiting").await;
    let reminder = Event::new("remind", &()).not_before(SystemTime::now() + Duration::from_hours(24));
    let mut tx = idem::begin(&world.pool).await.unwrap();
    world.inbox.send(&mut tx, "delayed", reminder).await.unwrap();
    tx.commit().await.unwrap();

    let running = Running::start(routed());
    until("a letter", async || world.letters().await.len() == 1).await;
    running.stop().await;

    // A later start still knows of the lost routes. It ignores what has arrived since.
    post(&world, "stripe:succeeded", "stripe:later").await;
    world
        .execute("UPDATE idem_inbox SET sent_at = sent_at + 60000, due_at = 0")
        .await;
    let running = Running::start(routed());
    world.until_waiting(&[]).await;
    running.stop().await;
    let letters = world.letters().await;
    assert_eq!(letters.len(), 2, "{letters:?}");
    assert!(letters[0].contains("the route from `stripe:succeeded` to `mails`, which has gone"));

    let table = DeadLetters::new(&world.pool);
    table.replay(&idem::failures::Filter::all()).await.unwrap();
    let running = Running::start(old());
    world.until_applied("mail", 2).await;
    running.stop().await;
}

#[tokio::test]
async fn p21_ignoring_the_exact_type_of_a_removed_route_drops_its_waiting_messages() {
    let world = World::new().await;
    let routed = || world.short_form().on("book", book);
    world.finish([Running::start(routed().on("mail", mail))]).await;
    world.send("mail", ["waiting"]).await;
    world.finish([Running::start(routed().ignore("mail"))]).await;
}

#[tokio::test]
async fn p21_one_id_that_reaches_a_handler_under_two_names_is_noticed_by_another_process() {
    for pattern in ["#", "v2:paid"] {
        let world = World::new().await;
        let service = || {
            let second = stripe().name("v2").unwrap();
            with_stripe(&world)
                .webhook("/v2", second)
                .on("stripe:paid", book)
                .on(pattern, book)
        };
        world.send("stripe:paid", ["stripe:evt_1"]).await;
        world.finish([Running::start(service())]).await;

        world.send("v2:paid", ["v2:evt_1"]).await;
        let running = Running::start(service());
        until("the warning", async || !route_warnings(&world).await.is_empty()).await;
        let warning = route_warnings(&world).await.concat();
        assert!(warning.contains("`book` has applied a message with the same id from the senders `stripe` and `v2`"));
        world.finish([running]).await;
    }
}

#[tokio::test]
async fn p21_an_event_that_one_sender_posts_to_two_paths_takes_effect_once() {
    let world = World::new().await;
    let pool = world.pool.clone();
    let script = world.script.clone();
    let mut app = Harness::new(move || {
        let service = Service::new(&pool, "tests")
            .state(script.clone())
            .serve("127.0.0.1:0", ());
        let service = service.webhook_at(["/stripe", "/stripe/v2"], stripe());
        service.on("stripe:paid", book).waive("shared-consumer")
    })
    .await;
    for path in ["/stripe", "/stripe/v2"] {
        assert_eq!(app.request(stripe_event(path, "evt_1", "paid")).await.status(), 204);
    }
    app.settle().await;
    assert_eq!(world.applied("book").await, ["book stripe:evt_1"]);
}

#[tokio::test]
async fn p21_webhooks_that_are_sent_to_a_wrong_path_are_counted_as_refused() {
    let world = World::new().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = world.short_form().serve_on(listener, ()).webhook("/stripe", stripe());
    let running = Running::start(service.on("stripe:paid", book));
    until("the start", async || running.monitor.health().is_healthy()).await;

    let signature = "stripe-signature: t=1,v1=00\r\n";
    for (path, header) in [
        ("/login", ""),
        ("/stripe/", signature),
        ("/hooks", signature),
        ("/Stripe", ""),
    ] {
        let request = format!("POST {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{header}\r\n");
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 404"), "{response}");
    }
    until("three refusals", async || {
        let process = reports(&world).await.processes.remove(0);
        let route = &process.report.webhooks[0];
        let requests = route.requests.iter().map(|all| (&*all.outcome, all.count));
        route.route == "/stripe" && requests.eq([("wrong_path", 3)])
    })
    .await;
    running.stop().await;
}
