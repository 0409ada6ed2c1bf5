//! A broker of your own, for [`Consumer`](crate::Consumer) and the service.
//!
//! Implement [`CustomBroker`] and [`Session`], and your type is a [`Broker`](crate::Broker). The loop then does the
//! retries, the order, the dead letters, the bounds, the reconnecting and the health. The example `mqtt` is a whole
//! implementation. To test yours, enable the feature `contract`, implement its `Fixture`, and call `contract::check`.
//!
//! # What you guarantee
//!
//! 1. **A message comes again until it is acknowledged or postponed.** However a session ends, a later one gets its
//!    unsettled messages. Dropping a receipt settles nothing.
//! 2. **An acknowledgement covers one message.** They come in any order. If the broker wants them in order, or takes one
//!    for all before it, hold each back until those before it are there.
//! 3. **A session is one connection.** If that is lost, `next` fails, and the loop connects again. Do not reconnect
//!    within a session. Dropping a session ends its connection and its tasks.
//! 4. **A session keeps itself and its unsettled messages alive**, also while none of its methods is called. Send
//!    heartbeats and extend deadlines from a task.
//! 5. **A message is the same in every delivery**: its payload, headers, id, position and key. Hand over a malformed one
//!    too, so that it becomes a dead letter.
//! 6. **With [`Options::is_ordered`], messages with the same key arrive in order**, also when they come again, and no
//!    other session gets a key while this one has unsettled messages of it.
//!
//! When in doubt, deliver again: a duplicate does not take effect twice.
//!
//! # What the loop guarantees
//!
//! The loop acknowledges a message only after its transaction committed, or after its dead letter was stored. It passes
//! a receipt only to the session that made it. Every call but `next` has a timeout, so any future may be dropped; the
//! future of `next` is dropped only when the session ends. Calls run concurrently, but there is only one `next` at a
//! time.
//!
//! # Notes on some brokers
//!
//! This table follows the vendors' documentation, and **only MQTT is tested**. Prefer the producer's id as the key.
//!
//! | Broker | Fallback id | A message is a redelivery if | To retry later |
//! |---|---|---|---|
//! | MQTT, QoS 1, persistent session | none | always assume so | wait in the process |
//! | Google Pub/Sub | the topic and `messageId` | `deliveryAttempt` > 1, or missing | `modifyAckDeadline`, up to 10 minutes |
//! | Pulsar | the topic and the whole message id, with its batch index | always assume so | negative acknowledgement |
//! | Azure Service Bus, peek-lock | the entity and `SequenceNumber` | `DeliveryCount` > 1 | wait, then `abandon` |
//!
//! On Pulsar, leave the acknowledgement timeout off. On Service Bus, raise the delivery limit, which is 10 by default.
//!
//! MQTT takes acknowledgements in order, so a failing message soon blocks the others, and only one process can use a
//! client id. idem cannot see messages that the server drops, so on Mosquitto, set `persistence true` and raise
//! `max_queued_messages`.

mod adapter;
mod data;
mod traits;

pub use data::{Capabilities, Incoming, Options, Redelivery};
pub use traits::{BoxError, CustomBroker, Session};
