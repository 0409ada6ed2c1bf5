//! The service on Redis with replicas.
