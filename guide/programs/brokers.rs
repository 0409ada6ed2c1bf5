//! The chapter on brokers. It is only compiled; the suites in `tests/integrations/brokers` run such services.
#![expect(dead_code, reason = "these functions only build services")]

use idem::prelude::*;

fn rabbitmq(service: Service<Postgres>, url: &str) -> Service<Postgres> {
    use idem::rabbitmq::Queue;

    let queue = Queue::new(url, "payments").declare();
    service.broker(queue, Id::Producer)
}

fn kafka(service: Service<Postgres>, servers: &str) -> Service<Postgres> {
    use idem::kafka::Topic;

    let topic = Topic::new(servers, "payments", "billing").declare(4, 3);
    service.broker(topic, Id::Header("id"))
}

fn sqs(service: Service<Postgres>, client: &idem::sqs::aws_sdk_sqs::Client) -> Service<Postgres> {
    use idem::sqs::Queue;

    let queue = Queue::new(client, "payments").declare();
    service.broker(queue, Id::Header("id"))
}

fn nats(service: Service<Postgres>, url: &str) -> Service<Postgres> {
    use idem::nats::Stream;

    let stream = Stream::new(url, "payments", "billing").declare(["payments.>"]);
    service.broker(stream, Id::Producer)
}

fn redis(service: Service<Postgres>, url: &str) -> Service<Postgres> {
    use idem::redis::Stream;

    let stream = Stream::new(url, "payments", "billing").declare();
    service.broker(stream, Id::Header("id"))
}

fn in_order(service: Service<Postgres>, queue: impl idem::consumer::Broker) -> Service<Postgres> {
    use idem::consumer::{Consumer, Order};

    service.broker_with(Consumer::new("orders", queue, Id::Producer).order(Order::Header("customer")))
}
