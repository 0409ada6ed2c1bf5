//! Passes one value at a time between two tasks. Unlike a channel, it lets the sender take back a value that was not
//! received. That is how a transaction that several deliveries share gets its connection back from a delivery that is
//! no longer polled.

use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

pub(crate) struct Mailbox<T>(Mutex<MailboxState<T>>);

struct MailboxState<T> {
    value: Option<T>,
    receiver: Option<Waker>,
    is_closed: bool,
}

/// These methods return a replaced value instead of dropping it under the lock, because dropping a value may send
/// another.
impl<T> Mailbox<T> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(MailboxState {
            value: None,
            receiver: None,
            is_closed: false,
        }))
    }

    /// Stores the value. Returns the value that it replaces, or returns this one if the mailbox is closed.
    pub(crate) fn send(&self, value: T) -> Option<T> {
        let mut state = self.0.lock();
        if state.is_closed {
            return Some(value);
        }
        let earlier = state.value.replace(value);
        let receiver = state.receiver.take();
        drop(state);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
        earlier
    }

    /// Refuses all further values, and returns the one that was not received.
    pub(crate) fn close(&self) -> Option<T> {
        let mut state = self.0.lock();
        state.is_closed = true;
        let value = state.value.take();
        let receiver = state.receiver.take();
        drop(state);
        if let Some(receiver) = receiver {
            receiver.wake();
        }
        value
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }

    /// Ready once there is a value, which stays in the mailbox, or once the mailbox is closed.
    pub(crate) fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        if state.value.is_some() || state.is_closed {
            return Poll::Ready(());
        }
        match &mut state.receiver {
            Some(receiver) => receiver.clone_from(context.waker()),
            None => state.receiver = Some(context.waker().clone()),
        }
        Poll::Pending
    }

    /// The next value, or `None` if the mailbox is closed.
    pub(crate) async fn receive(&self) -> Option<T> {
        std::future::poll_fn(|context| self.poll_ready(context)).await;
        self.0.lock().value.take()
    }
}
