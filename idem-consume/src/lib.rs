#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(all(
        feature = "rabbitmq",
        feature = "kafka",
        feature = "nats",
        feature = "redis",
        feature = "sqs",
        feature = "opentelemetry"
    )),
    allow(dead_code, reason = "each feature uses some of it")
)]

// Import the runtime as `idem`, so that this crate uses the same paths as users do.
extern crate idem_runtime as idem;

mod brokers;
mod consumer;
mod delivery;
mod error;
mod gather;
mod health;
pub mod inbox;
mod log;
mod message;
mod overlap;
mod replicas;
pub mod service;
mod stop;
pub mod testing;

/// The client that [`redis::Stream`] takes, in the version that this crate uses.
#[cfg(feature = "redis")]
pub use ::redis as redis_client;
/// The client whose options [`nats::Stream`] takes, in the version that this crate uses.
#[cfg(feature = "nats")]
pub use async_nats;
/// The client that [`sqs::Queue`] takes, in the version that this crate uses.
#[cfg(feature = "sqs")]
pub use aws_sdk_sqs;

#[cfg(feature = "contract")]
pub use brokers::contract;
#[cfg(feature = "kafka")]
pub use brokers::kafka;
#[cfg(feature = "nats")]
pub use brokers::nats;
#[cfg(feature = "rabbitmq")]
pub use brokers::rabbitmq;
#[cfg(feature = "redis")]
pub use brokers::redis;
#[cfg(feature = "sqs")]
pub use brokers::sqs;
pub use brokers::{Broker, custom};
pub use consumer::Consumer;
pub use consumer::control::Control;
pub use delivery::entrance::Limit;
pub use error::Error;
pub use health::finding::Finding;
pub use health::status::Health;
pub use inbox::Inbox;
pub use message::Message;
pub use message::id::{Arrival, Id, IdFn};
pub use message::order::Order;
pub use service::Service;
