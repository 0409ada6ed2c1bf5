//! Ids that a broker does not have.

use idem_consume::kafka::Topic;
use idem_consume::rabbitmq::Queue;
use idem_consume::{Consumer, Id, Message};
use idem_tests::Fixture;
use sqlx::Postgres;

#[tokio::test]
async fn startup_is_refused_if_the_broker_cannot_supply_the_configured_message_id() {
    let database = Fixture::<Postgres>::new().await;
    let pool = database.pool(1).await;
    for consumer in [
        Consumer::new("billing", Topic::new("127.0.0.1:1", "t", "g"), Id::Producer),
        Consumer::new("billing", Queue::new("amqp://127.0.0.1:1", "q"), Id::Position),
    ] {
        let handler = async |_: Message<Postgres>| anyhow::Ok(());
        let run = consumer.run(&pool, std::future::pending::<()>(), handler);
        let error = format!("{:#}", anyhow::Error::new(run.await.unwrap_err()));
        assert!(error.contains("write `Id::Header"), "{error}");
    }
}
