//! What a process reports about itself to the other replicas of its service.

/// How a process presents itself to operators.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Replica {}
