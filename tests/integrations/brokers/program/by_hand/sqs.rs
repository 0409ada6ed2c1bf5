//! A consumer of SQS that uses the client directly, without `idem-consume`.

use anyhow::Context as _;
use aws_sdk_sqs::Client;
use aws_sdk_sqs::types::{
    ChangeMessageVisibilityBatchRequestEntry, DeleteMessageBatchRequestEntry, MessageAttributeValue,
    MessageSystemAttributeName::ApproximateReceiveCount,
};
use futures_util::future::try_join_all;
use idem_consume_tests::{Setup, sqs_client};

use super::lease::{Api, Fetched, News};

pub(super) struct Sqs {
    client: Client,
    url: String,
    visibility: i32,
}

impl Api for Sqs {
    async fn connect(setup: &Setup) -> anyhow::Result<Self> {
        let client = sqs_client(&setup.broker);
        let found = Box::pin(client.get_queue_url().queue_name(&setup.name).send()).await?;
        Ok(Self {
            client,
            url: found.queue_url.context("a URL")?,
            visibility: setup.session.as_secs().try_into()?,
        })
    }

    async fn fetch(&self, room: usize, mut pass: impl FnMut(Fetched) + Send) -> anyhow::Result<()> {
        let request = self.client.receive_message().queue_url(&self.url);
        let request = request
            .max_number_of_messages(room.min(10).try_into()?)
            .visibility_timeout(self.visibility)
            .wait_time_seconds(1)
            .message_system_attribute_names(ApproximateReceiveCount)
            .message_attribute_names("All");
        for message in Box::pin(request.send()).await?.messages.unwrap_or_default() {
            let mut attributes = message.message_attributes.unwrap_or_default();
            let mut attribute = |name| attributes.remove(name)?.string_value;
            pass(Fetched {
                handle: message.receipt_handle.context("a handle")?,
                id: attribute("id"),
                key: attribute("key").unwrap_or_default().into(),
                payload: message.body.unwrap_or_default().into(),
                is_redelivered: message.attributes.context("a count")?[&ApproximateReceiveCount] != "1",
            });
        }
        Ok(())
    }

    async fn tell(&self, handles: &[String], news: News) -> anyhow::Result<()> {
        let requests = handles.chunks(10).map(|handles| self.tell_ten(handles, news));
        try_join_all(requests).await.map(drop)
    }

    async fn forward(&self, payload: &[u8], reason: &str) -> anyhow::Result<()> {
        let reason = MessageAttributeValue::builder()
            .data_type("String")
            .string_value(reason);
        let copy = self.client.send_message().queue_url(format!("{}-dead", self.url));
        let copy = copy.message_body(str::from_utf8(payload)?);
        Box::pin(copy.message_attributes("idem-reason", reason.build()?).send()).await?;
        Ok(())
    }
}

impl Sqs {
    async fn tell_ten(&self, handles: &[String], news: News) -> anyhow::Result<()> {
        let mut delete = self.client.delete_message_batch().queue_url(&self.url);
        let mut change = self.client.change_message_visibility_batch().queue_url(&self.url);
        for (number, handle) in handles.iter().enumerate() {
            if news == News::Done {
                let entry = DeleteMessageBatchRequestEntry::builder().id(number.to_string());
                delete = delete.entries(entry.receipt_handle(handle).build()?);
            } else {
                let entry = ChangeMessageVisibilityBatchRequestEntry::builder().id(number.to_string());
                let entry = entry.visibility_timeout(if news == News::Alive { self.visibility } else { 0 });
                change = change.entries(entry.receipt_handle(handle).build()?);
            }
        }
        // An entry that has failed comes again as a duplicate.
        if news == News::Done {
            Box::pin(delete.send()).await?;
        } else {
            Box::pin(change.send()).await?;
        }
        Ok(())
    }
}
