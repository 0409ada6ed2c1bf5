#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(all(
        feature = "rabbitmq",
        feature = "kafka",
        feature = "nats",
        feature = "redis",
        feature = "sqs"
    )),
    allow(dead_code, reason = "each broker uses some of it")
)]

mod admission;
mod broker;
mod consumer;
mod control;
mod delivery;
mod doctor;
mod error;
mod finding;
mod handler;
mod id;
#[cfg(feature = "kafka")]
pub mod kafka;
#[cfg(any(feature = "nats", feature = "redis", feature = "sqs"))]
mod lease;
mod message;
#[cfg(feature = "nats")]
pub mod nats;
#[cfg(feature = "rabbitmq")]
pub mod rabbitmq;
#[cfg(feature = "redis")]
pub mod redis;
mod sessions;
#[cfg(feature = "sqs")]
pub mod sqs;
pub mod testing;

/// The client whose options [`nats::Stream`] takes, in the version that this crate uses.
#[cfg(feature = "nats")]
pub use async_nats;
/// The client that [`sqs::Queue`] takes, in the version that this crate uses.
#[cfg(feature = "sqs")]
pub use aws_sdk_sqs;

pub use admission::Limit;
pub use broker::Broker;
pub use consumer::Consumer;
pub use control::{Control, Health};
pub use error::Error;
pub use finding::Finding;
pub use id::{Id, Order};
pub use message::Message;
