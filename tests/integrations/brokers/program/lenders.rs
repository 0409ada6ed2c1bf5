//! The settings on the brokers that lend their messages.

use aws_sdk_sqs::config::{Credentials, Region};
use idem_consume::{nats, redis, sqs};

use crate::Setup;

impl Setup {
    /// The stream, on NATS.
    pub fn nats(&self) -> nats::Stream {
        let mut stream = nats::Stream::new(&self.broker, &self.name, "billing")
            .prefetch(self.window)
            .ack_wait(self.session);
        if let Some(deliveries) = self.deliveries() {
            stream = stream.max_deliver(deliveries);
        }
        if self.declares {
            stream = stream.declare([format!("{}.>", self.name)]);
        }
        if self.copies_letters {
            stream = stream.copy_dead_letters("dead");
        }
        stream
    }

    /// The stream, on Redis.
    pub fn redis(&self) -> redis::Stream {
        let mut stream = redis::Stream::new(&self.broker, &self.name, "billing")
            .prefetch(self.window)
            .claim_after(self.session);
        if self.declares {
            stream = stream.declare();
        }
        if self.copies_letters {
            stream = stream.copy_dead_letters();
        }
        stream
    }

    /// The queue, on SQS.
    pub fn sqs(&self) -> sqs::Queue {
        let mut queue = sqs::Queue::new(&sqs_client(&self.broker), &self.name)
            .prefetch(self.window)
            .visibility_timeout(self.session);
        if let Some(deliveries) = self.deliveries() {
            queue = queue.max_receive_count(deliveries);
        }
        if self.declares {
            queue = queue.declare();
        }
        if self.copies_letters {
            queue = queue.copy_dead_letters();
        }
        queue
    }

    /// A high limit stands for the broker's default.
    fn deliveries(&self) -> Option<u32> {
        if self.delivery_limit < 1000 {
            Some(self.delivery_limit + 1)
        } else {
            None
        }
    }
}

/// A client for moto.
#[must_use]
pub fn sqs_client(endpoint: &str) -> aws_sdk_sqs::Client {
    let config = aws_sdk_sqs::Config::builder()
        .endpoint_url(endpoint)
        .region(Region::new("us-east-1"))
        .credentials_provider(Credentials::new("any", "any", None, None, "tests"))
        .http_client(aws_smithy_http_client::Builder::new().build_http());
    aws_sdk_sqs::Client::from_conf(config.build())
}
