//! One connection to Kafka, which passes records from the polling thread to the async consumer.

use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::acks::Common;
use super::connection::{Settings, cannot_create};
use super::member::Member;
use super::partition::Partition;
use super::start::{Ends, Start};
use super::state::MemberState;
use crate::brokers::{Incoming, Session, SessionOptions};
use crate::error::Error;

/// How long closing waits for the member while no broker answers.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Creates the consumer client, and starts the thread that polls it. If a new group starts at the topic's end, `ends`
/// remembers those end offsets across failed sessions.
pub(super) fn open(settings: &Settings, ends: &Ends, options: &SessionOptions) -> Result<Box<dyn Session>, Error> {
    let with_producer = |topic| settings.create(settings.context()).map(|producer| (producer, topic));
    let dead_letters = settings.dead_letters.clone().map(with_producer);
    let config = settings.consumer(options.budget.limit());

    // This state is shared by the client's threads and by the handles that acknowledge records.
    let common = Common {
        ahead: settings.ahead,
        budget: options.budget.clone(),
        status: Arc::clone(&options.status),
        dead_letters: dead_letters.transpose()?,
        held_bytes: AtomicUsize::new(0),
        has_new_room: AtomicBool::new(false),
        poller: OnceLock::new(),
        committer: OnceLock::new(),
    };

    let start = if settings.starts_at_end() {
        Some(Start::new(settings.topic.clone(), Arc::clone(ends)))
    } else {
        None
    };
    let state = Arc::new(MemberState::new(settings.topic.clone(), common, start));

    let member = Member::new(settings.clone(), Arc::clone(&state), options);
    let mut client: BaseConsumer<_> = config.create_with_context(member).map_err(cannot_create)?;

    let (sender, incoming) = mpsc::unbounded_channel();
    let (result_tx, ended) = oneshot::channel();
    let polling = thread::Builder::new().name("idem-kafka".to_owned()).spawn(move || {
        // This thread parks while it is idle, so have the client wake it when something arrives.
        let poller = thread::current();
        client.set_nonempty_callback(move || poller.unpark());
        let result = client.context().run(&client, sender);
        // Drop the client here, before reporting the result. The drop leaves the consumer group, and blocks until that
        // is done.
        drop(client);
        result_tx.send(result).ok();
    });
    let poller = polling.map_err(Error::cannot("start a thread"))?.thread().clone();
    state.common.poller.set(poller).ok();
    Ok(Box::new(Subscription { incoming, ended, state }))
}

struct Subscription {
    /// The records from the polling thread. The channel needs no bound of its own, because each partition hands out a
    /// limited number of uncommitted records.
    incoming: mpsc::UnboundedReceiver<Result<Incoming, Error>>,
    /// Receives the result of the polling thread when it ends.
    ended: oneshot::Receiver<Result<(), Error>>,
    state: Arc<MemberState>,
}

impl Subscription {
    fn stop(&self) {
        self.state.stop.cancel();
        self.state.common.wake_poller();
    }

    /// Waits for the polling thread to end. Only the first call returns its error.
    async fn end(&mut self) -> Result<(), Error> {
        if self.ended.is_terminated() {
            return Ok(());
        }
        (&mut self.ended).await.map_err(Error::cannot("poll Kafka"))?
    }
}

impl Session for Subscription {
    fn next(&mut self) -> BoxFuture<'_, Result<Incoming, Error>> {
        Box::pin(async {
            if let Some(incoming) = self.incoming.recv().await {
                return incoming;
            }
            self.end().await?;
            Err(Error::cannot("poll Kafka")("the client has stopped"))
        })
    }

    /// Computes the backlog from the end offsets that the probe thread last fetched. This never fails, because an error
    /// would make the consumer reconnect, which does not fix a broker's fault. The probe reports such faults itself.
    fn backlog(&self) -> BoxFuture<'static, Result<u64, Error>> {
        let partitions = self.state.partitions();
        let backlog = partitions.values().map(Partition::backlog).fold(0, u64::saturating_add);
        Box::pin(async move { Ok(backlog) })
    }

    fn withheld(&self) -> u64 {
        let partitions = self.state.partitions();
        let withheld = partitions.values().map(|partition| partition.lag.withheld());
        withheld.fold(self.state.growth.unread(), u64::saturating_add)
    }

    fn close(mut self: Box<Self>) -> BoxFuture<'static, Result<(), Error>> {
        self.stop();
        Box::pin(async move {
            if self.state.faults.is_down() {
                return timeout(CLOSE_TIMEOUT, self.end()).await.unwrap_or(Ok(()));
            }
            self.end().await
        })
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.state.faults.end();
        self.stop();
    }
}
