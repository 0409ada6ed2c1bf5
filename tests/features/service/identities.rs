//! The ids that envelopes supply, and the switch to them.

use idem::effects::{EffectKey, Failed, Provider};
use idem_consume::service::Envelope;
use serde_json::json;

use super::envelopes::{ALL, send_with, wrap, wrap_at};
use super::hazards::assert_has;
use super::*;

const PAST: &str = "2020-01-01T00:00:00Z";
const JUST_BEFORE: &str = "2100-01-01T00:59:59.999+01:00";
const SWITCH: &str = "2100-01-01T00:00:00Z";

fn event(source: &str, id: &str, time: &str) -> String {
    json!({"specversion": "1.0", "type": "Paid", "source": source, "id": id, "time": time}).to_string()
}

#[tokio::test]
async fn p18_a_cloud_event_is_identified_by_source_and_id_in_every_mode() {
    let test = Test::new().await;
    for (source, id) in [("/a", "1"), ("/b", "1"), ("/a", "b c"), ("/a b", "c"), ("", "1")] {
        test.send("queue", "", &event(source, id, PAST));
        for prefix in ["ce-", "CE-", "ce_", "cloudEvents_", "cloudEvents:", ""] {
            let headers = format!("{prefix}specversion=1.0,{prefix}type=Paid,{prefix}source={source},{prefix}id={id}");
            send_with(&test, "", &headers, r#"{"id": "of the data"}"#);
        }
    }
    let findings = test
        .settle(
            test.consumer_by(Id::Envelope)
                .on("Paid", bill)
                .envelope(Envelope::CloudEvents),
        )
        .await;
    assert_eq!(
        test.sorted_effects().await,
        ["bill /a 1", "bill /a b c", r"bill /a\ b c", "bill /b 1"]
    );
    let letter = "orders: the message has no id: `Id::Envelope` finds none: `source` is missing, empty or not UTF-8";
    assert_eq!(test.letters().await, [letter; 7]);
    assert!(!findings.contains("[id]"), "{findings}");
}

#[tokio::test]
async fn p18_messages_dated_before_an_id_switchover_use_the_old_id_and_later_ones_the_new() {
    for (envelope, prefix) in ALL.into_iter().zip(["", "/shop ", ""]) {
        let test = Test::new().await;
        for (id, time) in [("1", JUST_BEFORE), ("2", SWITCH), ("3", "soon")] {
            test.send(
                "queue",
                "",
                &wrap_at(envelope, id, time, &json!({"id": format!("inner {id}")})),
            );
        }
        let routes = test
            .consumer_by(Id::inside(Id::Field("/id")))
            .on("Paid", bill)
            .envelope(envelope);
        assert_has(
            &test.settle(routes.switch_id(Id::Envelope, SWITCH)).await,
            "has no valid time",
        );
        assert_eq!(
            test.sorted_effects().await,
            [&format!("bill {prefix}2"), "bill inner 1", "bill inner 3"]
        );
    }
}

impl Script {
    async fn pay(&self, _: &EffectKey) -> Result<(), Failed> {
        self.calls.lock().unwrap().push("provider".to_owned());
        std::future::ready(Ok(())).await
    }
}

const PROVIDER: Provider = Provider::keyed(Duration::from_hours(30 * 24));

#[idempotent(key = "id", consumer = "payments", attempts = 3, redelivery = "1d", retain = "30d")]
async fn pay(
    tx: &mut PgConnection,
    MessageId(id): MessageId,
    State(script): State<Script>,
    #[effect(via = "PROVIDER", call = "script.pay(key)")] _paid: (),
) -> anyhow::Result<()> {
    script.perform(tx, id.clone()).await
}

/// Runs three replicas at once, of which `new` have the switch. Each gets every message.
async fn run_replicas(test: &Test, new: usize, messages: &[String]) {
    let replica = async |number| {
        let broker = InMemory::new();
        for message in messages {
            broker.publish("", message.as_str());
        }
        let consumer = Consumer::new("orders", broker.clone(), Id::Field("/id"));
        let mut routes = consumer.on("Paid", pay).envelope(Envelope::CloudEvents);
        if number < new {
            routes = routes.switch_id(Id::Envelope, SWITCH);
        }
        test.service(routes).run_until_settled(&broker).await.unwrap();
    };
    futures_util::future::join_all((0..3).map(replica)).await;
}

#[tokio::test]
async fn p18_switching_the_id_source_in_a_rolling_deploy_repeats_no_message_or_external_call() {
    let test = Test::new().await;
    // This message is charged under its old id, and stays a dead letter throughout the deploy.
    test.script.fail("0", Fault::Permanent);
    let mut messages = Vec::new();
    for new in 0..3 {
        messages.push(event("/a", &new.to_string(), JUST_BEFORE));
        run_replicas(&test, new, &messages).await;
    }
    messages.extend([("/b", "1"), ("/a", "3"), ("/b", "3")].map(|(source, id)| event(source, id, SWITCH)));
    test.script.mend("0");
    test.replay_all().await;
    run_replicas(&test, 3, &messages).await;
    assert_eq!(test.sorted_effects().await, ["/a 3", "/b 1", "/b 3", "0", "1", "2"]);
    assert_eq!(test.script.count("provider"), 6);
    assert_eq!(test.letters().await, [""; 0]);
}

#[tokio::test]
async fn p18_a_dead_letter_corrected_into_a_copy_of_a_processed_message_is_not_applied_again() {
    let test = Test::new().await;
    let routes = || {
        let routes = test.consumer_by(Id::Field("/id")).on("Paid", bill);
        routes.envelope(Envelope::CloudEvents).switch_id(Id::Envelope, SWITCH)
    };
    test.send("queue", "", r#"{"id": "1"}"#);
    // AMQP's own form of the switch's time.
    send_with(
        &test,
        "",
        "cloudEvents_type=Paid,cloudEvents_source=/a,cloudEvents_id=1,cloudEvents_time=4102444800",
        "",
    );
    test.settle(routes()).await;
    assert_eq!(test.effects().await, ["bill /a 1"]);
    let letter = letters(&test.pool).await.remove(0).letter;
    let corrected = event("/a", "1", SWITCH);
    assert!(
        DeadLetters::new(&test.pool)
            .replay_corrected(letter.id, corrected.as_bytes())
            .await
            .unwrap()
    );
    test.settle(routes()).await;
    assert_eq!(test.effects().await, ["bill /a 1"]);
    let letters = test.letters().await;
    assert!(letters[0].contains("corrected payload is a duplicate"), "{letters:?}");
}

/// Deploys one program after the other, each of which gets the same message.
async fn refuses_unsafe_changes<DB: idem::Backend>(
    pool: &sqlx::Pool<DB>,
    tenant: &str,
    on: fn(Consumer) -> Router<DB>,
) {
    let old = || Id::Field("/id");
    for (id, switch, waived, starts) in [
        (old(), None, "", true),
        (Id::Envelope, None, "", false),
        (Id::inside(old()), None, "", false),
        (old(), Some(PAST), "", false),
        (old(), Some(SWITCH), "", true),
        (old(), None, "", true),
        (old(), Some(PAST), "id-change", true),
        (old(), Some(PAST), "", true),
        (old(), Some(SWITCH), "", false),
        (old(), None, "", false),
        (Id::Envelope, None, "id-change", true),
        (Id::Envelope, None, "", true),
        (old(), None, "id-change", true),
        (old(), None, "", true),
    ] {
        let step = format!("{id:?} {switch:?}");
        let broker = InMemory::new();
        broker.publish("", wrap(Envelope::CloudEvents, "1", &json!({})));
        let mut routes = on(Consumer::new("a|b", broker.clone(), id)).envelope(Envelope::CloudEvents);
        if let Some(time) = switch {
            routes = routes.switch_id(Id::Envelope, time);
        }
        let service = Service::new(pool, "tests").tenant(&Tenant::new(tenant).unwrap());
        match service.consume(routes).waive(waived).run_until_settled(&broker).await {
            Ok(()) => assert!(starts, "{step}"),
            Err(error) => assert!(
                !starts && error.to_string().contains("error [id-change]"),
                "{step}: {error}"
            ),
        }
    }
}

macro_rules! on_each_database {
    ($($name:ident: $database:ident, $consumer:literal;)*) => {$(
        #[tokio::test]
        async fn $name() {
            #[idempotent(key = id, consumer = $consumer, retain = "forever")]
            async fn $name(tx: &mut Tx<'_, sqlx::$database>, MessageId(id): MessageId) -> sqlx::Result<()> {
                sqlx::query("SELECT 1").execute(&mut **tx).await.map(drop)
            }
            let fixture = Fixture::<sqlx::$database>::new().await;
            refuses_unsafe_changes(&fixture.pool(3).await, $consumer, |consumer| consumer.on("#", $name)).await;
        }
    )*};
}

on_each_database! {
    p18_changing_the_message_id_source_is_refused_on_postgres: Postgres, "ids-postgres";
    p18_changing_the_message_id_source_is_refused_on_mysql: MySql, "ids-mysql";
    p18_changing_the_message_id_source_is_refused_on_sqlite: Sqlite, "ids-sqlite";
}

#[tokio::test]
async fn startup_is_refused_for_invalid_message_id_settings() {
    let test = Test::new().await;
    let routes = |id| test.consumer_by(id).on("#", bill);
    let switched = |id, time| routes(Id::Producer).envelope(Envelope::Sns).switch_id(id, time);
    for (routes, wanted) in [
        (routes(Id::Envelope), "`Id::Envelope` needs an envelope"),
        (
            routes(Id::Producer).switch_id(Id::Event, SWITCH),
            "`switch_id` needs an envelope",
        ),
        (switched(Id::Envelope, "tomorrow"), "cannot read the time"),
        (switched(Id::inside(Id::Field("id")), SWITCH), "not a JSON pointer"),
        (
            switched(Id::Event, PAST).switch_id(Id::Envelope, SWITCH),
            "only one `switch_id`",
        ),
    ] {
        assert_has(&refusal(test.service(routes)).await, wanted);
    }
}
