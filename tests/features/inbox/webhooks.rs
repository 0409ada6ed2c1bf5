//! Webhooks. The senders' own libraries made the signatures: `stripe` 17.2.0 and `standardwebhooks` 1.4.2 for Python, and
//! `@octokit/webhooks-methods` 6.0.0.
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use idem_consume::inbox::{Rejection, Verified, Waiting, Webhook};
use tower::ServiceExt as _;

use super::world::{Running, World, book};

const INVOICE: &str = r#"{"id":"evt_1","type":"invoice.paid","data":{"object":{"customer":"cus_é"}}}"#;
const STRIPE_NEW: &str = "t=1700000000,v1=dd77fe0b06493f99ad6e2236b359cea890b0b5c54eb26da36f08fa6d1b991658";
const STRIPE_OLD: &str = "t=1700000000,v1=00,v1=69f5fbbc2ae61fb599464cf1c3b9041d65916202c1090057d054d0383d43f3d7,v0=00";
const WITHOUT_ID: &str = "t=1700000000,v1=d426d92a746c1d11d7ada3c6f14c8f6337221cb51fc9bbc714554fbdf25246e5";
const STANDARD_SECRET: &str = "whsec_aWRlbS10ZXN0LXNlY3JldC0wMQ==";
const STANDARD: [(&str, &str); 3] = [
    ("webhook-id", "msg_1"),
    ("webhook-timestamp", "1700000000"),
    (
        "webhook-signature",
        "v1a,AAAA v1,0jaAN3T64PhOcCBQHJm838O6IJ+3DxBAhD1zeaux6P0=",
    ),
];
const ISSUE: &str = r#"{"action":"opened","issue":{"title":"é"}}"#;
const GITHUB: [(&str, &str); 3] = [
    (
        "x-hub-signature-256",
        "sha256=e31bdc4b8b40f81d3d582a361e808d3b608050621e0a6bffc21ff5b2bf2d1c8b",
    ),
    ("x-github-event", "issues"),
    ("x-github-delivery", "72d3"),
];

fn stripe() -> Webhook {
    Webhook::stripe("whsec_new\n").unwrap().tolerance(Duration::MAX)
}

fn standard() -> Webhook {
    Webhook::standard(STANDARD_SECRET).unwrap().tolerance(Duration::MAX)
}

fn github() -> Webhook {
    Webhook::github("github secret").unwrap()
}

async fn post(world: &World, webhook: Webhook, headers: &[(&str, &str)], body: &str) -> u16 {
    let request = Request::post("/").header("authorization", "Bearer hunter2");
    let request = headers
        .iter()
        .fold(request, |request, (name, value)| request.header(*name, *value));
    let router = Router::new().route("/", world.inbox.webhook(webhook));
    let answer = router.oneshot(request.body(Body::from(body.to_owned())).unwrap()).await;
    answer.unwrap().status().as_u16()
}

#[tokio::test]
async fn p19_a_signed_webhook_is_stored_before_the_response_and_takes_effect_once() {
    let world = World::new().await;
    let rotating = || {
        stripe()
            .or_secret("whsec_old")
            .unwrap()
            .key("/data/object/customer")
            .unwrap()
    };
    for signature in [STRIPE_NEW, STRIPE_OLD] {
        assert_eq!(
            post(&world, rotating(), &[("Stripe-Signature", signature)], INVOICE).await,
            204
        );
    }
    assert_eq!(post(&world, standard(), &STANDARD, INVOICE).await, 204);
    assert_eq!(post(&world, github(), &GITHUB, ISSUE).await, 204);
    let custom = custom(|| Ok(Verified::new("own", "ping")));
    assert_eq!(post(&world, custom, &[], "").await, 204);
    let entries = world.entries().await;
    let stored: Vec<_> = entries
        .iter()
        .map(|entry| format!("{} {}", entry.id, entry.topic))
        .collect();
    let paid = "evt_1 invoice.paid";
    assert_eq!(
        stored,
        [paid, paid, "msg_1 invoice.paid", "72d3 issues.opened", "own ping"]
    );
    let select = sqlx::query_as("SELECT headers, payload FROM idem_inbox ORDER BY id");
    let (headers, payload): (Vec<u8>, Vec<u8>) = select.fetch_one(&world.pool).await.unwrap();
    let headers = String::from_utf8(headers).unwrap();
    assert!(
        headers.contains("cus_é") && !headers.contains("hunter2") && !headers.contains("v1="),
        "{headers}"
    );
    assert_eq!(payload, INVOICE.as_bytes());

    let routes = world.consumer(Waiting::new()).on("#", book);
    world.finish([Running::start(world.service(routes))]).await;
    assert_eq!(world.applied("").await.len(), 4);
}

#[super::only_on(postgres)]
#[tokio::test]
async fn a_webhook_that_is_forged_old_or_too_large_is_refused_and_not_stored() {
    let world = World::new().await;
    let signed = [("stripe-signature", STRIPE_NEW)];
    let later = STRIPE_NEW.replace("t=17", "t=18");
    let other_id = [("webhook-id", "msg_2"), STANDARD[1], STANDARD[2]];
    let recent = Duration::from_mins(5);
    let cases: [(_, &[_], &str, _); 14] = [
        (stripe(), &[], INVOICE, 401),
        (stripe(), &signed, &INVOICE.replace('é', "e"), 401),
        (stripe(), &[("stripe-signature", STRIPE_OLD)], INVOICE, 401),
        (stripe(), &[("stripe-signature", &later)], INVOICE, 401),
        (stripe(), &[("stripe-signature", "t=1700000000,v1=")], INVOICE, 401),
        (Webhook::stripe("whsec_new").unwrap(), &signed, INVOICE, 401),
        (standard().tolerance(recent), &STANDARD, INVOICE, 401),
        (standard(), &other_id, INVOICE, 401),
        (github(), &GITHUB, "{}", 401),
        (custom(|| Err(Rejection::Unauthorized("no"))), &[], "", 401),
        (
            stripe(),
            &[("stripe-signature", WITHOUT_ID)],
            r#"{"type":"invoice.paid"}"#,
            400,
        ),
        (github(), &GITHUB[..2], ISSUE, 400),
        (stripe().max_bytes(10), &signed, INVOICE, 413),
        (stripe(), &[("content-length", "99999999999")], "", 413),
    ];
    for (number, (webhook, headers, body, status)) in cases.into_iter().enumerate() {
        assert_eq!(post(&world, webhook, headers, body).await, status, "case {number}");
    }
    assert_eq!(world.entries().await, []);
    let secrets = [
        Webhook::stripe(""),
        Webhook::github("\n"),
        Webhook::standard("whsec_"),
        Webhook::standard("*"),
    ];
    assert!(secrets.iter().all(Result::is_err));
}

#[tokio::test]
async fn the_largest_webhook_is_stored_and_one_that_cannot_be_stored_gets_a_503() {
    let world = World::new().await;
    let signed = [("stripe-signature", STRIPE_NEW)];
    let largest = custom(|| Ok(Verified::new("i".repeat(255), "t".repeat(255)).key("k".repeat(255))));
    assert_eq!(post(&world, largest, &[], &"x".repeat(990_000)).await, 204);
    world.pool.close().await;
    assert_eq!(post(&world, stripe(), &signed, INVOICE).await, 503);
}

/// A webhook whose own function always has this result.
fn custom(result: impl Fn() -> Result<Verified, Rejection> + Send + Sync + 'static) -> Webhook {
    Webhook::from_fn(move |_| {
        std::future::ready(result().map(|message| idem_consume::inbox::Acceptance::new([message])))
    })
}
