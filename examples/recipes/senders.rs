//! The recipes for the webhooks of Shopify, Slack and Twilio. Read their limits in `README.md` before you copy one.
//!
//! In the tests, the signatures of Slack and Twilio were made with their libraries for Python, `slack_sdk` 3.53.0 and
//! `twilio` 9.14.1, and Shopify's with OpenSSL.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use axum::{body::Bytes, http::Request};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use hmac::{Hmac, KeyInit, Mac as _};
use idem::prelude::*;
use idem::service::Harness;
use idem::webhook::{Acceptance, Rejection, Verified};
use serde_json::{Value, json};
use sha1::Sha1;
use sha2::{Digest as _, Sha256};

const WRONG: Rejection = Rejection::Unauthorized("the signature is wrong");

fn header<'r>(request: &'r Request<Bytes>, name: &str) -> &'r str {
    request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Refuses an empty secret, as from a missing variable, because anyone can sign with that.
fn signer<M: KeyInit>(secret: &str) -> Result<M, Rejection> {
    if secret.trim().is_empty() {
        return Err(Rejection::unavailable("the secret is empty"));
    }
    M::new_from_slice(secret.as_bytes()).map_err(Rejection::unavailable)
}

async fn shopify(request: Request<Bytes>, secret: String) -> Result<Acceptance, Rejection> {
    let signature = STANDARD.decode(header(&request, "x-shopify-hmac-sha256")).map_err(|_| WRONG)?;
    let mac: Hmac<Sha256> = signer(&secret)?;
    mac.chain_update(request.body()).verify_slice(&signature).map_err(|_| WRONG)?;

    // The headers are not signed. A request about personal data names its shop in the body too.
    let topic = header(&request, "x-shopify-topic");
    let shop = header(&request, "x-shopify-shop-domain");
    let body: Value = serde_json::from_slice(request.body()).map_err(Rejection::malformed)?;
    let fits_topic = match topic {
        "shop/redact" => body["shop_domain"] == shop && body["customer"].is_null(),
        "customers/redact" => body["shop_domain"] == shop && body["orders_to_redact"].is_array(),
        "customers/data_request" => body["shop_domain"] == shop && body["data_request"].is_object(),
        _ => true,
    };
    if !fits_topic {
        return Err(Rejection::Unauthorized("the headers do not fit the body"));
    }
    let message = Verified::new(header(&request, "x-shopify-webhook-id"), topic).tenant(shop);
    Ok(Acceptance::new([message]).response(()))
}

async fn slack(request: Request<Bytes>, secret: String) -> Result<Acceptance, Rejection> {
    let time = header(&request, "x-slack-request-timestamp");
    let signature = hex::decode(header(&request, "x-slack-signature").trim_start_matches("v0=")).map_err(|_| WRONG)?;
    let mac: Hmac<Sha256> = signer(&secret)?;
    let mac = mac.chain_update(format!("v0:{time}:")).chain_update(request.body());
    mac.verify_slice(&signature).map_err(|_| WRONG)?;
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    if now.abs_diff(time.parse().unwrap_or_default()) > 300 {
        return Err(Rejection::Unauthorized("the request is too old"));
    }

    // An event is JSON. A slash command is a form, and a button's click is a form with JSON in its field `payload`.
    let body: Value = if request.body().starts_with(b"{") {
        serde_json::from_slice(request.body()).map_err(Rejection::malformed)?
    } else {
        let form: BTreeMap<String, String> = serde_urlencoded::from_bytes(request.body()).map_err(Rejection::malformed)?;
        match form.get("payload") {
            Some(payload) => serde_json::from_str(payload).map_err(Rejection::malformed)?,
            None => json!(form),
        }
    };
    let text = |pointer| body.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let message = match text("/type") {
        "url_verification" => return Ok(Acceptance::new([]).response(text("/challenge").to_owned())),
        "event_callback" => Verified::new(text("/event_id"), text("/event/type")),
        // The others have no id, so the signature stands in for it.
        "" => Verified::new(hex::encode(signature), "command"),
        kind => Verified::new(hex::encode(signature), kind),
    };
    Ok(Acceptance::new([message.payload("application/json", body.to_string())]).response(()))
}

async fn twilio(request: Request<Bytes>, token: String) -> Result<Acceptance, Rejection> {
    // Twilio signs a form's fields. For a JSON body, it puts the body's hash into the URL instead.
    let hash = hex::encode(Sha256::digest(request.body()));
    let is_json = request.uri().query().is_some_and(|query| query.contains(&format!("bodySHA256={hash}")));
    let form = if is_json { &[][..] } else { request.body() };
    let fields: Vec<(String, String)> = serde_urlencoded::from_bytes(form).map_err(|_| WRONG)?;
    let fields = BTreeSet::from_iter(fields);

    // Twilio signs the public URL, which a proxy may have changed on the way here, and sometimes includes the port.
    let signature = STANDARD.decode(header(&request, "x-twilio-signature")).map_err(|_| WRONG)?;
    let unused: Hmac<Sha1> = signer(&token)?;
    let is_signed_for = |origin: &str| {
        let mut mac = unused.clone().chain_update(format!("{origin}{}", request.uri()));
        for (name, value) in &fields {
            mac.update(format!("{name}{value}").as_bytes());
        }
        mac.verify_slice(&signature).is_ok()
    };
    if !is_signed_for("https://example.org") && !is_signed_for("https://example.org:443") {
        return Err(WRONG);
    }
    if is_json {
        return Ok(Acceptance::new([Verified::new(hash, "event")]).response(()));
    }

    let form = BTreeMap::from_iter(fields);
    let sid = form.get("MessageSid").ok_or_else(|| Rejection::malformed("the form has no `MessageSid`"))?;
    let status = form.get("MessageStatus").map_or("received", String::as_str);
    let message = Verified::new(format!("{sid}.{status}"), format!("message.{status}"));
    let message = message.payload("application/json", json!(form).to_string());
    Ok(Acceptance::new([message]).response(([("content-type", "text/xml")], "<Response/>")))
}

#[idempotent(key = "id", consumer = "senders")]
async fn keep(tx: &mut Tx<Sqlite>, MessageId(id): MessageId, Json(payload): Json<Value>) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO kept VALUES (?)").bind(format!("{id} {payload}")).execute(tx).await?;
    Ok(())
}

fn senders(pool: &sqlx::SqlitePool, secret: String) -> anyhow::Result<Service<Sqlite>> {
    let slack_secret = secret.clone();
    let shop = Webhook::from_fn(move |request| shopify(request, secret.clone())).name("shopify")?;
    Ok(Service::new(pool, "guide")
        .webhook("/shopify", shop)
        .webhook("/slack", Webhook::from_fn(move |request| slack(request, slack_secret.clone())).name("slack")?)
        .webhook("/twilio", Webhook::from_fn(|request| twilio(request, "token".to_owned())).name("twilio")?)
        .on("shopify:orders/paid", keep)
        .on("slack:#", keep)
        .on("twilio:#", keep)
        .serve("127.0.0.1:0", ())
        .waive("shared-consumer"))
}

fn from_shopify(body: &str) -> Request<String> {
    let request = Request::post("/shopify").header("x-shopify-hmac-sha256", "A971iWIMgT8Zj9A9eWfikrFj7wQ16/Qwcc4OlRl2PLc=");
    let request = request.header("x-shopify-webhook-id", "w1").header("x-shopify-topic", "orders/paid");
    request.header("x-shopify-shop-domain", "a.myshopify.com").body(body.to_owned()).unwrap()
}

fn from_slack(time: u64, body: &str) -> Request<String> {
    let mac = Hmac::<Sha256>::new_from_slice(b"secret").unwrap().chain_update(format!("v0:{time}:{body}"));
    let request = Request::post("/slack").header("x-slack-request-timestamp", time);
    let signature = format!("v0={}", hex::encode(mac.finalize().into_bytes()));
    request.header("x-slack-signature", signature).body(body.to_owned()).unwrap()
}

fn from_twilio(uri: &str, body: &str, signature: &str) -> Request<String> {
    Request::post(uri).header("x-twilio-signature", signature).body(body.to_owned()).unwrap()
}

#[tokio::test]
async fn the_recipes_refuse_a_request_that_is_signed_with_an_empty_secret() {
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let sign = |text: String| Hmac::<Sha256>::new_from_slice(b"").unwrap().chain_update(text).finalize().into_bytes();
    let request = Request::post("/").header("x-shopify-hmac-sha256", STANDARD.encode(sign("{}".to_owned())));
    let request = request.header("x-slack-signature", hex::encode(sign(format!("v0:{now}:{{}}"))));
    let request = request.header("x-slack-request-timestamp", now).body(Bytes::from("{}")).unwrap();
    let answers = [
        shopify(request.clone(), String::new()).await,
        slack(request.clone(), String::new()).await,
        twilio(request, String::new()).await,
    ];
    assert!(answers.iter().all(|answer| matches!(answer, Err(Rejection::Unavailable(_)))));
}

#[test]
fn the_recipes_accept_their_senders_once_and_refuse_forgeries() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(post_as_each_sender)
}

#[tokio::main]
async fn post_as_each_sender() -> anyhow::Result<()> {
    const CHALLENGE: &str = r#"{"type":"url_verification","challenge":"c1"}"#;
    const MENTION: &str = r#"{"type":"event_callback","event":{"type":"app_mention"},"event_id":"Ev1"}"#;
    const FORM: &str = "MessageSid=SM1&Body=a+%C3%A9%26b&From=%2B15550100&MessageStatus=sent";
    const WITH_HASH: &str = "/twilio?bodySHA256=015abd7f5cc57a2dd94b7590f04ad8084273905ee33ec5cebeae62276a97f862";
    let pool = sqlx::SqlitePool::connect("sqlite::memory:").await?;
    sqlx::raw_sql("CREATE TABLE kept (message text)").execute(&pool).await?;
    let of_service = pool.clone();
    let mut app = Harness::new(move || senders(&of_service, "secret".to_owned()).unwrap()).await;

    let old = from_slack(1_700_000_000, CHALLENGE);
    assert_eq!(old.headers()["x-slack-signature"], "v0=2fe322c3fffbc8a05ebc839b20954b1267b8aa2fcbdcb17b8ea7c07bfc4ee5a6");
    let now = UNIX_EPOCH.elapsed()?.as_secs();
    let mut as_redaction = from_shopify(r#"{"id":1}"#);
    as_redaction.headers_mut().insert("x-shopify-topic", "shop/redact".parse()?);
    let cases = [
        (as_redaction, "401 the headers do not fit the body"),
        (from_shopify(r#"{"id":1}"#), "200 "),
        (from_shopify(r#"{"id":2}"#), "401 the signature is wrong"),
        (from_slack(now, CHALLENGE), "200 c1"),
        (from_slack(now, MENTION), "200 "),
        (from_slack(now, MENTION).map(|body| body.replace("Ev1", "Ev2")), "401 the signature is wrong"),
        (old, "401 the request is too old"),
        (from_slack(now, "command=%2Fweather&text=Paris"), "200 "),
        (from_slack(now, "payload=%7B%22type%22%3A%22block_actions%22%7D"), "200 "),
        (from_slack(now, r#"{"type":"app_rate_limited","minute_rate_limited":1}"#), "200 "),
        (from_twilio("/twilio?tenant=1", FORM, "aXm9MrggNKYQJ36vwrnC6HZmyqM="), "200 <Response/>"),
        (from_twilio("/twilio?tenant=2", FORM, "aXm9MrggNKYQJ36vwrnC6HZmyqM="), "401 the signature is wrong"),
        (from_twilio("/twilio", FORM, "d6UIc5ukNhrZSzypzE6vgwQ0YIk="), "200 <Response/>"),
        (from_twilio("/twilio", "MessageSid=SM1&To=b&To=a&MessageStatus=sent", "q6KlO8vhKSMa+qf4hVOLGTHx3Qc="), "200 <Response/>"),
        (from_twilio(WITH_HASH, r#"{"a":1}"#, "yEqo7SXyfF1UHvYiSV3wVeYt2Uo="), "200 "),
        (from_twilio(WITH_HASH, r#"{"a":2}"#, "yEqo7SXyfF1UHvYiSV3wVeYt2Uo="), "401 the signature is wrong"),
    ];
    for (request, expected) in cases.iter().chain(&cases) {
        let response = app.request(request.clone()).await;
        assert_eq!(format!("{} {}", response.status().as_u16(), str::from_utf8(response.body())?), *expected);
    }
    app.settle().await;
    let kept: Vec<String> = sqlx::query_scalar("SELECT message FROM kept ORDER BY 1").fetch_all(&pool).await?;
    assert_eq!(kept.len(), 7, "{kept:?}");
    for part in [
        r#"shopify/a.myshopify.com:w1 {"id":1}"#,
        "slack:Ev1 ",
        r#""command":"/weather""#,
        "block_actions",
        "app_rate_limited",
        "twilio:SM1.sent ",
        r#" {"a":1}"#,
    ] {
        assert!(kept.iter().any(|message| message.contains(part)), "{part}: {kept:?}");
    }
    Ok(())
}
