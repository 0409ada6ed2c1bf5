//! What holds on the brokers that lend a message for a time: NATS, Redis and SQS.

pub(crate) mod faults;
mod tls;

use std::time::Duration;

use idem::doctor::Severity;
use idem_consume::{Broker, Consumer, Id, Order};
use idem_consume_tests::{ATTEMPTS, Act, Kind};

use crate::stage::{Sent, World, effects, ids, many, sent};

pub(crate) async fn messages_held_longer_than_the_ack_deadline_are_not_redelivered(mut world: World) {
    world.setup.limit = 1;
    // More than fit into one request to SQS.
    let mut first = world.worker().await;
    let messages = many("m", 12, Act::WaitInside);
    world.publish(&messages).await;
    first.until_health("unsettled: 12,").await;
    tokio::time::sleep(world.setup.session * 5 / 4).await;
    assert!(first.is_health("unsettled: 12,"), "{:?}", first.said("health "));
    first.kill().await;

    let mut second = world.worker().await;
    second.tell("go").await;
    world.finish(&mut second, &messages, 0).await;
    assert!(second.starts().iter().all(|start| start.count == 2));
}

/// No lease runs out during this test. On SQS, the delay is beyond the ceiling.
pub(crate) async fn shutdown_returns_unfinished_messages_at_once_but_keeps_a_failed_messages_delay(mut world: World) {
    (world.setup.session, world.setup.window, world.setup.limit) = (Duration::from_hours(24), 2, 1);
    let mut first = world.worker().await;
    let messages = many("m", 2, Act::WaitInside);
    world.publish(&[sent("later", Act::Tomorrow)]).await;
    first.until_said("failed later", 1).await;
    world.publish(&messages).await;
    first.until_said("inside ", 1).await;
    first.until_health("unsettled: 2,").await;
    first.tell("stop").await;
    first.stop().await;

    let mut second = world.worker().await;
    second.tell("go").await;
    world.until_counts(2, 0).await;
    second.stop().await;
    assert_eq!(world.backlog().await, 1);
    assert_eq!(first.said("start later").len() + second.said("start later").len(), 1);
}

pub(crate) async fn p15_a_failing_message_gets_all_its_attempts_even_if_the_brokers_delivery_limit_is_lower(
    mut world: World,
) {
    world.setup.delivery_limit = 0;
    let mut worker = world.worker().await;
    world.publish(&[sent("poison", Act::Poison)]).await;
    world.finish(&mut worker, &[], 1).await;
    assert_eq!(world.letters().await[0].letter.attempts, ATTEMPTS);
}

/// The broker would hand out the later messages while the first ones are still on loan.
pub(crate) async fn messages_of_one_key_stay_in_order_after_a_consumer_crash(world: World) {
    let mut world = world.hasty();
    (world.setup.is_ordered, world.setup.window) = (true, 4);
    let mut first = world.worker().await;
    let messages = of_one_key();
    world.publish(&messages).await;
    first.until_health("unsettled: 4,").await;
    first.kill().await;

    world.setup.window = 3;
    let mut second = world.worker().await;
    second.tell("go").await;
    world.finish(&mut second, &messages, 0).await;
    assert_eq!(effects(&world.pool).await, ids(&messages));
}

pub(crate) async fn startup_fails_if_the_queue_or_stream_is_missing_and_not_declared(mut world: World) {
    world.setup.declares = false;
    let refusal = world.refusal().await;
    assert!(refusal.starts_with("cannot find the "), "{refusal}");
}

pub(crate) async fn p18_doctor_warns_when_key_ordering_is_combined_with_a_gapless_handler(world: World) {
    #[allow(dead_code, reason = "the doctor only needs its registration")]
    #[idem::idempotent(key = "account", consumer = "balances", version = "version", gapless)]
    async fn apply(tx: &mut sqlx::PgConnection, account: i64, version: i64) -> sqlx::Result<()> {
        sqlx::query("SELECT 1").execute(tx).await.map(drop)
    }
    world.declare().await;
    for (order, warns) in [(Order::Key, true), (Order::Any, false)] {
        let consumer = match world.setup.kind {
            Kind::Nats => Consumer::new("balances", world.setup.nats(), Id::Event),
            Kind::Redis => Consumer::new("balances", world.setup.redis(), Id::Event),
            _ => Consumer::new("balances", world.setup.sqs(), Id::Event),
        };
        let findings = consumer.order(order).doctor().await.unwrap();
        assert_eq!(
            findings
                .iter()
                .any(|finding| finding.what.contains("`apply` is `gapless`")),
            warns,
            "{findings:?}"
        );
    }
}

/// The first one waits in its body.
pub(crate) fn of_one_key() -> Vec<Sent> {
    let acts = std::iter::once(Act::WaitInside).chain([Act::Pay; 15]);
    let message = |(number, act)| sent(&format!("m{number:02}"), act);
    acts.enumerate().map(message).collect()
}

/// What `doctor` finds has these severities, and contains these words.
pub(crate) async fn assert_findings(broker: impl Broker, expected: &[(Severity, &str)]) {
    let found = Consumer::new("billing", broker, Id::Position).doctor().await.unwrap();
    let mut pairs = found.iter().zip(expected);
    assert!(
        found.len() == expected.len()
            && pairs.all(|(found, (severity, words))| found.severity == *severity && found.what.contains(words)),
        "{found:#?}"
    );
}
