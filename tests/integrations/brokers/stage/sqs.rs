//! How a test publishes to SQS, and inspects what is left there.

use std::time::Duration;

use aws_sdk_sqs::Client;
use aws_sdk_sqs::types::{MessageAttributeValue, QueueAttributeName as Attribute, SendMessageBatchRequestEntry};
use idem_consume_tests::sqs_client;
use idem_tests::own::MessageServer;
use tokio::task::block_in_place;

use super::Sent;

/// moto reads its whole queue for each request, so no more than about twice this many messages are in it.
const SHORT: usize = 200;

/// A test's queues on the shared moto, which takes a queue's name for its URL.
#[derive(Clone)]
pub(crate) struct Sqs {
    pub(crate) client: Client,
    pub(crate) name: String,
}

impl Sqs {
    pub(crate) fn url() -> &'static str {
        block_in_place(MessageServer::shared_moto)
    }

    pub(crate) fn new(name: &str) -> Self {
        Self {
            client: sqs_client(Self::url()),
            name: name.to_owned(),
        }
    }

    /// Of many messages, the later ones follow in the background as the queue empties.
    pub(crate) async fn publish(&self, messages: &[Sent]) {
        let (first, rest) = messages.split_at(messages.len().min(SHORT));
        self.send(first).await;
        let queue = self.clone();
        let rest = rest.to_vec();
        tokio::spawn(async move {
            for messages in rest.chunks(SHORT) {
                while queue.count(&[Attribute::ApproximateNumberOfMessages]).await > SHORT {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                queue.send(messages).await;
            }
        });
    }

    async fn send(&self, messages: &[Sent]) {
        let text = |text: &str| {
            let value = MessageAttributeValue::builder().data_type("String");
            value.string_value(text).build().unwrap()
        };
        for messages in messages.chunks(10) {
            let mut request = self.client.send_message_batch().queue_url(&self.name);
            for (number, message) in messages.iter().enumerate() {
                let key = message.key.to_string();
                let mut entry = SendMessageBatchRequestEntry::builder()
                    .id(number.to_string())
                    .message_body(str::from_utf8(&message.payload).unwrap())
                    .message_attributes("key", text(&key));
                if let Some(id) = &message.id {
                    entry = entry.message_attributes("id", text(id));
                }
                if self.name.rsplit('.').next() == Some("fifo") {
                    entry = entry.message_group_id(key);
                    entry = entry.set_message_deduplication_id(message.id.clone());
                }
                request = request.entries(entry.build().unwrap());
            }
            assert_eq!(Box::pin(request.send()).await.unwrap().failed, []);
        }
    }

    pub(crate) async fn backlog(&self) -> usize {
        self.count(&[
            Attribute::ApproximateNumberOfMessages,
            Attribute::ApproximateNumberOfMessagesNotVisible,
        ])
        .await
    }

    async fn count(&self, names: &[Attribute]) -> usize {
        let request = self.client.get_queue_attributes().queue_url(&self.name);
        let answer = Box::pin(request.set_attribute_names(Some(names.to_vec())).send()).await;
        let counts = answer.unwrap().attributes.unwrap();
        counts.values().map(|count| count.parse::<usize>().unwrap()).sum()
    }

    pub(crate) async fn copies(&self) -> Vec<(Vec<u8>, String)> {
        let dead = match self.name.strip_suffix(".fifo") {
            Some(stem) => format!("{stem}-dead.fifo"),
            None => format!("{}-dead", self.name),
        };
        let request = self.client.receive_message().queue_url(dead);
        let request = request.max_number_of_messages(10).message_attribute_names("All");
        let copies = Box::pin(request.send()).await.unwrap().messages.into_iter().flatten();
        copies
            .map(|copy| {
                let reason = copy
                    .message_attributes
                    .and_then(|mut all| all.remove("idem-reason")?.string_value);
                (copy.body.unwrap().into(), reason.unwrap_or_default())
            })
            .collect()
    }
}
