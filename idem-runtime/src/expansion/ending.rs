//! The compile errors for a `tx.commit()` or `tx.rollback()` in a handler's body.

use std::future::{Ready, ready};

/// Has the methods that a body must not call. They take `&&mut T`, so method resolution prefers a user's own method that
/// takes `&mut T`, and prefers these to sqlx's, which take a `Transaction` by value.
pub trait Ending {
    fn commit(&self) -> Ready<sqlx::Result<()>>
    where
        Self: MayCommit,
    {
        ready(Ok(()))
    }

    fn rollback(&self) -> Ready<sqlx::Result<()>>
    where
        Self: MayRollBack,
    {
        ready(Ok(()))
    }

    /// Has the name of a method of sqlx's `AnyConnectionBackend`, which is chosen instead if that trait is in scope.
    fn start_rollback(&self) -> NotInScope {
        NotInScope
    }
}

impl<T: ?Sized> Ending for &mut T {}

#[diagnostic::on_unimplemented(
    message = "the handler's transaction is committed together with its claim, once the body returns `Ok`",
    label = "remove this `commit()`, and end the body with `Ok(..)`"
)]
pub trait MayCommit {}

#[diagnostic::on_unimplemented(
    message = "the handler's transaction is rolled back once the body returns `Err`",
    label = "return an error instead of calling `rollback()`, or use `idem::savepoint` to undo only some writes"
)]
pub trait MayRollBack {}

/// Shows that sqlx's `AnyConnectionBackend` is not in scope.
pub struct NotInScope;

#[diagnostic::on_unimplemented(
    message = "this method of `AnyConnectionBackend` would end the handler's transaction in the middle of its body",
    label = "remove this call; return `Ok(..)` to commit, or `Err(..)` to roll back"
)]
pub trait WithoutAnyConnection {}

#[diagnostic::do_not_recommend]
impl MayCommit for NotInScope {}

#[diagnostic::do_not_recommend]
impl MayRollBack for NotInScope {}

#[diagnostic::do_not_recommend]
impl WithoutAnyConnection for NotInScope {}

pub fn refuse_any_connection(_: impl WithoutAnyConnection) {}
