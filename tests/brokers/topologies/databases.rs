//! The service on databases that fail over, and behind poolers.
