//! Makes rustc say what to write when a handler that returns `Box<dyn Error>` is spawned.
//!
//! A handler keeps its body's error while it waits for ROLLBACK, so its future is only `Send` if that error is. rustc's message
//! for such a future cannot be customised, but it names the first variable that is not `Send`, and that variable's type.

use std::marker::PhantomData;

use crate::expansion::ended::Failed;

/// Is `Send` exactly if `E` is.
pub struct ToSpawnAddSendAndSyncToThisError<E>(PhantomData<E>);

/// Does nothing, but keeps the variable in the future until the handler returns.
impl<E> Drop for ToSpawnAddSendAndSyncToThisError<E> {
    fn drop(&mut self) {}
}

#[inline]
pub fn spawn_hint<E>(_: Failed<E>) -> ToSpawnAddSendAndSyncToThisError<E> {
    ToSpawnAddSendAndSyncToThisError(PhantomData)
}
