//! What most programs need: `use idem::prelude::*;`.
//!
//! `Json` and `State` are axum's, which work in the handlers of both messages and requests.

#[cfg(feature = "service")]
#[doc(no_inline)]
pub use axum::{
    Json,
    extract::{FromRef, State},
};
#[cfg(feature = "mysql")]
pub use idem_runtime::expansion::MySql;
#[cfg(feature = "postgres")]
pub use idem_runtime::expansion::Postgres;
#[cfg(feature = "sqlite")]
pub use idem_runtime::expansion::Sqlite;

#[cfg(feature = "outbox")]
#[doc(no_inline)]
pub use crate::Event;
#[cfg(feature = "http")]
#[doc(no_inline)]
pub use crate::http::{IdempotencyKey, Reply, endpoint};
#[cfg(feature = "webhooks")]
#[doc(no_inline)]
pub use crate::webhook::Webhook;
#[doc(no_inline)]
pub use crate::{Outcome, Tx, idempotent};
#[cfg(feature = "service")]
#[doc(no_inline)]
pub use crate::{
    consumer::Id,
    service::{Inbox, MessageId, Service},
};
