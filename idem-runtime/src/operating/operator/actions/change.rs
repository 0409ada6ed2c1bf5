//! `Change`, through which the console and the command line show and apply a plan for many rows.

use futures_util::future::BoxFuture;

use crate::backend::Backend;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::outcome::{ActionError, Applied, Disposition};

/// A function that is told what has become of some items, once that is committed.
pub type Progress<'a> = &'a mut (dyn FnMut(&[(i64, Disposition)]) + Send);

/// A plan that changes many rows in steps.
pub trait Change {
    /// Describes the change for an operator who has to confirm it.
    fn preview(&self) -> Preview;

    /// Changes the rows that are still as the plan saw them. After an error, some may have been changed.
    fn apply<'a, DB: Backend>(
        &'a self,
        actions: &'a Actions<DB>,
        progress: Progress<'a>,
    ) -> BoxFuture<'a, Result<Applied, ActionError>>;
}

/// What a [`Change`] would do. In its sentences, backticks mark code.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Preview {
    /// The word on the button, such as `Drop`.
    pub verb: &'static str,
    /// What an item is afterwards, such as `dropped`.
    pub done: &'static str,
    /// What an item is called, such as `event`.
    pub noun: &'static str,
    /// How many items the plan has.
    pub selected: u64,
    /// Whether the change deletes data.
    pub deletes: bool,
    /// What follows from the change.
    pub consequences: Vec<String>,
    /// The consequences that may cost money.
    pub warnings: Vec<String>,
}
