//! The batches of the publisher for SQS.

use std::sync::{Arc, Mutex};

use aws_sdk_sqs::config::interceptors::BeforeTransmitInterceptorContextRef as Context;
use aws_sdk_sqs::config::{ConfigBag, Intercept, RuntimeComponents};
use aws_sdk_sqs::operation::send_message_batch::SendMessageBatchOutput;
use aws_sdk_sqs::types::BatchResultErrorEntry;
use aws_sdk_sqs::types::QueueAttributeName::MaximumMessageSize;
use futures_util::future::join_all;
use idem::outbox::{PublishError, Publisher as _};
use idem::{Event, Outbox};
use idem_consume_tests::{Kind, sqs_client};
use idem_outbox::Sqs;

use super::{flush, header, world};
use crate::stage::World;

/// The bodies of the requests that send messages.
#[derive(Debug, Clone, Default)]
struct Requests(Arc<Mutex<Vec<serde_json::Value>>>);

impl Requests {
    fn publisher(&self, world: &World) -> Sqs {
        let config = sqs_client(&world.setup.broker).config().to_builder();
        Sqs::new(&aws_sdk_sqs::Client::from_conf(
            config.interceptor(self.clone()).build(),
        ))
    }

    /// How many messages each request has had since the last call, in ascending order.
    fn sizes(&self) -> Vec<usize> {
        let requests = std::mem::take(&mut *self.0.lock().unwrap());
        let sizes = requests
            .iter()
            .map(|request| request["Entries"].as_array().map_or(1, Vec::len));
        let mut sizes: Vec<_> = sizes.collect();
        sizes.sort_unstable();
        sizes
    }
}

impl Intercept for Requests {
    fn name(&self) -> &'static str {
        "Requests"
    }

    fn read_before_transmit(
        &self,
        context: &Context<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let request = context.request();
        if request.headers().get("x-amz-target").unwrap().contains("SendMessage") {
            let body = serde_json::from_slice(request.body().bytes().unwrap())?;
            self.0.lock().unwrap().push(body);
        }
        Ok(())
    }
}

/// Lets all calls join their batches before one is sent. On a single thread and without a budget, neither a timer nor the
/// runtime can interrupt their first poll.
fn publish_together(publisher: &Sqs, events: &[idem::outbox::Outgoing]) -> Vec<Result<(), PublishError>> {
    let calls = tokio::task::unconstrained(join_all(events.iter().map(|event| publisher.publish(event))));
    tokio::task::block_in_place(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(calls)
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_sqs_refuses_only_the_invalid_event_of_a_batch() {
    let world = world(Kind::Sqs).await;
    let requests = Requests::default();
    let publisher = requests.publisher(&world);
    let send = async |lengths: &[usize]| {
        let mut events = Vec::new();
        for length in lengths {
            let event = Event::bytes(&world.setup.name, "text/plain", "x".repeat(*length));
            events.push(world.outgoing(event).await);
        }
        publish_together(&publisher, &events)
    };
    // The first call looks the queue up.
    for (lengths, sizes) in [
        (&[1][..], &[1][..]),
        (&[1; 25], &[5, 10, 10]),
        (&[100_000; 5], &[1, 2, 2]),
    ] {
        assert!(send(lengths).await.iter().all(Result::is_ok));
        assert_eq!(requests.sizes(), sizes);
    }
    assert_eq!(world.backlog().await, 31);

    let request = sqs_client(&world.setup.broker).set_queue_attributes();
    let request = request
        .queue_url(&world.setup.name)
        .attributes(MaximumMessageSize, "1024");
    Box::pin(request.send()).await.unwrap();
    let answers = send(&[1, 2000, 1]).await;
    assert!(
        matches!(answers[..], [Ok(()), Err(PublishError::Refused(_)), Ok(())]),
        "{answers:?}"
    );
    assert_eq!(world.backlog().await, 33);

    world.to_broker.down();
    let is_outage = |answer: &_| matches!(answer, Err(PublishError::Unavailable(_)));
    assert!(send(&[1; 3]).await.iter().all(is_outage));
}

/// SQS answers a batch with success even if entries have failed. moto never fails one entry for a fault of its own, so
/// this test changes its answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_an_entry_that_fails_within_a_batch_is_sent_again() {
    let world = world(Kind::Sqs).await;
    let requests = Requests::default();
    let config = sqs_client(&world.setup.broker).config().to_builder();
    let config = config.interceptor(requests.clone()).interceptor(FailsSecond);
    let publisher = Sqs::new(&aws_sdk_sqs::Client::from_conf(config.build()));
    let mut events = Vec::new();
    for number in 0..3 {
        events.push(world.outgoing(world.event(number)).await);
    }
    publisher.publish(&events[0]).await.unwrap();
    let answers = publish_together(&publisher, &events);
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    assert_eq!(requests.0.lock().unwrap().last().unwrap()["MessageBody"], "1");
    assert_eq!(requests.sizes(), [1, 1, 3]);
}

/// Takes the second entry out of the confirmed ones.
#[derive(Debug)]
struct FailsSecond;

impl Intercept for FailsSecond {
    fn name(&self) -> &'static str {
        "FailsSecond"
    }

    fn modify_before_completion(
        &self,
        context: &mut aws_sdk_sqs::config::interceptors::FinalizerInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        if let Some(Ok(output)) = context.output_or_error_mut()
            && let Some(output) = output.downcast_mut::<SendMessageBatchOutput>()
        {
            let failed = BatchResultErrorEntry::builder().id(output.successful.remove(1).id);
            output.failed.push(failed.code("InternalError").build()?);
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_batched_publishing_keeps_each_key_in_order_on_a_fifo_queue() {
    let mut world = World::new(Kind::Sqs).await;
    let requests = Requests::default();
    world.setup.name.push_str(".fifo");
    let outbox = Outbox::new(&world.pool);
    outbox.migrate().await.unwrap();
    world.declare().await;
    world
        .store((0..100).map(|number| world.event(number).key((number % 20).to_string())))
        .await;
    flush(&world, outbox.relay(requests.publisher(&world))).await;
    assert!(requests.sizes().last() > Some(&1));
    let received = world.receive(100).await;
    let numbers: Vec<usize> = received.iter().map(|message| message.json().unwrap()).collect();
    for key in 0..20 {
        assert!(
            numbers.iter().filter(|number| *number % 20 == key).is_sorted(),
            "{numbers:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_event_key_becomes_the_message_group_on_a_standard_sqs_queue() {
    let world = world(Kind::Sqs).await;
    world.store([world.event(0).key("acme"), world.event(1)]).await;
    flush(&world, world.setup.relay(&world.pool)).await;
    for message in world.receive(2).await {
        let group = [Some("acme"), None][message.json::<usize>().unwrap()];
        assert_eq!(header(&message, "idem-group"), group);
    }
}
