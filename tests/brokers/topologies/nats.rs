//! The service on a NATS cluster.
