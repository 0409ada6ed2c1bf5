//! Finds and declares a queue, and the dead-letter queue that its redrive policy leads to.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use aws_sdk_sqs::Client;
use aws_sdk_sqs::error::SdkError;
use aws_sdk_sqs::operation::get_queue_url::GetQueueUrlError;
use aws_sdk_sqs::types::QueueAttributeName as Attribute;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::error::Error;
use crate::health::status::Status;

const FIFO: &str = ".fifo";
/// 14 days, the most that SQS allows.
pub(super) const RETENTION: Duration = Duration::from_hours(14 * 24);

#[derive(Clone)]
pub(super) struct Topology {
    pub(super) client: Client,
    /// The queue's name or URL.
    pub(super) name: String,
    pub(super) declares: bool,
    pub(super) copies_letters: bool,
    pub(super) max_receive_count: u32,
    /// The queue's creation time at the last check. Only this reveals a recreated queue, because its URL stays the
    /// same.
    pub(super) created: Arc<Mutex<Option<String>>>,
}

pub(super) struct QueueInfo {
    pub(super) retention: Duration,
    pub(super) redrive: Option<Redrive>,
    pub(super) visible: u64,
    pub(super) in_flight: u64,
    created: Option<String>,
}

pub(super) struct Redrive {
    /// After this many receives, SQS moves a message instead of delivering it.
    pub(super) receives: u32,
    arn: String,
}

impl Topology {
    pub(super) fn is_fifo(&self) -> bool {
        self.name.ends_with(FIFO)
    }

    /// Returns the queue's URL, or fails if the queue does not exist.
    pub(super) async fn find(&self) -> Result<String, Error> {
        let missing = || Error::cannot(format!("find the queue `{}`", self.name))("create it, or call `declare()`");
        self.look_up(&self.name, None).await?.ok_or_else(missing)
    }

    /// Creates the queue and its dead-letter queue if they are missing, and returns the queue's URL. Each is looked up
    /// first, because SQS refuses to create a queue that exists with other attributes.
    pub(super) async fn declare(&self) -> Result<String, Error> {
        if let Some(url) = self.look_up(&self.name, None).await? {
            return Ok(url);
        }

        let stem = self.name.strip_suffix(FIFO).unwrap_or(&self.name);
        let dead = format!("{stem}-dead{}", &self.name[stem.len()..]);
        let dead = match self.look_up(&dead, None).await? {
            Some(url) => url,
            None => self.create(&dead, None).await?,
        };

        let arn = self.attributes(&dead).await?.remove(&Attribute::QueueArn);
        let policy = json!({ "deadLetterTargetArn": arn, "maxReceiveCount": self.max_receive_count });
        self.create(&self.name, Some(policy)).await
    }

    pub(super) async fn info(&self, url: &str) -> Result<QueueInfo, Error> {
        let attributes = self.attributes(url).await?;
        let retention = attributes.get(&Attribute::MessageRetentionPeriod);
        let retention = retention.and_then(|seconds| seconds.parse().ok());
        let retention =
            retention.ok_or_else(|| Error::cannot("read the queue's retention")("SQS does not report it"))?;
        let policy = attributes.get(&Attribute::RedrivePolicy);
        let count = |name| attributes.get(&name).and_then(|count| count.parse().ok()).unwrap_or(0);
        Ok(QueueInfo {
            visible: count(Attribute::ApproximateNumberOfMessages),
            in_flight: count(Attribute::ApproximateNumberOfMessagesNotVisible),
            created: attributes.get(&Attribute::CreatedTimestamp).cloned(),
            retention: Duration::from_secs(retention),
            redrive: policy.and_then(|policy| redrive(policy)),
        })
    }

    /// Like `info`, but also reports a queue that has been created again since the last call.
    pub(super) async fn watch(&self, url: &str, status: &Status) -> Result<QueueInfo, Error> {
        let info = self.info(url).await?;
        let mut created = self.created.lock();
        if let Some(now) = &info.created
            && created.replace(now.clone()).is_some_and(|before| before != *now)
        {
            status.report_loss(format!(
                "the queue `{}` was deleted with its messages, and created again. Send the messages again from the \
                 producers, and restore the access policy that lets other services send to the queue",
                self.name
            ));
        }
        Ok(info)
    }

    /// Returns the URL of the redrive policy's dead-letter queue, or `None` if the user did not ask for copies of dead
    /// letters.
    pub(super) async fn dead(&self, info: &QueueInfo) -> Result<Option<String>, Error> {
        if !self.copies_letters {
            return Ok(None);
        }
        // An ARN ends with `:ACCOUNT:NAME`.
        let arn = info.redrive.as_ref().map(|redrive| redrive.arn.rsplit(':'));
        let found = match arn.and_then(|mut parts| parts.next().zip(parts.next())) {
            Some((name, account)) => self.look_up(name, Some(account)).await?,
            None => None,
        };
        let remedy = "give the queue a redrive policy, or remove `copy_dead_letters()`";
        let url = found.ok_or_else(|| Error::cannot("find the dead-letter queue")(remedy));
        url.map(Some)
    }

    /// The URL of the queue with this name or URL, or `None` if there is no such queue.
    pub(super) async fn look_up(&self, name: &str, account: Option<&str>) -> Result<Option<String>, Error> {
        if name.contains("://") {
            return Ok(Some(name.to_owned()));
        }
        let request = self.client.get_queue_url().queue_name(name);
        let request = request.set_queue_owner_aws_account_id(account.map(str::to_owned));
        match Box::pin(request.send()).await.map_err(SdkError::into_service_error) {
            Ok(found) => Ok(found.queue_url),
            Err(GetQueueUrlError::QueueDoesNotExist(_)) => Ok(None),
            Err(error) => Err(Error::cannot(format!("ask SQS for the queue `{name}`"))(error)),
        }
    }

    async fn create(&self, name: &str, redrive: Option<Value>) -> Result<String, Error> {
        let mut attributes = HashMap::from([(Attribute::MessageRetentionPeriod, RETENTION.as_secs().to_string())]);
        if self.is_fifo() {
            attributes.insert(Attribute::FifoQueue, "true".to_owned());
        }
        if let Some(policy) = redrive {
            attributes.insert(Attribute::RedrivePolicy, policy.to_string());
        }

        let request = self.client.create_queue().queue_name(name);
        let created = Box::pin(request.set_attributes(Some(attributes)).send()).await;
        let created = created.map_err(Error::cannot(format!("create the queue `{name}`")))?;
        Ok(created.queue_url.unwrap_or_default())
    }

    async fn attributes(&self, url: &str) -> Result<HashMap<Attribute, String>, Error> {
        let request = self.client.get_queue_attributes().queue_url(url);
        let answer = Box::pin(request.attribute_names(Attribute::All).send()).await;
        let answer = answer.map_err(Error::cannot(format!("read the attributes of `{url}`")))?;
        Ok(answer.attributes.unwrap_or_default())
    }
}

/// Parses a redrive policy. Its `maxReceiveCount` may be a JSON number or a string, depending on who wrote the policy.
fn redrive(policy: &str) -> Option<Redrive> {
    let policy: Value = serde_json::from_str(policy).ok()?;
    let receives = policy.get("maxReceiveCount")?.to_string();
    Some(Redrive {
        receives: receives.trim_matches('"').parse().ok()?,
        arn: policy.get("deadLetterTargetArn")?.as_str()?.to_owned(),
    })
}
