//! The inbox passes the contract of brokers.

use idem::Event;
use idem_consume::contract::{Fixture, Sample, check};
use idem_consume::custom::BoxError;
use idem_consume::inbox::Source;
use idem_consume::{Id, Inbox};

use super::Db;
use super::world::World;

impl Fixture for World {
    type Broker = Source<Db>;

    async fn create(&self, _: &str) -> Result<(), BoxError> {
        Ok(())
    }

    fn broker(&self, queue: &str) -> Source<Db> {
        Inbox::new(&self.pool, queue).broker()
    }

    fn id(&self) -> Id {
        Id::Event
    }

    async fn publish(&self, queue: &str, sample: &Sample) -> Result<(), BoxError> {
        let event = Event::bytes("sample", "application/octet-stream", sample.payload.clone()).key(&sample.key);
        let event = (sample.headers.iter()).fold(event, |event, (name, value)| event.header(name, value));
        let mut tx = idem::begin(&self.pool).await?;
        Inbox::new(&self.pool, queue).send(&mut tx, &sample.id, event).await?;
        Ok(tx.commit().await?)
    }

    /// The pool replaces a broken connection unseen, so the table is what goes away. Each search then fails.
    async fn cut(&self, _: &str) -> Result<(), BoxError> {
        self.execute("ALTER TABLE idem_inbox RENAME TO away").await;
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        self.execute("ALTER TABLE away RENAME TO idem_inbox").await;
        Ok(())
    }

    fn largest_payload(&self) -> usize {
        idem::message::MAX_EVENT_BYTES
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_the_inbox_passes_the_broker_contract_tests() {
    let world = World::new().await;
    check(&world, &world.pool).await.unwrap();
}
