//! NATS JetStream, through [`async_nats`]. The guide has [a chapter](idem::guide::nats) on it.

mod acks;
mod pull;
mod session;
mod stream;
mod topology;

pub use stream::Stream;
