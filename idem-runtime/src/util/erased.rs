//! Keeps the compiler from building a future many times.
//!
//! A release build copies an async function's code, and the code that drops it, into each codegen unit that polls or drops
//! it, together with all that it awaits. `Box::pin` does not stop that, but a trait object does.

use futures_util::future::BoxFuture;

/// Turns a future into a trait object. Use it for a large future that is rarely run, or that many others await.
pub trait Erase: Future + Send + Sized {
    /// Like `FutureExt::boxed`, but never inlined, so that each future has a single vtable. A crate then also reuses the
    /// instances that its dependencies have compiled.
    #[inline(never)]
    fn erased<'a>(self) -> BoxFuture<'a, Self::Output>
    where
        Self: 'a,
    {
        Box::pin(self)
    }
}

impl<F: Future + Send> Erase for F {}
