//! Keeps an effect's result that the body declares as `mut`, for a handler with `coalesce`.
//!
//! A shared transaction may run the body again, which must not find the result as its previous run has left it. So each
//! run gets a clone. If the type has none, the handler shares no transaction, and its one run gets the result itself.

use std::marker::PhantomData;
use std::ops::Deref;

/// Clones a `T`, if that is possible.
pub(crate) type CloneFn<T> = Option<fn(&T) -> T>;

/// The expansion calls `cloner(&mut result).find()`. Method resolution derefs to `NoCloner` unless `T` is `Clone`. The
/// reference is mutable, because rustc would otherwise warn that the parameter's `mut` is unused.
pub fn cloner<T>(_: &mut T) -> Cloner<T> {
    Cloner(NoCloner(PhantomData))
}

pub struct Cloner<T>(NoCloner<T>);

pub struct NoCloner<T>(PhantomData<fn(&T) -> T>);

impl<T: Clone> Cloner<T> {
    #[allow(
        clippy::unused_self,
        clippy::unnecessary_wraps,
        reason = "the receiver selects the method"
    )]
    pub fn find(&self) -> CloneFn<T> {
        Some(T::clone)
    }
}

impl<T> NoCloner<T> {
    #[allow(clippy::unused_self, reason = "the receiver selects the method")]
    pub fn find(&self) -> CloneFn<T> {
        None
    }
}

impl<T> Deref for Cloner<T> {
    type Target = NoCloner<T>;

    fn deref(&self) -> &NoCloner<T> {
        &self.0
    }
}

/// An effect's result, until the body's runs are over.
pub struct Kept<T> {
    pub(super) result: Option<T>,
    pub(super) clone: CloneFn<T>,
}

impl<T> Kept<T> {
    /// Returns the result for one run of the body.
    pub fn for_run(&mut self) -> T {
        let result = match self.clone {
            Some(clone) => self.result.as_ref().map(clone),
            None => self.result.take(),
        };
        result.unwrap_or_else(|| unreachable!("a body runs only once outside a shared transaction"))
    }
}
