//! Idempotent consumers for sqlx.
//!
#![cfg_attr(all(doc, not(doctest)), doc = idem_macros::__page!(README))]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![allow(rustdoc::invalid_rust_codeblocks, reason = "the guide quotes parts of programs")]

pub use idem_macros::{effect, idempotent};
#[cfg(feature = "memory")]
pub use idem_runtime::Memory;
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

// The paths of earlier releases. Rustdoc would show them if this glob were visible, so today's are named above.
#[doc(hidden)]
pub use idem_runtime::*;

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

/// Keeps the paths of chapters that have become part of another one.
macro_rules! merged {
    ($($name:ident)+ => $target:ident) => {$(
        #[doc = concat!("See [`", stringify!($target), "`](mod@crate::chapters::", stringify!($target), ").")]
        pub mod $name {}
    )+};
}

chapter!(arguments);
chapter!(clusters);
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
    replicas,
    #[cfg(feature = "outbox")]
    pub use idem_runtime::replicas::*;
}
chapter! {
    retention,
    pub use idem_runtime::retention::*;
    // By name, because the glob loses their feature's badge on docs.rs.
    #[cfg(feature = "postgres")]
    pub use idem_runtime::retention::{DayTable, Days};
}
merged!(frameworks => existing_code);

#[doc = include_str!("limits.md")]
pub mod limits {}

#[cfg_attr(all(doc, not(doctest)), doc = idem_macros::__page!(index))]
#[cfg_attr(any(not(doc), doctest), doc = "The guide.")]
pub mod guide {
    chapter!(application);
    chapter!(brokers);
    chapter!(comparison);
    chapter!(console);
    chapter!(deploying);
    chapter!(existing_code);
    chapter!(features);
    chapter!(how_it_works);
    chapter!(keys);
    chapter!(lifecycle);
    chapter!(observing);
    chapter!(other_brokers);
    chapter!(production);
    chapter!(proving);
    chapter!(quick_start);
    chapter!(recipes);
    chapter!(service);
    chapter!(speed);
    chapter!(tenants);
    chapter!(testing);
    chapter!(throughput);
    chapter!(upgrading);
    chapter!(webhooks);

    merged!(kafka nats rabbitmq redis sqs => brokers);
    merged!(faq => comparison);
    merged!(command_line => console);
    merged!(legacy_inbox migrations => existing_code);
    merged!(errors => failures);
    merged!(promises => how_it_works);
    merged!(rabbitmq_by_hand => other_brokers);
    merged!(jobs publishers => outbox);
    merged!(consumers messages => service);
}

/// Each chapter under the name of its file, for the links between them.
#[cfg(doc)]
mod chapters {
    pub(crate) use crate::guide::{self as index, *};
    pub(crate) use crate::{arguments, clusters, effects, failures, inbox, outbox, replicas, retention};
}

#[doc(hidden)]
pub use idem_runtime::expansion as __private;
