//! Borrows a handler's error as a `dyn Error` if its type allows that, without a bound on that type.
//!
//! The expansion calls `viewer(failed).view()`. As in `probe.rs`, each viewer derefs to the next, and method resolution
//! stops at the first whose bound the error's type meets.

use std::error::Error as StdError;
use std::marker::PhantomData;
use std::ops::Deref;

use crate::expansion::attempts::View;
use crate::expansion::ended::Failed;

pub fn viewer<E>(_: Failed<E>) -> PlainViewer<E> {
    PlainViewer(SharedViewer(NoViewer(PhantomData)))
}

/// For a type that is an error itself.
pub struct PlainViewer<E>(SharedViewer<E>);

/// For `anyhow::Error`, and boxes of `dyn Error + Send + Sync`.
pub struct SharedViewer<E>(NoViewer<E>);

/// For any other type.
pub struct NoViewer<E>(PhantomData<fn(&E)>);

// The `Unpin` bound keeps method resolution from picking this impl for a generic `E: Error` that lacks `'static`, which
// would fail to compile. `'static` alone cannot do that, because method resolution ignores lifetimes. A generic
// parameter lacks `Unpin` too, whereas concrete errors have it.
impl<E: StdError + Unpin + 'static> PlainViewer<E> {
    #[allow(
        clippy::unused_self,
        clippy::unnecessary_wraps,
        reason = "the receiver selects the method"
    )]
    pub fn view(&self) -> Option<View<E>> {
        Some(|error| error)
    }
}

impl<E: AsRef<dyn StdError + Send + Sync>> SharedViewer<E> {
    #[allow(
        clippy::unused_self,
        clippy::unnecessary_wraps,
        reason = "the receiver selects the method"
    )]
    pub fn view(&self) -> Option<View<E>> {
        Some(|error| error.as_ref())
    }
}

impl<E> NoViewer<E> {
    #[allow(clippy::unused_self, reason = "the receiver selects the method")]
    pub fn view(&self) -> Option<View<E>> {
        None
    }
}

impl<E> Deref for PlainViewer<E> {
    type Target = SharedViewer<E>;

    fn deref(&self) -> &SharedViewer<E> {
        &self.0
    }
}

impl<E> Deref for SharedViewer<E> {
    type Target = NoViewer<E>;

    fn deref(&self) -> &NoViewer<E> {
        &self.0
    }
}
