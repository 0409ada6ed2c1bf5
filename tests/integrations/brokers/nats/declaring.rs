//! What `declare` does about a stream that exists.

use std::time::Duration;

use async_nats::jetstream::stream;
use idem_consume::nats::Stream;
use idem_consume::{Consumer, Id};
use idem_consume_tests::Kind;

use super::nats;
use crate::leases::assert_findings;
use crate::stage::{Running, World};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn declaring_an_existing_stream_adds_missing_subjects_and_keeps_its_other_settings() {
    let world = World::new(Kind::Nats).await;
    let context = &nats(&world).context;
    let config = |name: &str, subjects: &[&str]| stream::Config {
        name: name.to_owned(),
        subjects: subjects.iter().map(ToString::to_string).collect(),
        max_bytes: 1 << 20,
        ..stream::Config::default()
    };
    let shop = config("shop", &["orders.paid", "users.>", "old"]);
    context.create_stream(shop).await.unwrap();
    context.create_stream(config("other", &["taken"])).await.unwrap();
    context.publish("orders.paid", "1".into()).await.unwrap().await.unwrap();

    let declared = Stream::new(&world.setup.broker, "shop", "billing");
    let declared = declared.declare(["taken", "orders.*", "users.new", "refunds"]);
    let declared = declared.max_age(Duration::from_hours(24));
    let running = Running::start(Consumer::new("billing", declared, Id::Position), &world.pool).await;
    let found = context.get_stream("shop").await.unwrap().cached_info().config.clone();
    assert_eq!(found.subjects, ["users.>", "old", "orders.*", "refunds"]);
    assert_eq!((found.max_bytes, found.max_age), (1 << 20, Duration::ZERO));
    context.publish("refunds", "2".into()).await.unwrap().await.unwrap();
    running.until("both messages", |_| running.seen().len() == 2).await;
    let findings = running.stop().await.findings;
    for words in [
        "`taken` is declared, but cannot be added",
        "a `MaxAge` of 1d is declared",
    ] {
        assert!(
            findings.iter().any(|finding| finding.what.contains(words)),
            "{findings:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_declared_with_a_max_age_passes_the_doctor() {
    let world = World::new(Kind::Nats).await;
    let declared = || world.setup.nats().max_age(Duration::from_hours(24));
    assert_findings(declared(), &[]).await;
    let running = Running::start(Consumer::new("billing", declared(), Id::Header("id")), &world.pool).await;
    assert_eq!(running.stop().await.findings, []);
    assert_findings(world.setup.nats(), &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_suggests_max_age_for_a_stream_that_keeps_messages_forever() {
    let world = World::new(Kind::Nats).await;
    let findings = world.setup.consumer().doctor().await.unwrap();
    assert!(
        matches!(&findings[..], [finding] if finding.remedy.contains("`Stream::max_age`")),
        "{findings:?}"
    );
}
