//! The message whose handler uses a [`Queue`](crate::inbox::Queue).

use std::sync::Arc;

use crate::event::draft::Event;
use crate::event::headers::{CAUSATION_ID, from_key};

/// The message whose handler has got the inbox as a parameter.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The message's id.
    pub message_id: Arc<str>,
}

impl Caller {
    /// Names the message as the cause of a job, by which an erasure finds that job.
    pub(super) fn cause(&self, job: &mut Event) {
        if let Ok(draft) = &mut job.0 {
            draft.or_header(CAUSATION_ID, Some(&from_key(&self.message_id)));
        }
    }
}
