//! The connector for Debezium names the outbox's columns and the relay's headers. The suite `debezium` runs it.

use idem::outbox::{Outgoing, PublishError, Publisher};
use idem::{Event, Outbox};
use idem_tests::Fixture;
use sqlx::{AssertSqlSafe, Postgres};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

struct Headers(UnboundedSender<(String, String)>);

impl Publisher for Headers {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        for (name, value) in event.headers() {
            self.0.send((name.to_owned(), value.to_owned())).unwrap();
        }
        Ok(())
    }
}

#[tokio::test]
async fn p14_the_debezium_connector_produces_the_same_headers_as_the_relay() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(4).await;
    let outbox = Outbox::new(&pool);
    outbox.migrate().await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    let event = Event::new("OrderPaid", &1).topic("orders").key(42);
    idem::publish(&mut transaction, event).await.unwrap();
    transaction.commit().await.unwrap();

    let connector: serde_json::Value = serde_json::from_str(include_str!("../../../examples/debezium.json")).unwrap();
    let placements = connector["config"]["transforms.outbox.table.fields.additional.placement"].as_str();
    let mut sent = serde_json::Map::new();
    for placement in placements.unwrap().split(',') {
        let (column, header) = placement.split_once(":header:").unwrap();
        let select = sqlx::query_scalar(AssertSqlSafe(format!("SELECT {column}::text FROM outbox")));
        let value: String = select.fetch_one(&pool).await.unwrap();
        match header {
            "event-headers" => sent.append(&mut serde_json::from_str(&value).unwrap()),
            _ => drop(sent.insert(header.to_owned(), value.into())),
        }
    }

    let (sender, mut headers) = unbounded_channel();
    outbox.relay(Headers(sender)).flush().await.unwrap();
    let relayed = std::iter::from_fn(|| headers.try_recv().ok());
    assert_eq!(sent, relayed.map(|(name, value)| (name, value.into())).collect());
}
