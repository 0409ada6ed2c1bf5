//! OAuth. Tansu has none, so its line answers the requests for SASL, and notes the tokens.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use idem::Outbox;
use idem::doctor::Severity;
use idem_consume::kafka::Topic;
use idem_consume::{Consumer, Id};
use idem_consume_tests::{Act, Kind};
use idem_outbox::Kafka;

use crate::stage::{Running, World, sent, until};

type Token = anyhow::Result<(String, SystemTime)>;

fn token(text: impl Into<String>, seconds: u64) -> std::future::Ready<Token> {
    std::future::ready(Ok((text.into(), SystemTime::now() + Duration::from_secs(seconds))))
}

fn topic(world: &World) -> Topic {
    world
        .setup
        .topic()
        .set("client.id", "oauth")
        .set("security.protocol", "SASL_PLAINTEXT")
}

fn publisher(world: &World) -> Kafka {
    let publisher = Kafka::new(&world.setup.broker).set("security.protocol", "SASL_PLAINTEXT");
    publisher.set("client.id", "oauth").set("batch.num.messages", "1")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_renew_their_oauth_token_before_it_expires() {
    let mut world = World::new(Kind::Kafka).await;
    world.setup.copies_letters = true;
    world.declare().await;
    let fetched = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&fetched);
    let topic = topic(&world).oauth(move || token(format!("consumer-{}", counter.fetch_add(1, SeqCst)), 20));
    let consumer = || Consumer::new("billing", topic.clone(), Id::Event);
    let findings = consumer().doctor().await.unwrap();
    assert!(
        matches!(&findings[..], [only] if only.severity == Severity::Warning && only.what.contains("with `oauth`")),
        "{findings:?}"
    );

    let running = Running::start(consumer(), &world.pool).await;
    let outbox = Outbox::new(&world.pool);
    outbox.migrate().await.unwrap();
    let ids = world.store([world.event(0)]).await;
    let relay = outbox.relay(publisher(&world).oauth(|| token("publisher", 3600)));
    assert_eq!(relay.flush().await.unwrap(), 1);
    running.until_seen(&ids[0].to_string()).await;
    assert!(world.to_broker.tokens().contains(&"publisher".to_owned()));

    // A record without an event's id is a dead letter, whose copy has a client of its own.
    world.publish(&[sent("foreign", Act::Pay)]).await;
    until("the copy", async || world.copies().await.len() == 1).await;

    let before = fetched.load(SeqCst);
    until("new tokens", async || fetched.load(SeqCst) >= before + 2).await;
    world.to_broker.up();
    let is_new = |token: &String| {
        token
            .strip_prefix("consumer-")
            .is_some_and(|number| number.parse::<usize>().unwrap() >= before)
    };
    until("a new token in use", async || {
        world.to_broker.tokens().iter().any(is_new)
    })
    .await;
    running.finish(&ids[0].to_string()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_token_fetch_and_a_missing_topic_give_distinct_errors() {
    let world = World::new(Kind::Kafka).await;
    Outbox::new(&world.pool).migrate().await.unwrap();
    let failing = || std::future::ready(Token::Err(anyhow::anyhow!("no credentials")));
    let refusal = async |topic| {
        let consumer = Consumer::new("billing", topic, Id::Event);
        let ran = consumer.run(&world.pool, std::future::pending::<()>(), async |_| anyhow::Ok(()));
        idem::internal::describe(&ran.await.unwrap_err())
    };
    let event = world.outgoing(world.event(0)).await;
    let publisher = publisher(&world).set("message.timeout.ms", "5000").oauth(failing);
    let (without_token, without_topic, unsent) = tokio::join!(
        refusal(topic(&world).oauth(failing)),
        refusal(topic(&world).oauth(|| token("valid", 3600))),
        idem::outbox::Publisher::publish(&publisher, &event),
    );
    for error in [without_token, unsent.unwrap_err().to_string()] {
        assert!(error.contains("cannot get an OAuth token: no credentials"), "{error}");
    }
    assert!(without_topic.contains("create it yourself"), "{without_topic}");
}
