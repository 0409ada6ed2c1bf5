//! What webhooks do beyond the plain case: refusals, secrets, large bodies, senders' names, modes and custom senders.

use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::{Request, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::StreamExt as _;
use hmac::{Hmac, KeyInit as _, Mac as _};
use idem::replicas::Replicas;
use idem::{DeadLetters, Tx, idempotent};
use idem_consume::Inbox;
use idem_consume::inbox::{Acceptance, Rejection, Verified, Waiting, Webhook};
use idem_consume::service::{Headers, Json, MessageId, State, TenantId};
use idem_tests::consuming::until;
use sha2::Sha256;
use tower::ServiceExt as _;

use super::world::{Fault, Running, Script, World, book, mail, numbered, refusal};
use super::{Db, only_on};

pub(super) const SECRET: &str = "whsec_secret";
const MIB: usize = 1 << 20;

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(key).unwrap();
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

pub(super) fn stripe() -> Webhook {
    Webhook::stripe(SECRET).unwrap().tolerance(Duration::MAX)
}

pub(super) fn from_stripe(path: &str, secret: &str, body: &str) -> Request<Body> {
    let signature = hex::encode(mac(secret.as_bytes(), &format!("1.{body}")));
    let request = Request::post(path).header("stripe-signature", format!("t=1,v1={signature}"));
    request.body(body.to_owned().into()).unwrap()
}

pub(super) fn stripe_event(path: &str, id: &str, kind: &str) -> Request<Body> {
    from_stripe(path, SECRET, &format!(r#"{{"id": "{id}", "type": "{kind}"}}"#))
}

fn from_github(path: &str, secret: &str, id: &str, body: &str) -> Request<Body> {
    let signature = format!("sha256={}", hex::encode(mac(secret.as_bytes(), body)));
    let request = Request::post(path).header("x-hub-signature-256", signature);
    let request = request.header("x-github-event", "push").header("x-github-delivery", id);
    request.body(body.to_owned().into()).unwrap()
}

fn from_standard(key: &[u8], id: &str, body: &str) -> Request<Body> {
    let signature = format!("v1,{}", STANDARD.encode(mac(key, &format!("{id}.1.{body}"))));
    let request = Request::post("/")
        .header("webhook-id", id)
        .header("webhook-timestamp", "1");
    let request = request.header("webhook-signature", signature);
    request.body(body.to_owned().into()).unwrap()
}

pub(super) fn app(world: &World, webhook: Webhook) -> Router {
    Router::new().route("/", world.inbox.webhook(webhook))
}

pub(super) async fn status(app: &Router, request: Request<Body>) -> u16 {
    app.clone().oneshot(request).await.unwrap().status().as_u16()
}

pub(super) async fn stored(world: &World) -> Vec<String> {
    let entries = world.entries().await;
    entries
        .iter()
        .map(|entry| format!("{} {}", entry.id, entry.topic))
        .collect()
}

async fn started(world: &World) -> Running {
    let running = world.start();
    until("the start", async || running.monitor.health().is_healthy()).await;
    running
}

fn findings(running: &Running, check: &str) -> Vec<String> {
    let mut findings = running.monitor.health().findings;
    findings.retain(|finding| finding.contains(&format!("[{check}]")));
    findings
}

#[tokio::test]
async fn p16_refused_webhooks_are_counted_by_route_and_reason_without_making_the_service_unhealthy() {
    let world = World::new().await;
    let app = Router::new().route("/stripe", world.inbox.webhook(stripe().max_bytes(100)));
    let running = started(&world).await;
    for _ in 0..100 {
        assert_eq!(status(&app, from_stripe("/stripe", "whsec_other", "{}")).await, 401);
    }
    let unsigned = Request::post("/stripe").body(Body::empty()).unwrap();
    assert_eq!(status(&app, unsigned).await, 401);
    assert_eq!(status(&app, from_stripe("/stripe", SECRET, "{}")).await, 400);
    assert_eq!(
        status(&app, from_stripe("/stripe", SECRET, &" ".repeat(101))).await,
        413
    );
    assert_eq!(status(&app, stripe_event("/stripe", "evt_1", "book")).await, 204);

    let expected = "/stripe: 1 accepted, 1 no_signature, 100 wrong_signature, 1 malformed, 1 too_large";
    until("the report", async || {
        let replicas = Replicas::read(&world.pool).await.unwrap();
        let mut routes = replicas.processes.iter().flat_map(|process| &process.report.webhooks);
        routes.any(|route| {
            let counts = route
                .requests
                .iter()
                .map(|one| format!("{} {}", one.count, one.outcome));
            format!("{}: {}", route.route, counts.collect::<Vec<_>>().join(", ")) == expected
        })
    })
    .await;
    world.finish([running]).await;
}

#[only_on(postgres)]
#[tokio::test]
async fn p18_a_malformed_webhook_secret_causes_a_warning_that_does_not_reveal_the_secret() {
    let world = World::new().await;
    let cases = [
        (Webhook::stripe("\"whsec_hunter2\""), Some("is in quotes")),
        (Webhook::stripe("whsec_hunter2 "), Some("ends with a space")),
        (Webhook::stripe("sk_live_hunter2"), Some("is an API key")),
        (Webhook::stripe("we_hunter2"), Some("does not begin with `whsec_`")),
        (Webhook::standard("'whsec_hunter22'"), Some("is in quotes")),
        (Webhook::standard("whsec_hunter 22"), Some("has a character")),
        (Webhook::github("${hunter2}"), Some("is a variable")),
        (Webhook::github("hunter2 is my secret"), None),
        (Webhook::stripe("whsec_hunter2\n"), None),
    ];
    let mut routes = Vec::new();
    let mut expected = Vec::new();
    for (number, (webhook, doubt)) in cases.into_iter().enumerate() {
        routes.push(app(&world, webhook.unwrap().name(format!("s{number}")).unwrap()));
        expected.extend(doubt.map(|doubt| (format!("`s{number}`"), doubt)));
    }
    let running = started(&world).await;
    let findings = findings(&running, "webhook-secret");
    assert_eq!(findings.len(), expected.len(), "{findings:?}");
    for (finding, (name, doubt)) in findings.iter().zip(expected) {
        assert!(finding.contains(&name) && finding.contains(doubt), "{finding}");
        assert!(!finding.contains("hunter"), "{finding}");
    }
    running.stop().await;
}

#[only_on(postgres)]
#[tokio::test]
async fn a_webhook_secret_is_accepted_in_each_format_that_senders_use() {
    let world = World::new().await;
    let forms: [(&str, &[u8]); 9] = [
        ("whsec_a2V5MQ==", b"key1"),
        ("a2V5MQ", b"key1"),
        // The last digit has bits that no byte uses.
        ("whsec_a2V5MR", b"key1"),
        ("whsec_a2V5\nMQ==\n", b"key1"),
        ("v1,whsec_a2V5MQ==", b"key1"),
        ("whsec_a2V5-_8=", b"key\xfb\xff"),
        ("whsec_a2V5-_MQ", b"key1"),
        ("polar_whs_key1", b"polar_whs_key1"),
        // Polar's older secrets.
        ("whsec_a2V5MQ", b"whsec_a2V5MQ"),
    ];
    for (secret, key) in forms {
        let app = app(&world, Webhook::standard(secret).unwrap().tolerance(Duration::MAX));
        assert_eq!(status(&app, from_standard(key, "m", "{}")).await, 204, "{secret}");
        assert_eq!(status(&app, from_standard(b"", "m", "{}")).await, 401, "{secret}");
    }
    let github = app(&world, Webhook::github("pasted\n").unwrap());
    for secret in ["pasted", "pasted\n"] {
        assert_eq!(status(&github, from_github("/", secret, "d", "{}")).await, 204);
    }
}

/// A route for `webhook`, the type that earlier releases gave it, still matches.
#[only_on(postgres)]
#[tokio::test]
async fn p17_a_standard_webhooks_type_is_also_read_from_alternative_json_fields() {
    let world = World::new().await;
    let standard = || Webhook::standard("a2V5").unwrap().tolerance(Duration::MAX);
    let named = app(&world, standard().name("bank").unwrap());
    let bodies = [
        r#"{"event_type": "a", "type": "paid"}"#,
        r#"{"event_type": "paid"}"#,
        r#"{"eventType": "paid"}"#,
        r#"{"event": "paid"}"#,
        r#"{"event": {"a": 1}, "eventName": "paid"}"#,
        r#"{"event": "two\nlines"}"#,
    ];
    for body in bodies {
        assert_eq!(status(&named, from_standard(b"key", "m", body)).await, 204, "{body}");
    }
    let mut expected = vec!["bank:m bank:paid"; 5];
    expected.push("bank:m bank:webhook");
    assert_eq!(stored(&world).await, expected);

    let unnamed = app(&world, standard());
    assert_eq!(status(&unnamed, from_standard(b"key", "u", bodies[1])).await, 204);
    let routes = world.consumer(Waiting::new()).on("webhook", book).on("paid", mail);
    world
        .finish([Running::start(world.service(routes.ignore("bank:#")))])
        .await;
    assert_eq!(world.applied("").await, ["book u", "mail u"]);
}

#[tokio::test]
async fn p19_a_very_large_webhook_can_be_retried_dead_lettered_and_replayed() {
    let world = World::new().await;
    let app = app(&world, Webhook::github(SECRET).unwrap());
    // No two parts are alike, and some characters have two bytes, so that pieces in a wrong place would show.
    let words: Vec<String> = (0..idem::failures::MAX_LETTER_BYTES / 7)
        .map(|n| format!("{n:05}"))
        .collect();
    let body = format!(r#"{{"diff": "{}"}}"#, words.join("é"));
    assert_eq!(status(&app, from_github("/", SECRET, "large", &body)).await, 204);

    world.script.fail("book", Fault::Later);
    world.script.fail("mail", Fault::Permanent);
    let routes = world.consumer(Waiting::new()).on("push", book).on("push", mail);
    let running = Running::start(world.service(routes));
    world.until_waiting(&[("large", idem::inbox::State::Failed)]).await;
    let letters = DeadLetters::new(&world.pool);
    let all = idem::failures::Filter::all();
    let [letter] = letters.list(&all, 9).await.unwrap().try_into().unwrap();
    let contents = letters.show(letter.id).await.unwrap().unwrap();
    assert!(contents.received.payload() == body.as_bytes());

    world.script.fix();
    world.execute("UPDATE idem_inbox SET due_at = 1").await;
    letters.replay(&all).await.unwrap();
    world.until_applied("", 2).await;
    until("the letter's end", async || world.letters().await.is_empty()).await;
    world.finish([running]).await;
}

/// A body that the database cannot store gets a 413.
#[tokio::test]
async fn p18_startup_warns_if_the_webhook_body_limit_exceeds_what_the_database_can_store() {
    let world = World::new().await;
    let limit = world.inbox.largest_message().await.unwrap();
    assert!(limit > 15 * MIB, "{limit}");
    let is_mysql = limit < 16 * MIB;
    let app = app(&world, Webhook::github(SECRET).unwrap().max_bytes(limit + MIB));
    let running = started(&world).await;
    let findings = findings(&running, "webhook-size").concat();
    assert!(findings.contains(&format!("stores only {limit}")), "{findings}");
    if is_mysql {
        let body = "x".repeat(limit + 1);
        assert_eq!(status(&app, from_github("/", SECRET, "huge", &body)).await, 413);
    }
    world.finish([running]).await;
}

#[only_on(postgres)]
#[tokio::test]
async fn large_unverified_uploads_use_bounded_memory_and_do_not_block_small_webhooks() {
    let world = World::new().await;
    let app = app(&world, stripe().max_bytes(8 * MIB));
    let chunk = Bytes::from(vec![0; 8 * MIB]);
    let endless = || {
        let first = futures_util::stream::iter([Ok::<_, std::io::Error>(chunk.clone())]);
        let body = Body::from_stream(first.chain(futures_util::stream::pending()));
        let request = Request::post("/").header("stripe-signature", "t=1,v1=00");
        request.body(body).unwrap()
    };
    let mut uploads = Vec::new();
    for _ in 0..8 {
        let mut upload = Box::pin(status(&app, endless()));
        assert!(futures_util::poll!(&mut upload).is_pending());
        uploads.push(upload);
    }
    assert_eq!(status(&app, endless()).await, 503);
    assert_eq!(status(&app, stripe_event("/", "small", "book")).await, 204);
    drop(uploads);
    assert!(futures_util::poll!(Box::pin(status(&app, endless()))).is_pending());
}

#[tokio::test]
async fn p19_named_webhook_senders_have_separate_ids_and_message_types() {
    let world = World::new().await;
    let github = |name| {
        world
            .inbox
            .webhook(Webhook::github(SECRET).unwrap().name(name).unwrap())
    };
    let app = Router::new().route("/one", github("one")).route("/two", github("two"));
    let app = app.route("/stripe", world.inbox.webhook(stripe().name("stripe").unwrap()));
    let long_id = "i".repeat(255);
    for (path, id) in [("/one", "d1"), ("/two", "d1"), ("/one", "d1"), ("/one", &long_id)] {
        assert_eq!(status(&app, from_github(path, SECRET, id, "{}")).await, 204);
    }
    assert_eq!(status(&app, stripe_event("/stripe", "e1", "reminder.due")).await, 204);

    let routes = world
        .consumer(Waiting::new())
        .on("*:push", book)
        .on("reminder.due", mail);
    let running = Running::start(world.service(routes.ignore("stripe:#")).publish_to(world.inbox.clone()));
    world.until_waiting(&[]).await;
    assert_eq!(findings(&running, "webhook-sender"), [""; 0]);
    world.finish([running]).await;
    let mut applied = world.applied("").await;
    applied.sort();
    let digest = hex::encode(<Sha256 as sha2::Digest>::digest(format!("one:{long_id}")));
    assert_eq!(applied, [&format!("book one#{digest}"), "book one:d1", "book two:d1"]);
}

#[tokio::test]
async fn p18_an_unnamed_webhook_sender_causes_a_warning_only_if_other_producers_share_its_inbox() {
    let world = World::new().await;
    let count = async |service| {
        let running = Running::start(service);
        until("the start", async || running.monitor.health().is_healthy()).await;
        let count = findings(&running, "webhook-sender").len();
        running.stop().await;
        count
    };
    let service = || world.service(world.routes(Waiting::new()));
    let _first = app(&world, stripe());
    assert_eq!(count(service()).await, 0);
    assert_eq!(count(service().publish_to(world.inbox.clone())).await, 1);
    assert_eq!(count(service().schedule("book", "0 0 29 2 *")).await, 1);
    let _second = app(&world, Webhook::github(SECRET).unwrap());
    assert_eq!(count(service()).await, 2);
}

#[tokio::test]
async fn p16_a_service_is_unhealthy_while_its_webhooks_wait_in_an_inbox_without_a_consumer() {
    let world = World::new().await;
    let other = Inbox::new(&world.pool, "other");
    let app = Router::new().route("/", other.webhook(stripe()));
    let receiver = started(&world).await;
    assert_eq!(status(&app, stripe_event("/", "evt_1", "book")).await, 204);
    receiver
        .until_health_says("the inbox `other`, which no running process reads")
        .await;

    let reader = Running::start(world.service(other.consumer().on("book", book)));
    world.finish([receiver, reader]).await;
    assert_eq!(world.applied("").await, ["book evt_1"]);
}

#[tokio::test]
async fn p18_a_live_stripe_route_leaves_test_events_out_but_a_test_route_stores_live_ones() {
    let world = World::new().await;
    let event = |id: &str, is_live: bool| {
        let body = format!(r#"{{"id": "{id}", "type": "book", "data": {{"livemode": true}}, "livemode": {is_live}}}"#);
        from_stripe("/", SECRET, &body)
    };
    let live = app(&world, stripe().livemode(true).unwrap());
    let test = app(&world, stripe().livemode(false).unwrap());
    for (route, name) in [(&live, "live"), (&test, "test")] {
        for is_live in [true, false] {
            assert_eq!(status(route, event(&format!("{name}-{is_live}"), is_live)).await, 204);
        }
    }
    assert_eq!(
        stored(&world).await,
        ["live-true book", "test-true book", "test-false book"]
    );
    assert!(Webhook::github(SECRET).unwrap().livemode(true).is_err());
}

#[idempotent(key = "id", consumer = "tenants", attempts = 5, retain = "forever")]
async fn of_tenant(
    tx: &mut Tx<'_, Db>,
    MessageId(id): MessageId,
    TenantId(tenant): TenantId,
    headers: Headers,
    Json(number): Json<u32>,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    let region = str::from_utf8(headers.get("region").unwrap_or_default())?;
    script.perform(tx, format!("{id} {tenant} {region} {number}")).await
}

/// Takes the tenant from the query, and a batch of numbers from the body.
async fn verify_batch(request: Request<Bytes>) -> Result<Acceptance, Rejection> {
    tokio::task::yield_now().await;
    assert_eq!(request.uri().path(), "/hooks/batch");
    let tenant = match request.uri().query() {
        Some("down") => return Err(Rejection::unavailable("the secret hunter2 cannot be loaded")),
        Some(tenant) => tenant,
        None => return Err(Rejection::Unauthorized("no tenant")),
    };
    let numbers: Vec<u32> = serde_json::from_slice(request.body()).map_err(Rejection::malformed)?;
    let messages = numbers.iter().map(|number| {
        let id = if *number == 0 {
            String::new()
        } else {
            number.to_string()
        };
        let message = Verified::new(id, "number")
            .tenant(tenant)
            .key("all")
            .header("region", "eu");
        message.payload("application/json", number.to_string())
    });
    Ok(Acceptance::new(messages).response((StatusCode::ACCEPTED, "[accepted]")))
}

/// It also names their tenant and chooses the response.
#[tokio::test]
async fn p19_a_custom_webhook_verifier_can_store_several_messages_from_one_request() {
    let world = World::new().await;
    let webhook = Webhook::from_fn(verify_batch).name("pay").unwrap();
    let app = Router::new().nest("/hooks", Router::new().route("/batch", world.inbox.webhook(webhook)));
    let post = async |query: &str, body: &str| {
        let request = Request::post(format!("/hooks/batch{query}")).body(Body::from(body.to_owned()));
        let response = app.clone().oneshot(request.unwrap()).await.unwrap();
        let status = response.status().as_u16();
        let text = axum::body::to_bytes(response.into_body(), MIB).await.unwrap();
        format!("{status} {}", String::from_utf8_lossy(&text))
    };
    assert_eq!(post("", "[1]").await, "401 no tenant");
    assert_eq!(post("?down", "[1]").await, "503 try again later");
    let refusal = post("?ann", "[9, 0]").await;
    assert!(
        refusal.starts_with("400 ") && refusal.contains("message 2 of 2"),
        "{refusal}"
    );
    assert_eq!(post("?ann", "[]").await, "202 [accepted]");
    assert_eq!(world.entries().await, []);
    for (query, body) in [("?ann", "[1, 2]"), ("?ann", "[2, 3]"), ("?b:ob", "[1]")] {
        assert_eq!(post(query, body).await, "202 [accepted]");
    }
    let routes = world.consumer(Waiting::new()).on("pay:number", of_tenant);
    world.finish([Running::start(world.service(routes))]).await;
    let expected = [
        "pay/ann:1 ann eu 1",
        "pay/ann:2 ann eu 2",
        "pay/ann:3 ann eu 3",
        "pay/b%3Aob:1 b:ob eu 1",
    ];
    assert_eq!(world.applied("").await, expected);

    let numbers: Vec<u32> = (1..=1200).collect();
    assert_eq!(post("?ann", &format!("{numbers:?}")).await, "202 [accepted]");
    let ids = world.entries().await.into_iter().map(|entry| entry.id);
    assert!(ids.eq(numbers.iter().map(|number| format!("pay/ann:{number}"))));
}

#[tokio::test]
async fn p16_webhooks_that_cannot_be_stored_make_the_service_unhealthy_until_they_can() {
    let world = World::new().await;
    let app = app(&world, stripe());
    let running = started(&world).await;
    let (refuse, allow) = match <Db as sqlx::Database>::NAME {
        "SQLite" => (
            "CREATE TRIGGER refuses BEFORE INSERT ON idem_inbox BEGIN SELECT raise(ABORT, 'refuses'); END",
            "DROP TRIGGER refuses",
        ),
        _ => (
            "ALTER TABLE idem_inbox ADD CONSTRAINT refuses CHECK (size < 0)",
            "ALTER TABLE idem_inbox DROP CONSTRAINT refuses",
        ),
    };
    world.execute(refuse).await;
    assert_eq!(status(&app, stripe_event("/", "evt_1", "book")).await, 503);
    running.until_health_says("cannot store its messages").await;
    tokio::time::sleep(Duration::from_secs(8)).await;
    assert!(!running.monitor.health().is_healthy(), "no further request is needed");

    world.execute(allow).await;
    world.finish([running]).await;
}

#[only_on(postgres)]
#[tokio::test]
async fn p16_a_service_whose_inbox_has_a_sequence_that_is_behind_refuses_to_start() {
    let world = World::new().await;
    world.send("book", numbered("m", 3)).await;
    world.execute("ALTER SEQUENCE idem_inbox_id_seq RESTART").await;
    let statement = "SELECT setval('idem_inbox_id_seq', max(id)) FROM idem_inbox";
    let error = refusal(world.short_form().on("book", book)).await;
    assert!(error.contains(statement), "{error}");

    world.execute(statement).await;
    world.send("book", ["later"]).await;
    world
        .finish([Running::start(world.short_form().on("book", book))])
        .await;
    assert_eq!(world.applied("book").await.len(), 4);
}
