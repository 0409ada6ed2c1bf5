//! Warnings about programs that run, but may lose messages or apply them twice.

use idem_consume::Order;
use idem_consume::service::Envelope;
use serde_json::json;
use sqlx::{MySql, Sqlite};

use super::envelopes::{ALL, send_with, wrap};
use super::*;

#[track_caller]
pub(super) fn assert_has(text: &str, wanted: &str) {
    assert!(text.contains(wanted), "`{wanted}` is not in: {text}");
}

/// Starts the service, and returns whether its health warns of the broker in memory.
async fn warns_of_memory<DB: idem::Backend>(service: Service<DB>, tenant: &str) -> bool {
    let service = service.tenant(&Tenant::new(tenant).unwrap()).waive("durability");
    let monitor = service.monitor();
    let started = until("the start", async || monitor.health().parts.len() > 1);
    service.run_until(started).await.unwrap();
    monitor.health().findings.concat().contains("warning [in-memory]")
}

#[tokio::test]
async fn p18_an_in_memory_broker_causes_a_warning_except_under_run_until_settled() {
    let test = Test::new().await;
    let service = Service::new(&test.pool, "tests").consume(test.consumer().on("#", echo));
    assert!(warns_of_memory(service, test.fixture.name()).await);
    assert!(!test.settle(test.consumer().on("#", echo)).await.contains("[in-memory]"));
}

#[test]
fn p18_a_warning_goes_to_stderr_without_a_tracing_subscriber() {
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let output = command
        .arg("p18_an_in_memory_broker_causes_a_warning")
        .output()
        .unwrap();
    assert_has(&String::from_utf8_lossy(&output.stderr), "idem: warning [in-memory]");
}

#[tokio::test]
async fn p18_an_in_memory_publisher_causes_a_warning_if_the_database_is_persistent() {
    let server = Fixture::<MySql>::new().await;
    let wrapped = Arc::new((InMemory::new(), InMemory::new()));
    let service = Service::new(&server.pool(2).await, "tests").publish_to(wrapped);
    assert!(warns_of_memory(service, server.name()).await);

    let file = Fixture::<Sqlite>::new().await;
    let service = Service::new(&file.pool(1).await, "tests").publish_to(InMemory::new());
    assert!(warns_of_memory(service, "a-file").await);

    let options = sqlx::sqlite::SqlitePoolOptions::new().max_connections(1);
    let service = Service::new(&options.connect("sqlite::memory:").await.unwrap(), "tests");
    assert!(!warns_of_memory(service.publish_to(InMemory::new()), "no-file").await);
}

#[tokio::test]
async fn p18_the_service_warns_if_a_cloud_events_id_is_used_without_its_source() {
    const WARNING: &str = "only unique within its `source`";
    let test = Test::new().await;
    let routes = |id| test.consumer_by(id).on("#", bill);
    assert_has(
        &test
            .settle(routes(Id::Field("/id")).envelope(Envelope::CloudEvents))
            .await,
        WARNING,
    );
    assert_has(&test.settle(routes(Id::Header("ce_id"))).await, WARNING);

    // Without `Envelope::CloudEvents`, only a message shows what `/id` is.
    test.send("queue", "", r#"{"id": 1}"#);
    assert!(!test.settle(routes(Id::Field("/id"))).await.contains("[id]"));
    let event = wrap(Envelope::CloudEvents, "2", &json!({}));
    test.send("queue", "", &event);
    assert_has(&test.settle(routes(Id::Field("/id"))).await, WARNING);
    test.send("queue", "", &wrap(Envelope::Sns, "3", &event.parse().unwrap()));
    assert_has(
        &test.settle(routes(Id::Field("/id")).envelope(Envelope::Sns)).await,
        WARNING,
    );
}

#[tokio::test]
async fn p18_the_service_warns_if_duplicates_of_one_message_would_get_different_ids() {
    let test = Test::new().await;
    let routes = |id| test.consumer_by(id).on("#", bill).envelope(Envelope::Sns);
    assert_has(&test.settle(routes(Id::Position)).await, "differs between copies");
    test.send("queue", "", &wrap(Envelope::Sns, "1", &json!({"MessageId": "a"})));
    assert_has(&test.settle(routes(Id::Field("/MessageId"))).await, "another inside");
}

#[tokio::test]
async fn p18_the_service_warns_if_different_messages_get_the_same_id() {
    let test = Test::new().await;
    let consumer = test.consumer_by(Id::Field("/order")).order(Order::Field("/order"));
    assert_has(&test.settle(consumer.on("#", bill)).await, "both the id and the order");
}

#[tokio::test]
async fn p18_each_further_message_without_an_id_gets_a_dead_letter_of_its_own() {
    let test = Test::new().await;
    for payload in ["1", "2", "3"] {
        test.send("queue", "undefined", payload);
        test.settle(test.consumer().on("#", bill)).await;
    }
    let letters = idem::DeadLetters::new(&test.pool);
    let letters = letters.list(&idem::failures::Filter::all(), 10).await.unwrap();
    assert_eq!(letters.len(), 2);
    for letter in letters {
        assert_has(&letter.error, "stands for a missing id");
        assert_eq!(letter.key, None);
    }
}

#[tokio::test]
async fn p18_a_second_envelope_without_an_id_gets_a_dead_letter() {
    for envelope in ALL {
        let test = Test::new().await;
        for number in 0..2 {
            test.send("queue", "", &wrap(envelope, "undefined", &json!({ "number": number })));
            test.settle(test.consumer_by(Id::Envelope).on("#", bill).envelope(envelope))
                .await;
        }
        let letters = test.letters().await;
        assert_eq!(letters.len(), 1, "{envelope:?}");
        assert_has(&letters[0], "stands for a missing id");
    }
}

#[tokio::test]
async fn p18_the_service_warns_if_messages_arrive_in_an_envelope_that_it_does_not_open() {
    let test = Test::new().await;
    for envelope in ALL {
        let send = || test.send("queue", "a", &wrap(envelope, "1", &json!({})));
        send();
        let findings = test.settle(test.consumer().on("#", bill)).await;
        assert_has(&findings, &format!("`envelope(Envelope::{envelope:?})`"));
        send();
        let findings = test.settle(test.consumer().on("#", bill).envelope(envelope)).await;
        assert!(!findings.contains("[envelope]"), "{findings}");
    }
}

#[tokio::test]
async fn p18_the_service_warns_if_messages_lack_the_configured_ordering_key() {
    let test = Test::new().await;
    for (order, warnings) in [
        (Order::Field("/order"), 0),
        (Order::Field("/ordre"), 1),
        (Order::Header("ordre"), 1),
    ] {
        for id in ["a", "b"] {
            send_with(&test, id, "order=1", r#"{"order": 1}"#);
        }
        let findings = test.settle(test.consumer().order(order).on("#", bill)).await;
        assert_eq!(findings.matches("warning [order]").count(), warnings, "{findings}");
        assert_eq!(findings.matches("`Order::with`").count(), warnings, "{findings}");
    }
}

#[tokio::test]
async fn p18_a_warning_names_the_handler_that_ended_its_own_transaction() {
    #[idempotent(key = "sql", consumer = "prices", attempts = 3, retain = "forever")]
    async fn reload(tx: &mut sqlx::MySqlConnection, MessageId(sql): MessageId) -> anyhow::Result<()> {
        sqlx::raw_sql(sqlx::AssertSqlSafe(sql.clone())).execute(tx).await?;
        Ok(())
    }
    let fixture = Fixture::<MySql>::new().await;
    let pool = fixture.pool(4).await;
    sqlx::raw_sql("CREATE TABLE prices (cents int NOT NULL)")
        .execute(&pool)
        .await
        .unwrap();
    for (sql, warns) in [
        ("TRUNCATE prices", true),
        ("COMMIT", true),
        ("INSERT INTO prices VALUES (NULL)", false),
    ] {
        let broker = InMemory::new();
        broker.publish(sql, "");
        let service = Service::new(&pool, "tests").tenant(&Tenant::new(fixture.name()).unwrap());
        let service = service.consume(Consumer::new("all", broker.clone(), Id::Producer).on("#", reload));
        let monitor = service.monitor();
        service.run_until_settled(&broker).await.unwrap();
        let findings = monitor.health().findings.concat();
        assert_eq!(
            findings.contains("[transaction]: the transaction of `reload`"),
            warns,
            "{sql}"
        );
        for part in ["stored procedure", "later writes may be missing"] {
            assert_eq!(findings.contains(part), warns, "{findings}");
        }
    }
}

#[test]
fn p18_the_service_warns_if_a_builder_call_overrides_an_earlier_setting() {
    type Change = fn(Service<Sqlite>) -> Service<Sqlite>;
    let publish: Change = |service| service.publish_to(InMemory::new());
    let elsewhere: Change = Service::relay_elsewhere;
    let serve: Change = |service| service.serve("127.0.0.1:0", axum::Router::new());
    let admin: Change = |service| service.admin("127.0.0.1:0");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let pool = sqlx::SqlitePool::connect_lazy("sqlite::memory:").unwrap();
    let findings = |first: Change, second: Change| {
        let service = second(first(Service::new(&pool, "tests")));
        service.monitor().health().findings.concat()
    };
    assert_has(&findings(publish, publish), "has replaced the service's publisher");
    assert_has(&findings(publish, elsewhere), "has replaced the service's publisher");
    assert_has(&findings(serve, serve), "`first.merge(second)`");
    assert_has(&findings(admin, admin), "a later `admin`");
    assert_eq!(findings(publish, serve), "");
    assert_eq!(findings(serve, admin), "");
    assert_eq!(findings(elsewhere, publish), "");
}
