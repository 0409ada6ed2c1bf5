//! Passes one event through a broker to a handler. The arguments are the broker's kind and its URL.

use std::time::Duration;

use idem::consumer::Broker;
use idem::outbox::Publisher;
use idem::prelude::*;
use idem::sqs::aws_sdk_sqs::config::{BehaviorVersion, Credentials, Region};
use idem::sqs::aws_sdk_sqs::{Client, Config};
use idem::{kafka, nats, rabbitmq, redis, sqs};

#[idempotent(key = "id", consumer = "receipts", retain = "forever")]
async fn receive(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [kind, url] = &arguments[..] else {
        anyhow::bail!("give a kind and a URL")
    };
    match kind.as_str() {
        "postgres" => Ok(idem::migrate(&sqlx::PgPool::connect(url).await?).await?),
        "mysql" => Ok(idem::migrate(&sqlx::MySqlPool::connect(url).await?).await?),
        "kafka" => {
            let topic = kafka::Topic::new(url, "paid", "shop").declare(1, 1);
            let publisher = kafka::Kafka::new(url).set("security.protocol", "SSL");
            pass(topic.set("security.protocol", "SSL"), publisher).await
        }
        "nats" => pass(nats::Stream::new(url, "paid", "shop").declare(["paid"]), nats::Nats::new(url)).await,
        "rabbitmq" => {
            let chain = std::env::var("CLIENT_CERTIFICATE")?;
            let key = std::env::var("CLIENT_KEY")?;
            let queue = rabbitmq::Queue::new(url, "paid").client_certificate(&chain, &key);
            let publisher = rabbitmq::RabbitMq::new(url, "").client_certificate(&chain, &key);
            pass(queue.declare(), publisher).await
        }
        "redis" => pass(redis::Stream::new(url, "paid", "shop").declare(), redis::Redis::new(url)).await,
        _ => {
            let config = Config::builder()
                .behavior_version(BehaviorVersion::latest())
                .region(Region::new("us-east-1"))
                .credentials_provider(Credentials::new("any", "any", None, None, "tests"));
            let client = Client::from_conf(config.endpoint_url(url).build());
            pass(sqs::Queue::new(&client, "paid").declare(), sqs::Sqs::new(&client)).await
        }
    }
}

/// Fails if the service does not start, or if its consumer fails.
async fn pass(broker: impl Broker, publisher: impl Publisher + 'static) -> anyhow::Result<()> {
    let pool = sqlx::PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    let service = Service::new(&pool, "shop").on("#", receive).waive("durability");
    // With one event, it does not matter whether the queue keeps an order.
    let service = service.waive("order").broker(broker, Id::Event).publish_to(publisher);
    let monitor = service.monitor();
    let mut result = Ok(());
    let story = async {
        while !monitor.health().is_healthy() {
            if let Some(failure) = monitor.health().parts.into_iter().find_map(|part| part.last_failure) {
                anyhow::bail!(failure.reason);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let mut transaction = pool.begin().await?;
        idem::publish(&mut transaction, Event::new("paid", &1)).await?;
        transaction.commit().await?;
        let claim = || sqlx::query("SELECT 1 FROM processed_messages").fetch_optional(&pool);
        while claim().await?.is_none() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    };
    service.run_until(async { result = story.await }).await?;
    result
}
