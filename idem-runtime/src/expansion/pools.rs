//! Refuses a handler whose body can reach a pool through its state, since writes through a pool are outside the delivery's
//! transaction. A macro sees no types, so the expansion has method resolution classify each value, in code that never runs.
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

/// Stands for a value that is a pool, by its type or by its syntax.
pub struct Evident;

/// Method resolution picks this type's `classify` if `T` is a pool, and otherwise derefs to [`Harmless`].
pub struct Pool<T: ?Sized>(PhantomData<fn(&T)>);

/// Takes a pointer, because a field of a packed struct cannot be borrowed.
pub fn probe<T: ?Sized>(_: *const T) -> Pool<T> {
    Pool(PhantomData)
}

/// Takes what a getter has returned.
pub fn returned<T>(_: T) -> Pool<T> {
    Pool(PhantomData)
}

#[diagnostic::on_unimplemented(
    message = "writes through a pool bypass the transaction: they survive a rollback, and are repeated on redelivery",
    label = "the body uses a pool here",
    note = "use the transaction parameter (with SeaORM, `Orm::new(tx)`), or permit the pool for reads with `allow_pool` in `#[idempotent(..)]`"
)]
pub trait IsNoPool {}

#[diagnostic::do_not_recommend]
impl IsNoPool for Harmless {}

pub fn refuse_pool(_: impl IsNoPool) {}

impl<T: IsPool> Pool<T> {
    pub fn classify(&self) -> Evident {
        Evident
    }
}

impl<T: ?Sized> Deref for Pool<T> {
    type Target = Harmless;

    fn deref(&self) -> &Harmless {
        &Harmless
    }
}

pub struct Harmless;

impl Harmless {
    #[must_use]
    pub fn classify(&self) -> Self {
        Self
    }
}
