//! Finds out whether sqlx can spawn a task. Trying it would panic, which aborts some programs.
//!
//! sqlx has a module for tokio, and one for all other runtimes, each only if the user has enabled such a runtime. `cfg` cannot
//! see another crate's features. So this file has a stand-in for each, which a glob import shadows if the real one exists.
#![allow(
    dead_code,
    unused_imports,
    clippy::wildcard_imports,
    reason = "the names exist to be shadowed, and sqlx's features decide which are used"
)]

use std::any::Any as _;

mod rt_tokio {
    pub(super) fn available() -> bool {
        false
    }
}

mod rt_async_io {
    pub(super) fn sleep() {}
}

/// Whether this thread has a runtime on which sqlx can spawn a task.
pub(crate) fn can_spawn() -> bool {
    use sqlx_core::rt::*;

    // The other runtimes are global, so they work on every thread.
    let has_other_runtime = rt_async_io::sleep.type_id() != self::rt_async_io::sleep.type_id();
    has_other_runtime || rt_tokio::available()
}
