//! What the verification of a webhook returns.

/// What a verified request says about itself. Each part has 1 to 255 bytes.
#[derive(Debug, Clone)]
#[must_use]
pub struct Verified {
    pub(super) id: String,
    pub(super) kind: String,
    pub(super) key: Option<String>,
}

impl Verified {
    /// A message with the sender's id, which is the same in each retry, and the type that routes are matched against.
    pub fn new(id: impl Into<String>, kind: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            kind: kind.into(),
            key: None,
        }
    }

    /// Messages with the same key run one after the other, in the order of their arrival.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }
}

/// Why a request is not stored. The text is sent to the client.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rejection {
    /// The signature is missing, wrong or too old. The answer is 401.
    Unauthorized(&'static str),
    /// The request is authentic, but cannot be read. The answer is 400.
    Malformed(String),
}
