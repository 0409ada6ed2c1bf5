//! Compiles a delivery for each database in this crate. A debug build reuses a dependency's instances of generic
//! functions, so a crate with handlers need not compile the protocol each time it is built. Nothing calls this.

use sqlx::Pool;

use crate::database::dialect::{Backend, BoxFuture};
use crate::delivery::one::Delivery;
use crate::error::Error;
use crate::expansion::message;
use crate::expansion::run::Runs;

macro_rules! compiled {
    ($($feature:literal $name:ident $database:ident)*) => {$(
        #[cfg(feature = $feature)]
        #[must_use]
        pub fn $name(pool: &Pool<sqlx::$database>) -> BoxFuture<'_, ()> {
            Box::pin(deliver(pool))
        }
    )*};
}

compiled! {
    "postgres" postgres Postgres
    "mysql" mysql MySql
    "sqlite" sqlite Sqlite
}

async fn deliver<DB: Backend>(pool: &Pool<DB>) {
    let (delivery, mut runs) = (Delivery::of("", ""), Runs::of::<DB::Connection>());
    if let Ok(running) = runs.begin(Some(pool), message(&delivery), Error::from, None).await {
        running.finish(Ok(()), |_| None).await;
    }
    runs.end().await;
}
