//! Publishers for the relay of idem's outbox.
