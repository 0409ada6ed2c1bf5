//! Compiles the console in this crate, for each database, so that a program's debug build need not.

use futures_util::future::LocalBoxFuture;
use idem::Backend;
use idem::expansion::{Precompile, precompile};
use sqlx::Pool;

use crate::access::Access;
use crate::console::Console;

/// Nothing calls this function. It is public because rustc compiles only what another crate can reach.
pub fn compiled() {
    precompile::<Pages>();
}

struct Pages;

impl Precompile for Pages {
    fn uses<DB: Backend>(pool: &Pool<DB>) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            let address = ([127, 0, 0, 1], 0).into();
            let access = Access::login(|_| None);
            Console::new(pool).bind(address, access).await.ok();
        })
    }
}
