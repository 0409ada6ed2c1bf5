//! The traps of SQS, as far as moto has them.

mod faults;

use aws_sdk_sqs::types::QueueAttributeName as Attribute;
use idem::doctor::Severity::{Error, Warning};
use idem_consume_tests::{Act, Kind};

use crate::leases::assert_findings;
use crate::stage::{Broker, Sqs, World, effects, ids, many, sent, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fifo_group_keeps_its_order_through_failures_and_a_shutdown() {
    let mut world = World::new(Kind::Sqs).await;
    world.setup.name.push_str(".fifo");
    world.broker = Broker::Sqs(Sqs::new(&world.setup.name));
    world.setup.copies_letters = true;
    world.declare().await;
    let mut messages = many("m", 24, Act::Pay);
    for (number, message) in (0..).zip(&mut messages) {
        message.key = number % 2;
    }
    messages[0].payload = sent("", Act::WaitInside).payload;
    messages[3].payload = sent("", Act::Flaky).payload;
    world.publish(&messages).await;
    world.publish(&[sent("refused", Act::Refuse)]).await;
    let mut first = world.worker().await;
    world.until_counts(12, 0).await;
    first.tell("stop").await;
    first.stop().await;
    assert_eq!(world.backlog().await, 12);

    world.finish(&mut world.worker().await, &messages, 1).await;
    let happened = effects(&world.pool).await;
    for group in 0..2 {
        let of_group = happened.iter().filter(|id| id[1..].parse::<u8>().unwrap() % 2 == group);
        assert!(of_group.is_sorted(), "{happened:?}");
    }
    assert_eq!(world.copies().await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_a_copy_that_is_too_large_for_the_dead_letter_queue_is_left_out_and_its_fifo_group_goes_on() {
    let mut world = World::new(Kind::Sqs).await;
    let dead = format!("{}-dead.fifo", world.setup.name);
    world.setup.name.push_str(".fifo");
    world.broker = Broker::Sqs(Sqs::new(&world.setup.name));
    world.setup.copies_letters = true;
    world.declare().await;
    let request = sqs(&world).client.set_queue_attributes().queue_url(dead);
    Box::pin(request.attributes(Attribute::MaximumMessageSize, "1024").send())
        .await
        .unwrap();

    let mut messages = [sent("large", Act::Refuse), sent("next", Act::Pay)];
    messages[0].payload.resize(2000, b' ');
    world.publish(&messages).await;
    world.finish(&mut world.worker().await, &messages[1..], 1).await;
    assert_eq!(world.copies().await.len(), 0);
}

/// A shutdown that runs out of time leaves its messages to their visibility timeout, as a kill does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fifo_group_keeps_its_order_when_messages_return_by_visibility_timeout() {
    let mut world = World::new(Kind::Sqs).await;
    world.setup.name.push_str(".fifo");
    world.broker = Broker::Sqs(Sqs::new(&world.setup.name));
    world.declare().await;
    let mut messages = many("m", 12, Act::Pay);
    for message in &mut messages {
        message.key = 0;
    }
    world.publish(&messages).await;
    let receive = sqs(&world).client.receive_message().queue_url(&world.setup.name);
    let receive = receive.max_number_of_messages(5).visibility_timeout(1);
    assert_eq!(Box::pin(receive.send()).await.unwrap().messages().len(), 5);

    world.finish(&mut world.worker().await, &messages, 0).await;
    assert_eq!(effects(&world.pool).await, ids(&messages));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_failed_delete_in_a_batch_does_not_affect_the_other_acknowledgements() {
    let world = World::new(Kind::Sqs).await;
    let mut worker = world.worker().await;
    let messages = many("m", 4, Act::WaitAfter);
    world.publish(&messages[..1]).await;
    worker.until_said("done ", 1).await;
    let purge = sqs(&world).client.purge_queue().queue_url(&world.setup.name);
    Box::pin(purge.send()).await.unwrap();
    world.publish(&messages[1..]).await;
    worker.until_said("done ", 4).await;
    worker.tell("go").await;
    worker.until_health("lost_acknowledgements: 1,").await;
    worker.until_health("ReceiptHandleIsInvalid").await;
    world.finish(&mut worker, &messages, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redrive_policy_moves_an_over_delivered_message_to_the_dead_letter_queue() {
    let mut world = World::new(Kind::Sqs).await.crowded();
    world.setup.delivery_limit = 0;
    let mut first = world.worker().await;
    world.publish(&[sent("unlucky", Act::WaitInside)]).await;
    first.until_said("inside ", 1).await;
    first.kill().await;
    let mut second = world.worker().await;
    until("the move", async || world.backlog().await == 0).await;
    world.finish(&mut second, &[], 0).await;
    assert_eq!(
        world.copies().await,
        [(sent("", Act::WaitInside).payload, String::new())]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reports_unsafe_retention_and_redrive_policy_settings() {
    let mut world = World::new(Kind::Sqs).await;
    world.setup.delivery_limit = 4;
    world.declare().await;
    let limit = (Error, "gives up after 4 redeliveries");
    assert_findings(world.setup.sqs(), &[limit, (Warning, "for 14d")]).await;
    let changed = [limit, (Warning, "exists and has 5"), (Warning, "for 14d")];
    assert_findings(world.setup.sqs().max_receive_count(100), &changed).await;
    set(&world, Attribute::MessageRetentionPeriod, 60).await;
    assert_findings(world.setup.sqs(), &[limit, (Error, "drops a message after 1m")]).await;
    set(&world, Attribute::MessageRetentionPeriod, 86_400).await;
    set(&world, Attribute::RedrivePolicy, "").await;
    assert_findings(world.setup.sqs(), &[(Warning, "exists and has no redrive policy")]).await;
    world.setup.declares = false;
    assert_findings(world.setup.sqs(), &[]).await;

    world.setup.copies_letters = true;
    assert_eq!(world.refusal().await, "cannot find the dead-letter queue");
}

fn sqs(world: &World) -> &Sqs {
    let Broker::Sqs(sqs) = &world.broker else {
        panic!("not on SQS")
    };
    sqs
}

async fn set(world: &World, name: Attribute, value: impl ToString) {
    let request = sqs(world).client.set_queue_attributes().queue_url(&world.setup.name);
    Box::pin(request.attributes(name, value.to_string()).send())
        .await
        .unwrap();
}
