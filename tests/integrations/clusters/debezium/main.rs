//! Debezium with `examples/debezium.json` sends what the relay sends, and a service takes it without a change.
//! `run.sh` installs the embedded engine, and runs this.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::outbox::{Outgoing, PublishError, Publisher};
use idem::{Event, Outbox, idempotent};
use idem_consume::service::MessageId;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};
use idem_tests::consuming::{effects, letters};
use idem_tests::own::{Postgres, Settings};
use serde::Deserialize;
use sqlx::{PgConnection, PgPool};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{ChildStdout, Command};

/// The headers that Debezium has to send as the relay does.
const CARRIED: [&str; 3] = ["message-id", "event-name", "event-key"];

#[derive(Debug, Clone, PartialEq, Deserialize)]
struct Record {
    topic: String,
    key: Option<Vec<u8>>,
    payload: Vec<u8>,
    headers: BTreeMap<String, Vec<u8>>,
}

/// Keeps what the relay sends, by id.
#[derive(Clone, Default)]
struct Relayed(Arc<Mutex<BTreeMap<Vec<u8>, Record>>>);

impl Publisher for Relayed {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        let headers = event.headers().map(|(name, value)| (name.into(), value.into()));
        let record = Record {
            topic: event.topic().to_owned(),
            key: event.key().map(Vec::from),
            payload: event.payload().to_vec(),
            headers: headers.collect(),
        };
        self.0.lock().unwrap().insert(event.id().into(), record);
        Ok(())
    }
}

#[idempotent(key = "id", consumer = "receiver", redelivery = "7d", retain = "30d")]
async fn receive(tx: &mut PgConnection, MessageId(id): MessageId) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO effects (id) VALUES ($1)")
        .bind(id)
        .execute(tx)
        .await?;
    Ok(())
}

fn events() -> [Event; 6] {
    [
        Event::new("OrderPaid", &1).topic("orders").key(42),
        Event::new("OrderShipped", &2).topic("orders").key(42),
        Event::new("OrderPaid", &"without a key").topic("orders.eu"),
        Event::new("OrderPaid", &3).key("é \"quoted\"").header("region", "eu"),
        Event::bytes("OrderScanned", "image/png", [0, 255, 128, 10]).key(7),
        Event::bytes("OrderScanned", "text/plain", []).key(7),
    ]
}

async fn publish(pool: &PgPool, events: impl IntoIterator<Item = Event>) {
    let mut transaction = pool.begin().await.unwrap();
    for event in events {
        idem::publish(&mut transaction, event).await.unwrap();
    }
    transaction.commit().await.unwrap();
}

/// The engine's log is on the same stream as its records.
async fn read(output: &mut Lines<BufReader<ChildStdout>>, count: usize, records: &mut Vec<Record>) {
    while records.len() < count {
        let line = tokio::time::timeout(Duration::from_mins(5), output.next_line()).await;
        let line = line.unwrap().unwrap().expect("the engine has ended; use `run.sh`");
        match line.strip_prefix("record ") {
            Some(json) => records.push(serde_json::from_str(json).expect(json)),
            None => println!("{line}"),
        }
    }
}

#[tokio::test]
async fn p14_debezium_publishes_the_same_outbox_messages_as_the_built_in_relay() {
    let server = Postgres::start(Settings::default().set("wal_level", "logical"));
    let pool = PgPool::connect(&server.url("postgres")).await.unwrap();
    let outbox = Outbox::new(&pool);
    let relayed = Relayed::default();
    outbox.migrate().await.unwrap();
    publish(&pool, events()).await;

    let tests = env!("CARGO_MANIFEST_DIR");
    let logs = tempfile::tempdir().unwrap();
    let mut command = Command::new(format!("{tests}/integrations/clusters/debezium/engine.py"));
    command.args([format!("{tests}/../examples/debezium.json"), server.port().to_string()]);
    command.current_dir(&logs).stdout(Stdio::piped()).kill_on_drop(true);
    let mut engine = command.spawn().unwrap();
    let mut output = BufReader::new(engine.stdout.take().unwrap()).lines();
    let mut records = Vec::new();
    // First from the table, and then from the WAL. The relay deletes the rows, which must not become records.
    read(&mut output, 6, &mut records).await;
    publish(&pool, events()).await;
    outbox.relay(relayed.clone()).flush().await.unwrap();
    publish(&pool, [Event::new("OrderPaid", &"last")]).await;
    outbox.relay(relayed.clone()).flush().await.unwrap();
    read(&mut output, 13, &mut records).await;

    let payloads: Vec<_> = records
        .iter()
        .filter(|record| record.topic == "orders")
        .map(|record| record.payload[0])
        .collect();
    assert_eq!(payloads, b"1212");
    let mut relayed = relayed.0.lock().unwrap().clone();
    for record in &records {
        let expected = relayed.remove(&record.headers["message-id"]).unwrap();
        assert_eq!(as_from_the_relay(record.clone()), expected);
    }
    assert!(relayed.is_empty(), "{relayed:?}");
    a_service_takes(&pool, &records).await;
}

/// Unpacks `event-headers`, and leaves out what only Debezium sends: its own headers, and an empty `event-key`.
fn as_from_the_relay(mut record: Record) -> Record {
    let packed: BTreeMap<String, String> = serde_json::from_slice(&record.headers["event-headers"]).unwrap();
    let is_carried = |name: &String, value: &mut Vec<u8>| CARRIED.contains(&name.as_str()) && !value.is_empty();
    record.headers.retain(is_carried);
    record
        .headers
        .extend(packed.into_iter().map(|(name, value)| (name, value.into())));
    record
}

async fn a_service_takes(pool: &PgPool, records: &[Record]) {
    let table = "CREATE TABLE effects (number bigserial, id text NOT NULL)";
    sqlx::raw_sql(table).execute(pool).await.unwrap();
    let broker = InMemory::new();
    for record in records.iter().chain(records) {
        let headers: Vec<_> = record.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
        broker.publish_to(&record.topic, "", &headers, &*record.payload);
    }
    let routes = Consumer::new("orders", broker.clone(), Id::Event).on("OrderPaid", receive);
    let routes = routes.on("OrderShipped", receive).on("OrderScanned", receive);
    let service = Service::new(pool, "tests").relay_elsewhere().waive("durability");
    service.consume(routes).run_until_settled(&broker).await.unwrap();
    assert_eq!((effects(pool).await.len(), letters(pool).await.len()), (13, 0));
}
