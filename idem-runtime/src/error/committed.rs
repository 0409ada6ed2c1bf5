//! A claim that its own body has committed before it failed, and the error that reports this.

use std::error::Error as StdError;

use crate::error::Error;
use crate::error::find::EndedEarly;

/// A claim that stands for work which is not done, or only in part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommittedClaim {
    pub(crate) consumer: String,
    /// `None` stands for the claims of a whole batch.
    pub(crate) key: Option<String>,
}

impl CommittedClaim {
    /// Finds the claim that an error, or one of its sources, reports.
    pub(crate) fn find(error: &(dyn StdError + 'static)) -> Option<Self> {
        let Error::ClaimCommitted { consumer, key, .. } = Error::find_certain(error)? else {
            return None;
        };
        Some(Self {
            consumer: consumer.clone(),
            key: key.clone(),
        })
    }

    pub(crate) fn error(&self) -> Error {
        let with_source = |source| Error::ClaimCommitted {
            consumer: self.consumer.clone(),
            key: self.key.clone(),
            source,
        };
        with_source(Some(Box::new(EndedEarly(with_source(None)))))
    }
}
