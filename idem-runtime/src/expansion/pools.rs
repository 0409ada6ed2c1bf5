//! Warns if a handler's body can reach a pool through its state, since writes through a pool are outside the delivery's
//! transaction. A macro cannot emit a warning, so the expansion names a deprecated method, in code that never runs.
#![allow(clippy::unused_self, reason = "the receiver selects the method")]

use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;

/// A type that hands out connections of its own.
pub trait IsPool {}

impl<DB: sqlx::Database> IsPool for sqlx::Pool<DB> {}
#[cfg(feature = "sea-orm")]
impl IsPool for sea_orm::DatabaseConnection {}
impl<T: IsPool> IsPool for &T {}
impl<T: IsPool> IsPool for Arc<T> {}
impl<T: IsPool> IsPool for Box<T> {}
impl<T: IsPool> IsPool for Option<T> {}
impl IsPool for Evident {}

/// Stands for a value that the macro already recognised as a pool from its syntax.
pub struct Evident;

/// Method resolution picks this type's `used` if `T` is a pool, and otherwise derefs to [`Harmless`].
pub struct Pool<T: ?Sized>(PhantomData<fn(&T)>);

/// Takes a pointer, because a field of a packed struct cannot be borrowed.
pub fn probe<T: ?Sized>(_: *const T) -> Pool<T> {
    Pool(PhantomData)
}

/// Takes what a getter has returned.
pub fn returned<T>(_: T) -> Pool<T> {
    Pool(PhantomData)
}

pub fn evident() -> Pool<Evident> {
    Pool(PhantomData)
}

impl<T: IsPool> Pool<T> {
    #[deprecated(
        note = "writes through a pool bypass the transaction: they survive a rollback, and are repeated on redelivery; use the transaction parameter (with SeaORM, `Orm::new(tx)`), or permit the pool for reads with `allow_pool` in `#[idempotent(..)]`"
    )]
    pub fn used(&self) {}
}

impl<T: ?Sized> Deref for Pool<T> {
    type Target = Harmless;

    fn deref(&self) -> &Harmless {
        &Harmless
    }
}

pub struct Harmless;

impl Harmless {
    pub fn used(&self) {}
}
