//! Records what each handler declares, such as its key and its effects, so that a starting program can be checked for
//! unsafe changes.
//!
//! A `Service` makes that comparison by itself, and any other program calls [`declare`](crate::declare()). [`Records`]
//! reads what is recorded, as the console and `idem status` do. `operator::Actions` accepts changes, and names owners.

pub(crate) mod checks;
mod comparison;
pub(crate) mod declaration;
mod facts;
pub(crate) mod hazard;
mod history;
mod lost_routes;
mod plan;
pub(crate) mod program;
pub(crate) mod record;
mod refusal;
mod rules;
pub(crate) mod start;
mod survey;
pub(crate) mod table;

pub use crate::declarations::record::{Change, Owner};
pub use crate::declarations::refusal::{DeclareError, Refusal};
pub use crate::declarations::survey::{Records, Summary};
#[doc(hidden)]
pub use crate::declarations::{
    declaration::{Address, Route, Switch},
    lost_routes::FormerRoute,
    program::Program,
    rules::senders::split_sender,
    start::Started,
};
