//! The result of one run of a delivery, and the decision to run it again after a conflict with another transaction.

use crate::delivery::outcome::{BatchOutcome, Outcome};
use crate::error::Error;
use crate::error::transient::is_conflict;
use crate::util::backoff;

/// Converts the library's errors to the handler's.
pub type Failed<E> = fn(Error) -> E;

/// The result of a run.
pub struct Ended<T, E> {
    pub(super) result: Result<Outcome<T>, Origin<E>>,
    /// For a batch, whether each message was new, and not a duplicate.
    pub(super) fresh: Vec<bool>,
    pub(super) failed: Failed<E>,
    pub(super) may_run_again: bool,
}

/// Whether the error that ended a run came from the library or from the body.
pub(super) enum Origin<E> {
    Library(Error),
    Body(E),
}

impl<T, E> Ended<T, E> {
    pub(super) fn new(failed: Failed<E>) -> Self {
        Self {
            result: Ok(Outcome::Duplicate),
            fresh: Vec::new(),
            failed,
            may_run_again: false,
        }
    }

    pub(super) fn with(mut self, result: Result<Outcome<T>, Error>) -> Self {
        self.result = result.map_err(Origin::Library);
        self
    }

    /// What the caller of the handler gets.
    pub fn outcome(self) -> Result<Outcome<T>, E> {
        self.result.map_err(|origin| match origin {
            Origin::Library(error) => (self.failed)(error),
            Origin::Body(error) => error,
        })
    }

    /// What the caller of a handler with `keep_type` gets: `Ok(())` for a processed message and a duplicate alike.
    pub fn without_outcome(self) -> Result<T, E>
    where
        T: Unit,
    {
        self.outcome().map(|_| T::UNIT)
    }

    /// What the caller of a handler with `each` gets.
    pub fn outcome_of_batch(mut self) -> Result<BatchOutcome<T>, E> {
        let mut fresh = std::mem::take(&mut self.fresh);
        let outcome = self.outcome()?;
        // A batch of one message is delivered as a single message, which leaves `fresh` empty. Add its entry if it was
        // processed.
        if fresh.is_empty() && outcome.is_processed() {
            fresh.push(true);
        }
        Ok(BatchOutcome::new(&fresh, outcome.value()))
    }
}

/// How often a delivery may run again, and after which errors.
pub struct Retries<E> {
    backoff: backoff::Retries,
    is_conflict: fn(&E) -> bool,
}

impl<E> Retries<E> {
    pub fn new(retries: u32, is_conflict: fn(&E) -> bool) -> Self {
        Self {
            backoff: backoff::Retries::new(retries),
            is_conflict,
        }
    }

    /// Waits before the next run and returns `None`, or returns the result if there is no next run.
    pub async fn over<T>(&mut self, ended: Ended<T, E>) -> Option<Ended<T, E>> {
        let is_conflict = match &ended.result {
            Ok(_) => false,
            Err(Origin::Library(error)) => is_conflict(error),
            Err(Origin::Body(error)) => (self.is_conflict)(error),
        };
        if !(ended.may_run_again && is_conflict && self.backoff.is_left()) {
            return Some(ended);
        }
        drop(ended);
        self.backoff.wait().await;
        None
    }
}

/// Requires that a `T` can be passed by value in code that may run again. `T` is not `Self`, because rustc would then
/// replace the advice with a fix that is wrong in a quoted expression.
#[diagnostic::on_unimplemented(
    message = "this code may run again, so it cannot consume a `{T}` from outside",
    label = "borrow it with `&`, or add `.clone()`",
    note = "`retries` and `coalesce` may repeat the body, and an effect may repeat its `read`"
)]
pub trait Reusable<T: ?Sized, Kind> {}

#[diagnostic::do_not_recommend]
impl<T: Copy> Reusable<T, ()> for () {}

/// A mutable reference is reborrowed, not moved.
#[diagnostic::do_not_recommend]
impl<T: ?Sized> Reusable<&mut T, bool> for () {}

/// Requires that the value can be used again. Takes a pointer, because a field of a packed struct cannot be borrowed.
pub fn reusable<T: ?Sized, Kind>(_: *const T)
where
    (): Reusable<T, Kind>,
{
}

/// Requires that an effect's result `T` is `Clone`. `T` is not `Self`, for the same reason as in [`Reusable`].
#[diagnostic::on_unimplemented(
    message = "the body may run again, so each run needs its own clone of this `mut` result",
    label = "implement `Clone` for `{T}`, or remove `mut`",
    note = "`retries` may repeat the body"
)]
pub trait CloneForRun<T> {
    fn clone_for_run(result: &T) -> T;
}

#[diagnostic::do_not_recommend]
impl<T: Clone> CloneForRun<T> for () {
    fn clone_for_run(result: &T) -> T {
        result.clone()
    }
}

/// Clones an effect's result for one run of the body. Takes a mutable reference, because rustc would otherwise warn
/// that the parameter's `mut` is unused.
pub fn clone_for_run<T>(result: &mut T) -> T
where
    (): CloneForRun<T>,
{
    <()>::clone_for_run(result)
}

/// Limits the attribute's flag `keep_type` to handlers that return `Result<(), E>`.
///
/// With that flag, a handler keeps its declared return type instead of returning an `Outcome`. It then has to return
/// a value for a duplicate too, whose body does not run. Only `()` can be made up like that, so only `()` implements
/// this trait, and any other type gets the compile error below.
#[diagnostic::on_unimplemented(
    message = "a duplicate does not run the body, so it has no `{Self}` to return",
    label = "needs a handler that returns `Result<(), E>`",
    note = "leave `keep_type` out, and call the handler from a function that matches its `Outcome`; with `replay`, a duplicate gets the first delivery's value"
)]
pub trait Unit {
    /// The value that the caller gets, whether or not the body ran.
    const UNIT: Self;
}

#[diagnostic::do_not_recommend]
impl Unit for () {
    const UNIT: Self = ();
}
