//! Effects outside the database.

pub(crate) mod answer;
pub(crate) mod content;
pub(crate) mod effect;
pub(crate) mod entry;
pub(crate) mod filter;
pub(crate) mod guard;
pub(crate) mod key;
pub(crate) mod ledger;
mod letters;
pub(crate) mod names;
pub(crate) mod next;
pub(crate) mod places;
pub(crate) mod provider;
pub(crate) mod record;
pub(crate) mod resolve;
pub(crate) mod statements;
pub(crate) mod trace;

pub use crate::protocol::line::EffectSource;
pub use answer::{Failed, Found};
pub use effect::{Call, Effect};
pub use entry::{Entry, Status};
pub use filter::Filter;
pub use key::{EffectKey, InvalidEffectKey, set_namespace};
pub use ledger::{Ledger, Settled};
pub use provider::Provider;
