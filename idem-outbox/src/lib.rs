#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]

// Import the runtime as `idem`, so that this crate uses the same paths as users do.
#[allow(
    unused_extern_crates,
    reason = "only the publishers use it, and each is behind a feature"
)]
extern crate idem_runtime as idem;

#[cfg(any(
    feature = "rabbitmq",
    feature = "kafka",
    feature = "nats",
    feature = "redis",
    feature = "sqs"
))]
mod headers;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "nats")]
mod nats;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
#[cfg(any(feature = "rabbitmq", feature = "kafka", feature = "nats", feature = "redis"))]
mod reconnecting;
#[cfg(feature = "redis")]
mod redis;
#[cfg(feature = "sqs")]
mod sqs;
#[cfg(feature = "rabbitmq")]
mod throttle;

/// The client that [`Redis`] takes, in the version that this crate uses.
#[cfg(feature = "redis")]
pub use ::redis as redis_client;
/// The client whose options [`Nats`] takes, in the version that this crate uses.
#[cfg(feature = "nats")]
pub use async_nats;
/// The client that [`Sqs`] takes, in the version that this crate uses.
#[cfg(feature = "sqs")]
pub use aws_sdk_sqs;

#[cfg(feature = "kafka")]
pub use kafka::Kafka;
#[cfg(feature = "nats")]
pub use nats::Nats;
#[cfg(feature = "rabbitmq")]
pub use rabbitmq::RabbitMq;
#[cfg(feature = "redis")]
pub use redis::Redis;
#[cfg(feature = "sqs")]
pub use sqs::Sqs;
