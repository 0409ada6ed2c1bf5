//! Idempotent consumers for sqlx.
//!
#![cfg_attr(all(doc, not(doctest)), doc = idem_macros::__page!(README))]
//!
//! # Which API to use
//!
//! | To | Use | Or, if |
//! |---|---|---|
//! | handle a message once | [`#[idempotent]`](macro@idempotent) on `&pool` | the consumer's name is only known at run time: [`once`](once()); you need options with that: [`Delivery`]; you must commit yourself: [`claim`](claim()) |
//! | save round trips in your own loop | a [`Worker`] in place of `&pool` | each message has its own task: [`Workers`](delivery::Workers); the work is one statement on PostgreSQL: `Delivery::execute`; the same duplicates keep arriving: `Memory` |
//! | let messages share a transaction | the argument `coalesce` | one statement can do the work for many: the argument `each`, called through [`batch`](batch()); you cannot use the attribute: [`Batch`]; your own writes must commit with them: [`begin`](begin()) |
//! | consume from a broker | `Service::broker` | you need an order or other settings: `Service::broker_with`; the queue has its own routes: `Service::consume`; you run no service: `Consumer::run` |
#![cfg_attr(docsrs, feature(doc_cfg))]
#![allow(rustdoc::invalid_rust_codeblocks, reason = "the guide quotes parts of programs")]
#![allow(
    rustdoc::redundant_explicit_links,
    reason = "the guide's links also have to work as Markdown"
)]

pub use idem_macros::{effect, idempotent};
#[cfg(feature = "memory")]
pub use idem_runtime::Memory;
#[cfg(feature = "tls")]
pub use idem_runtime::install_tls_provider;
pub use idem_runtime::observe;
#[cfg(feature = "testing")]
pub use idem_runtime::testing;
pub use idem_runtime::{
    Backend, Batch, BatchOutcome, Claimed, DeadLetters, Delivery, Error, InFlight, Isolation, KafkaKey, Key, Outcome,
    Policy, Pruner, Received, Source, Tenant, Tx, Unprepared, Verdict, Worker, batch, begin, claim, coalescing, commit,
    delivery, doctor, error, health, is_transient, message, migrate, once, operator, retry, savepoint, sql, transience,
};
#[cfg(feature = "declarations")]
pub use idem_runtime::{Declare, declarations, declare};
#[cfg(feature = "outbox")]
pub use idem_runtime::{Event, Outbox, publish};

pub mod prelude;

/// A whole service: routes, extractors, the inbox, health and the test harness. Start with [`Service`](service::Service).
///
/// [The reference] covers replays, batches under an order, the fast path on PostgreSQL, and the finding `duplicates`.
///
/// [The reference]: idem_consume::service
#[cfg(feature = "service")]
pub mod service {
    pub use idem_consume::Error;
    pub use idem_consume::inbox::{Inbox, Split, Waiting};
    pub use idem_consume::service::*;
}

/// The loop that reads one queue, for when a [`Service`](crate::service::Service)'s defaults do not fit.
#[cfg(feature = "service")]
pub mod consumer {
    #[cfg(feature = "contract")]
    pub use idem_consume::contract;
    pub use idem_consume::inbox::Source;
    pub use idem_consume::{
        Arrival, Broker, Consumer, Control, Error, Finding, Health, Id, IdFn, Limit, Message, Order, custom, testing,
    };
}

/// Receives signed webhooks. Start with [`Webhook`](webhook::Webhook).
#[cfg(feature = "webhooks")]
pub mod webhook {
    pub use idem_consume::inbox::{Acceptance, Rejection, Verified, Webhook};
    pub use idem_consume::service::TenantId;
}

/// `Idempotency-Key` for axum: a repeated request gets the first one's response.
#[cfg(feature = "http")]
pub mod http {
    pub use idem_axum::*;
}

/// The web console, to serve on a service's admin port or in your own router. [The reference] lists its pages and limits.
///
/// [The reference]: idem_console
#[cfg(feature = "console")]
pub mod console {
    pub use idem_console::*;
}

/// SeaORM on a handler's transaction.
#[cfg(any(feature = "sea-orm-postgres", feature = "sea-orm-mysql", feature = "sea-orm-sqlite"))]
pub mod sea_orm {
    pub use idem_sea_orm::*;
}

/// Consumes from Kafka, and publishes to it. [The reference] has the details.
///
/// [The reference]: idem_consume::kafka
#[cfg(feature = "kafka")]
pub mod kafka {
    pub use idem_consume::kafka::*;
    pub use idem_outbox::Kafka;
}

/// Consumes from NATS JetStream, and publishes to it. [The reference] has the details.
///
/// [The reference]: idem_consume::nats
#[cfg(feature = "nats")]
pub mod nats {
    pub use idem_consume::async_nats;
    pub use idem_consume::nats::*;
    pub use idem_outbox::Nats;
}

/// Consumes from RabbitMQ, and publishes to it. [The reference] has the details.
///
/// [The reference]: idem_consume::rabbitmq
#[cfg(feature = "rabbitmq")]
pub mod rabbitmq {
    pub use idem_consume::rabbitmq::*;
    pub use idem_outbox::RabbitMq;
}

/// Consumes from Redis Streams, and publishes to them. [The reference] has the details.
///
/// [The reference]: idem_consume::redis
#[cfg(feature = "redis")]
pub mod redis {
    pub use idem_consume::redis::*;
    pub use idem_consume::redis_client;
    pub use idem_outbox::Redis;
}

/// Consumes from Amazon SQS, and publishes to it. [The reference] has the details.
///
/// [The reference]: idem_consume::sqs
#[cfg(feature = "sqs")]
pub mod sqs {
    pub use idem_consume::aws_sdk_sqs;
    pub use idem_consume::sqs::*;
    pub use idem_outbox::Sqs;
}

/// Declares a module whose documentation is the guide's chapter of the same name. Only rustdoc reads the chapter.
macro_rules! chapter {
    ($name:ident $(, $($item:item)+)?) => {
        #[cfg_attr(all(doc, not(doctest)), doc = idem_macros::__page!($name))]
        #[cfg_attr(any(not(doc), doctest), doc = "A chapter of the guide.")]
        pub mod $name {
            $($($item)+)?
        }
    };
}

chapter!(arguments);
chapter! {
    effects,
    #[cfg(feature = "effects")]
    pub use idem_runtime::effects::*;
}
chapter! {
    failures,
    pub use idem_runtime::failures::*;
}
chapter! {
    inbox,
    #[cfg(feature = "outbox")]
    pub use idem_runtime::inbox::*;
}
chapter! {
    outbox,
    #[cfg(feature = "outbox")]
    pub use idem_runtime::outbox::*;
}
chapter! {
    retention,
    pub use idem_runtime::retention::*;
    // By name, because the glob loses their feature's badge on docs.rs.
    #[cfg(feature = "postgres")]
    pub use idem_runtime::retention::{DayTable, Days};
}

#[doc = include_str!("replicas.md")]
pub mod replicas {
    #[cfg(feature = "outbox")]
    pub use idem_runtime::replicas::*;
}

#[doc = include_str!("clusters.md")]
pub mod clusters {}

#[doc = include_str!("limits.md")]
pub mod limits {}

#[cfg_attr(all(doc, not(doctest)), doc = idem_macros::__page!(index))]
#[cfg_attr(any(not(doc), doctest), doc = "The guide.")]
pub mod guide {
    chapter!(attribute);
    chapter!(attribute_in_production);
    chapter!(brokers);
    chapter!(comparison);
    chapter!(console);
    chapter!(converting);
    chapter!(databases);
    chapter!(defaults);
    chapter!(deploying);
    chapter!(errors);
    chapter!(fairness);
    chapter!(features);
    chapter!(going_faster);
    chapter!(how_it_works);
    chapter!(idempotency_keys);
    chapter!(incidents);
    chapter!(keys);
    chapter!(measurements);
    chapter!(observing);
    chapter!(production);
    chapter!(promises);
    chapter!(quick_start);
    chapter!(repairs);
    chapter!(service);
    chapter!(testing);
    chapter!(testing_handlers);
    chapter!(upgrading);
    chapter!(webhooks);
    chapter!(workers);
}

/// Each chapter under the name of its file, for the links between them.
#[cfg(doc)]
mod chapters {
    pub(crate) use crate::guide::{self as index, *};
    pub(crate) use crate::{arguments, effects, failures, inbox, outbox, retention};
}

/// The items behind features that chapters link to. Without its feature, such a link leads to the list of features.
#[cfg(doc)]
mod optional {
    macro_rules! targets {
        ($($feature:literal: $name:ident in $($module:ident)::+,)+) => {$(
            #[cfg(feature = $feature)]
            pub(crate) use $($module)::+::$name;
            #[cfg(not(feature = $feature))]
            pub(crate) use crate::guide::features as $name;
        )+};
    }

    targets! {
        "console": Access in crate::console,
        "declarations": declarations in crate,
        "effects": Ledger in crate::effects,
        "http": endpoint in crate::http,
        "kafka": kafka in idem_consume,
        "nats": nats in idem_consume,
        "outbox": Event in crate,
        "rabbitmq": rabbitmq in idem_consume,
        "redis": redis in idem_consume,
        "service": Inbox in crate::service,
        "service": Router in crate::service,
        "service": custom in crate::consumer,
        "sqs": sqs in idem_consume,
    }
}

#[doc(hidden)]
pub use idem_runtime::expansion as __private;
#[doc(hidden)]
pub use idem_runtime::internal;
