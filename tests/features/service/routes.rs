//! Which handlers a message reaches, and what they are given.

use idem::effects::{EffectKey, Failed, Provider};
use idem_consume::service::{Content, Envelope, FromMessage, Headers, Json, Key, RouteBy};

use super::*;

#[tokio::test]
async fn every_matching_handler_is_called_once() {
    let test = Test::new().await;
    for (topic, id) in [
        ("orders.paid", "a"),
        ("orders.paid", "a"),
        ("orders.eu.placed", "b"),
        ("mail.sent", "c"),
    ] {
        test.send(topic, id, "");
    }
    let routes = test.consumer().on("orders.paid", bill).on("orders.*", ship);
    test.settle(routes.on("orders.>", audit).on("#.paid", audit).ignore("mail.#"))
        .await;
    assert_eq!(test.sorted_effects().await, ["audit a", "audit b", "bill a", "ship a"]);
    assert_eq!((test.script.count("audit a"), test.letters().await), (1, vec![]));
}

#[tokio::test]
async fn a_message_of_an_unknown_type_becomes_a_dead_letter_that_a_later_deploy_can_replay() {
    let test = Test::new().await;
    test.send("orders.returned\n", "a", "");
    test.settle(test.consumer().on("orders.paid", bill)).await;
    let letter = "orders: no route of `orders` matches the type `orders.returned\\n`; add one and replay this letter, or `ignore` the type";
    assert_eq!(test.letters().await, [letter]);

    test.replay_all().await;
    test.settle(test.consumer().on("orders.*", bill).on("orders.*", ship))
        .await;
    assert_eq!(test.effects().await, ["bill a", "ship a"]);
    assert_eq!(test.letters().await, [""; 0]);
}

#[tokio::test]
async fn p17_of_many_types_without_a_route_each_has_a_group_but_only_ten_of_a_source_call_the_hook() {
    let test = Test::new().await;
    let pages = Arc::new(Mutex::new(Vec::new()));
    let sent = Arc::clone(&pages);
    let policy = Policy::new().on_new_group(move |first| sent.lock().unwrap().push(first.consumer.to_owned()));

    let returns = InMemory::new();
    for shop in 'a'..='z' {
        let topic = format!("shops.{shop}.refunded");
        test.send(&topic, &shop.to_string(), "");
        returns.publish_to(&topic, &shop.to_string(), &[], "");
    }
    test.settle(test.consumer().policy(&policy).on("orders.paid", bill))
        .await;
    let other_source = Consumer::new("returns", returns.clone(), Id::Producer).policy(&policy);
    let service = test.service(other_source.on("returns.paid", ship));
    service.run_until_settled(&returns).await.unwrap();

    // A handler's own error still calls the hook.
    test.send("orders.paid", "paid", "");
    test.script.fail("bill paid", Fault::Permanent);
    test.settle(test.consumer().policy(&policy).on("orders.paid", bill))
        .await;

    let groups = DeadLetters::new(&test.pool).groups(&Filter::all()).await.unwrap();
    assert_eq!(groups.len(), 2 * 26 + 1);
    let expected = [&["orders"; 10][..], &["returns"; 10], &["billing"]].concat();
    assert_eq!(*pages.lock().unwrap(), expected);
}

#[tokio::test]
async fn the_message_type_is_read_from_the_header_or_field_that_route_by_selects() {
    let with = RouteBy::with(|message| {
        Ok(message.json::<serde_json::Value>()?["kind"]
            .as_str()
            .unwrap()
            .to_owned())
    });
    for (by, header, fault) in [
        (RouteBy::AnyName, "event-name", "matches the type `topic`"),
        (RouteBy::AnyName, "ce-type", "matches the type `topic`"),
        (RouteBy::AnyName, "ce_type", "matches the type `topic`"),
        (RouteBy::AnyName, "cloudEvents_type", "matches the type `topic`"),
        (
            RouteBy::Header("Kind"),
            "kind",
            "`RouteBy::Header(\"Kind\")` is missing",
        ),
        (
            RouteBy::Field("/kind"),
            "other",
            "`RouteBy::Field(\"/kind\")` is missing",
        ),
        (with, "other", "has panicked"),
    ] {
        let test = Test::new().await;
        test.broker
            .publish_to("topic", "a", &[(header, b"Paid")], r#"{"kind": "Paid"}"#);
        test.send("topic", "b", "{}");
        test.settle(test.consumer().on("Paid", bill).by(by)).await;
        let letters = test.letters().await;
        assert_eq!(test.effects().await, ["bill a"], "{header}");
        assert!(letters.len() == 1 && letters[0].contains(fault), "{letters:?}");
    }
}

/// A message that is not in the envelope becomes a dead letter, with its payload unchanged.
#[tokio::test]
async fn an_envelope_is_unwrapped_for_the_handler() {
    const INSIDE: &str = r#"{"cents":12345678901234567890.10}"#;
    let quoted = serde_json::to_string(INSIDE).unwrap();
    let sns = format!(r#"{{"TopicArn":"arn:aws:sns:eu-west-1:1:Paid","Message":{quoted}}}"#);
    let attribute = r#""MessageAttributes":{"event-name":{"Type":"String","Value":"Paid"}}"#;
    let cloud_event = |rest: &str| format!(r#"{{"specversion":"1.0","type":"Paid",{rest}}}"#);
    for (envelope, pattern, payload) in [
        (Envelope::Sns, "Paid", sns),
        (
            Envelope::Sns,
            "Paid",
            format!(r#"{{"TopicArn":"x","Message":{quoted},{attribute}}}"#),
        ),
        (
            Envelope::CloudEvents,
            "Paid",
            cloud_event(&format!(r#""data":{INSIDE}"#)),
        ),
        (
            Envelope::CloudEvents,
            "Paid",
            cloud_event(&format!(r#""datacontenttype":"text/plain","data":{quoted}"#)),
        ),
        (
            Envelope::CloudEvents,
            "Paid",
            cloud_event(r#""data_base64":"eyJjZW50cyI6MTIzNDU2Nzg5MDEyMzQ1Njc4OTAuMTB9""#),
        ),
        (
            Envelope::MassTransit,
            "Shop:Paid",
            format!(r#"{{"messageType":["urn:message:Shop:Paid"],"message":{INSIDE}}}"#),
        ),
    ] {
        let test = Test::new().await;
        test.send("queue", "a", &payload);
        test.send("queue", "b", INSIDE);
        test.settle(test.consumer().on(pattern, echo).envelope(envelope)).await;
        assert_eq!(test.effects().await, [format!("a {INSIDE}")], "{payload}");
        let [letter] = &letters(&test.pool).await[..] else {
            panic!("{payload}")
        };
        assert!(
            letter
                .letter
                .error
                .contains(&format!("is not in `Envelope::{envelope:?}`"))
        );
        assert_eq!(letter.received.payload(), INSIDE.as_bytes());
    }
}

struct Words(usize);

impl<S> FromMessage<S> for Words {
    fn from_message(message: &Content, _: &S) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        Ok(Self(str::from_utf8(message.payload())?.split(' ').count()))
    }
}

impl Script {
    async fn charge(&self, _: &EffectKey, cents: i64) -> Result<i64, Failed> {
        self.calls.lock().unwrap().push("charge".to_owned());
        std::future::ready(Ok(cents)).await
    }
}

const PROVIDER: Provider = Provider::keyed(Duration::from_hours(30 * 24));

#[idempotent(key = "id", consumer = "everything", attempts = 3, redelivery = "1d", retain = "30d")]
async fn takes_all(
    tx: &mut sqlx::Transaction<'_, Postgres>,
    MessageId(id): MessageId,
    Json([cents, _]): Json<[i64; 2]>,
    headers: Headers,
    Key(subject): Key,
    Words(words): Words,
    State(script): State<Script>,
    #[effect(via = "PROVIDER", request = "cents", call = "script.charge(key, *request)")] charged: i64,
) -> anyhow::Result<()> {
    let header = headers.get("Color").unwrap().escape_ascii();
    let key = subject.unwrap();
    write(tx, &format!("{header} {} {words} {charged}", key.escape_ascii())).await
}

#[tokio::test]
async fn extracted_values_reach_both_the_handler_and_its_external_call() {
    let test = Test::new().await;
    test.broker.publish_to("paid", "a", &[("color", b"red")], "[7, 8]");
    test.broker.publish_to("paid", "b", &[("color", b"blue")], "[7, \"x\"]");
    test.settle(test.consumer().on("paid", takes_all).on("paid", bill))
        .await;
    assert_eq!(test.sorted_effects().await, ["bill a", "bill b", "red paid 2 7"]);
    let letter = letters(&test.pool).await.remove(0).letter;
    assert!(
        letter.consumer == "everything" && letter.error.contains("[1]"),
        "{letter:?}"
    );

    let corrected = DeadLetters::new(&test.pool).replay_corrected(letter.id, b"[9,9]").await;
    assert!(corrected.unwrap());
    test.settle(test.consumer().on("paid", takes_all).on("paid", bill))
        .await;
    assert_eq!(test.effects().await.last().unwrap(), "blue paid 1 9");
    assert_eq!((test.script.count("charge"), test.script.count("bill b")), (2, 1));
}

#[idempotent(key = "id", consumer = "billing", redelivery = "1d", retain = "30d")]
async fn same_key(tx: &mut PgConnection, MessageId(id): MessageId) -> anyhow::Result<()> {
    write(tx, &id).await
}

#[idempotent(
    key = "(\"tax\", id)",
    consumer = "billing",
    attempts = 3,
    redelivery = "1d",
    retain = "30d"
)]
async fn tax(tx: &mut PgConnection, MessageId(id): MessageId, State(script): State<Script>) -> anyhow::Result<()> {
    script.perform(tx, format!("tax {id}")).await
}

#[tokio::test]
async fn startup_is_refused_for_invalid_or_conflicting_routes() {
    let test = Test::new().await;
    let paid = || test.consumer().on("orders.paid", bill);
    let closure = |_, MessageId(_): MessageId| async { anyhow::Ok(()) };
    for (routes, wanted) in [
        (
            paid().on("orders.paid", same_key),
            "`bill` and `same_key` get the same messages",
        ),
        (
            paid().on("orders.*", same_key).allow_shared_consumers(),
            "give each handler its own `consumer`",
        ),
        (paid().on("#", tax), "or call `allow_shared_consumers()`"),
        (paid().on("orders*", ship), "has a `*` within a word"),
        (paid().by(RouteBy::Field("type")), "write `Field(\"/type\")`"),
        (paid().on("orders.paid", closure), "pass the handler itself"),
    ] {
        let refusal = refusal(test.service(routes)).await;
        assert!(refusal.contains(wanted), "{refusal}");
    }
    let twice = refusal(test.service(paid()).consume(paid())).await;
    assert!(twice.contains("two sources are named `orders`"), "{twice}");
}

#[tokio::test]
async fn a_service_whose_only_route_is_refused_says_why() {
    let test = Test::new().await;
    let closure = |_, MessageId(_): MessageId| async { anyhow::Ok(()) };
    let refusal = refusal(test.service(test.consumer().on("#", bill)).on("mail.sent", closure)).await;
    assert!(refusal.contains("pass the handler itself"), "{refusal}");
}

#[tokio::test]
async fn a_refused_route_is_reported_before_a_limit_or_a_webhook_that_lacks_a_route() {
    let test = Test::new().await;
    let closure = |_, MessageId(_): MessageId| async { anyhow::Ok(()) };
    let service = || {
        let service = test.service(test.consumer().on("#", bill));
        service.on("mail.sent", audit).on("stripe:invoice.paid", closure)
    };
    let stripe = idem_consume::inbox::Webhook::stripe("whsec_test").unwrap();
    for service in [service().limit_of(ship, 1), service().webhook("/stripe", stripe)] {
        let refusal = refusal(service).await;
        assert!(refusal.contains("pass the handler itself"), "{refusal}");
    }
}

mod r#type {
    use super::*;

    #[idempotent(key = "id", consumer = "types", attempts = 3, redelivery = "1d", retain = "30d")]
    pub(super) async fn r#match(tx: &mut PgConnection, MessageId(id): MessageId) -> anyhow::Result<()> {
        write(tx, &id).await
    }
}

#[tokio::test]
async fn a_handler_whose_module_and_name_are_raw_identifiers_gets_its_messages() {
    let test = Test::new().await;
    test.send("type.added", "a", "");
    test.settle(test.consumer().on("type.added", r#type::r#match)).await;
    assert_eq!(test.effects().await, ["a"]);
}

#[tokio::test]
async fn a_message_that_matches_two_handlers_with_the_same_consumer_is_dead_lettered() {
    let test = Test::new().await;
    test.broker
        .publish_to("orders.paid", "a", &[("event-name", b"Paid")], "");
    test.settle(test.consumer().on("orders.paid", bill).on("Paid", same_key))
        .await;
    assert!(test.letters().await[0].contains("give each handler its own `consumer`"));
    assert_eq!(test.effects().await, [""; 0]);
}

#[tokio::test]
async fn two_handlers_with_the_same_consumer_get_separate_dead_letters() {
    let test = Test::new().await;
    let routes = || test.consumer().on("#", bill).on("#", tax).allow_shared_consumers();
    test.script.fail("bill a", Fault::Permanent);
    test.script.fail("tax a", Fault::Permanent);
    test.send("paid", "a", "");
    test.settle(routes()).await;
    test.script.mend("tax a");
    test.replay_all().await;
    test.settle(routes()).await;
    assert_eq!(test.effects().await, ["tax a"]);
    assert_eq!(test.letters().await, ["billing: never"]);
}

#[tokio::test]
async fn a_service_processes_messages_and_replays_dead_letters_on_mysql() {
    #[idempotent(key = "id", consumer = "tally", retain = "forever")]
    async fn tally(tx: &mut sqlx::MySqlConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
        sqlx::query("DO 0").execute(tx).await.map(drop)
    }
    let fixture = Fixture::<sqlx::MySql>::new().await;
    let broker = InMemory::new();
    let pool = fixture.pool(4).await;
    let tenant = Tenant::new(fixture.name()).unwrap();
    let table = DeadLetters::new(&pool);
    broker.publish_to("paid", "a", &[], "");
    for (pattern, letters) in [("placed", 1), ("paid", 0)] {
        let routes = Consumer::new("all", broker.clone(), Id::Producer).on(pattern, tally);
        let service = Service::new(&pool, "tests").tenant(&tenant).consume(routes);
        service.run_until_settled(&broker).await.unwrap();
        assert_eq!(table.replay(&Filter::all()).await.unwrap(), letters);
    }
    let claims = idem::operator::Operator::new(&pool);
    assert_eq!(
        claims
            .find(idem::operator::Table::Plain, "tally", "a")
            .await
            .unwrap()
            .len(),
        1
    );
}

#[tokio::test]
async fn a_service_runs_on_sqlite_in_memory() {
    #[idempotent(key = "id", consumer = "counter", retain = "forever")]
    async fn count(tx: &mut sqlx::SqliteConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
        sqlx::query("UPDATE counter SET n = n + 1").execute(tx).await.map(drop)
    }
    let options = sqlx::sqlite::SqlitePoolOptions::new().max_connections(1);
    let pool = options.connect("sqlite::memory:").await.unwrap();
    let broker = InMemory::new();
    sqlx::raw_sql("CREATE TABLE counter AS SELECT 0 AS n")
        .execute(&pool)
        .await
        .unwrap();
    for id in ["a", "b", "a"] {
        broker.publish(id, "");
    }
    // The routes may come before the state if they need none.
    let service =
        Service::new(&pool, "tests").consume(Consumer::new("all", broker.clone(), Id::Producer).on("#", count));
    let service = service.state(7).tenant(&Tenant::new("in-memory").unwrap());
    service.run_until_settled(&broker).await.unwrap();
    let counted: i64 = sqlx::query_scalar("SELECT n FROM counter")
        .fetch_one(&pool)
        .await
        .unwrap();
    assert_eq!(counted, 2);
}
