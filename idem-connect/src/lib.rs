//! How `idem-consume` and `idem-outbox` connect to brokers. Do not use this crate directly: any release may change it.

#[cfg(feature = "kafka")]
#[doc(hidden)]
pub mod kafka;
#[cfg(feature = "nats")]
#[doc(hidden)]
pub mod nats;
#[cfg(feature = "rabbitmq")]
#[doc(hidden)]
pub mod rabbitmq;
#[cfg(feature = "redis")]
#[doc(hidden)]
pub mod redis;
#[cfg(any(feature = "kafka", feature = "nats", feature = "rabbitmq", feature = "redis"))]
#[doc(hidden)]
pub mod tls;
