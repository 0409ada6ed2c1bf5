//! The two traits that a broker of the user's implements.

use std::time::Duration;

use idem::Received;

use super::data::{Capabilities, Incoming, Options, Redelivery};

/// Any error. Its text goes to the health and the log, so leave out passwords.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The settings of one queue, topic or subscription. [The module](crate::custom) says what it has to guarantee.
pub trait CustomBroker: Send + Sync + 'static {
    /// One connection to it.
    type Session: Session;

    /// Connects, and starts to receive. Only an error of the very first call ends the consumer.
    fn connect(&self, options: Options) -> impl Future<Output = Result<Self::Session, BoxError>> + Send;

    /// What identifies and orders the messages. Default: nothing.
    fn capabilities(&self) -> Capabilities {
        Capabilities::new()
    }

    /// The broker's settings, for the doctor to compare with the handlers. It must change nothing. Default: `None`, for
    /// which the doctor warns that it cannot compare them.
    fn redelivery(&self) -> impl Future<Output = Result<Option<Redelivery>, BoxError>> + Send {
        async { Ok(None) }
    }
}

/// One connection to a [`CustomBroker`].
pub trait Session: Send + Sync + 'static {
    /// What the session needs to settle one delivery, such as its tag.
    type Receipt: Send + Sync + 'static;

    /// Waits for the next message. It is not called while the consumer is full. An error ends the session.
    fn next(&self) -> impl Future<Output = Result<(Incoming, Self::Receipt), BoxError>> + Send;

    /// Lets the broker forget this message, at the latest in `close`. An error ends the session.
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
