//! The two traits that a custom broker implements.

use std::time::Duration;

use idem::Received;

use super::data::{Capabilities, Incoming, Options, Redelivery};

/// Any error. Its text goes to the health and the log, so leave out passwords.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The settings of one queue, topic or subscription. [The module](crate::custom) says what it has to guarantee.
pub trait CustomBroker: Send + Sync + 'static {
    /// The type of one connection to this broker.
    type Session: Session;

    /// Connects, and starts to receive. If the first call fails, the consumer returns the error. Later failures are
    /// retried.
    fn connect(&self, options: Options) -> impl Future<Output = Result<Self::Session, BoxError>> + Send;

    /// Returns which kinds of id and order the messages have. Default: none.
    fn capabilities(&self) -> Capabilities {
        Capabilities::new()
    }

    /// Reads the broker's redelivery settings, which the doctor compares with the handlers. This must change nothing on
    /// the broker. Default: `None`, for which the doctor warns that it cannot compare them.
    fn redelivery(&self) -> impl Future<Output = Result<Option<Redelivery>, BoxError>> + Send {
        async { Ok(None) }
    }
}

/// One connection to a [`CustomBroker`].
pub trait Session: Send + Sync + 'static {
    /// What the session needs to settle one delivery, such as its tag.
    type Receipt: Send + Sync + 'static;

    /// Waits for the next message. The loop does not call this while its prefetch or `max_bytes` is used up. An error
    /// ends the session.
    fn next(&self) -> impl Future<Output = Result<(Incoming, Self::Receipt), BoxError>> + Send;

    /// Acknowledges the message. The acknowledgement may be buffered, but must be sent at the latest in `close`. An
    /// error ends the session.
    fn acknowledge(&self, receipt: &Self::Receipt) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Asks the broker how many messages are ready for this session: not those that are delivered, delayed, or another
    /// consumer's to take. Any positive number will do for "some". An error ends the session.
    ///
    /// The loop asks when nothing has arrived for a while, to tell an idle consumer from a dead one. So if the broker
    /// has no such number, still wait for an answer from it, and return 0. The health then finds a dead connection, but
    /// not a broker that withholds its messages.
    fn backlog(&self) -> impl Future<Output = Result<u64, BoxError>> + Send;

    /// Sends the acknowledgements that are left, and disconnects. After a failure, the session is dropped instead.
    fn close(&self) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Has the broker deliver the message again after this delay, with this [`attempt`](Incoming::attempt). Return
    /// `true` only once the broker has agreed. After `false` or an error, the message must still be unsettled: it waits
    /// in the process, or the loop asks for a shorter delay. Default: `false`.
    fn postpone(
        &self,
        receipt: &Self::Receipt,
        attempt: u32,
        after: Duration,
    ) -> impl Future<Output = Result<bool, BoxError>> + Send {
        let _ = (receipt, attempt, after);
        async { Ok(false) }
    }

    /// Copies a dead letter that is too large for the table to a dead-letter queue. Return `true` only once the broker
    /// has confirmed the copy, since the message is then acknowledged. After `false` or an error, the loop holds the
    /// message, says so in the health, and tries again. Default: `false`.
    fn forward(
        &self,
        receipt: &Self::Receipt,
        letter: &Received,
        reason: &str,
    ) -> impl Future<Output = Result<bool, BoxError>> + Send {
        let _ = (receipt, letter, reason);
        async { Ok(false) }
    }
}
