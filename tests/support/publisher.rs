//! A receiver of events, for tests of what an operator sees of the outbox.

use std::sync::Mutex;

use idem::outbox::{Outgoing, PublishError, Publisher};

/// Refuses the events of one topic, and keeps the payloads of the others.
#[derive(Debug)]
pub struct Picky {
    topic: &'static str,
    payloads: Mutex<Vec<String>>,
}

impl Picky {
    /// With an empty topic, it takes everything.
    #[must_use]
    pub fn refusing(topic: &'static str) -> Self {
        Self {
            topic,
            payloads: Mutex::default(),
        }
    }

    /// What it has confirmed, in order.
    #[must_use]
    pub fn payloads(&self) -> Vec<String> {
        self.payloads.lock().unwrap().clone()
    }
}

impl Publisher for Picky {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        if event.topic() == self.topic {
            return Err(PublishError::refused("no route to a secret queue"));
        }
        let payload = String::from_utf8_lossy(event.payload()).into_owned();
        self.payloads.lock().unwrap().push(payload);
        Ok(())
    }
}
