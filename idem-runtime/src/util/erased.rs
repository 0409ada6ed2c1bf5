//! Keeps the compiler from building a future many times.
//!
//! A release build copies an async function's code, and the code that drops it, into each codegen unit that polls or drops
//! it, together with all that it awaits. `Box::pin` does not stop that, but a trait object does.

use futures_util::future::BoxFuture;

/// Turns a future into a trait object. Use it for one that is large, or that many others await.
#[inline]
pub fn erased<'a, F: Future + Send + 'a>(future: F) -> BoxFuture<'a, F::Output> {
    future.erase()
}

/// A method is compiled beside its type, whereas all instances of a function would share one codegen unit.
trait Erase<'a>: Future + Send + Sized + 'a {
    /// Never inlined, so that each future has a single vtable. A crate then also reuses its dependencies' instances.
    #[inline(never)]
    fn erase(self) -> BoxFuture<'a, Self::Output> {
        Box::pin(self)
    }
}

impl<'a, F: Future + Send + 'a> Erase<'a> for F {}
