//! Lets a library compile its generic code for each database, so that programs need not.

use futures_util::future::LocalBoxFuture;
use sqlx::Pool;

use crate::backend::Backend;

/// Generic code that a library compiles ahead of its users.
///
/// A debug build reuses the instances of generic functions that a dependency has already compiled. An optimized build
/// does not, so it leaves all this out. An instance is only reused if all its type parameters are the same, so the
/// code has to be generic over nothing but the database.
pub trait Precompile {
    /// Uses the code as a program would. This is compiled, but never called.
    fn uses<DB: Backend>(pool: &Pool<DB>) -> LocalBoxFuture<'_, ()>;
}
