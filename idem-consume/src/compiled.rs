//! Compiles the consumer's loop and the service in this crate, for each database, so that a program's debug build only
//! has to compile its own handlers.

use futures_util::future::LocalBoxFuture;
use idem::Backend;
use idem::expansion::{Precompile, precompile};
use sqlx::Pool;

use crate::testing::InMemory;
use crate::{Consumer, Id, Message};

/// Nothing calls this function. It is public because rustc compiles only what another crate can reach.
pub fn compiled() {
    precompile::<Loops>();
}

struct Loops;

impl Precompile for Loops {
    fn uses<DB: Backend>(pool: &Pool<DB>) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            let consumer = Consumer::new("", InMemory::new(), Id::Producer);
            let handler = async |_: Message<DB>| Ok::<(), idem::Error>(());
            consumer.run(pool, async {}, handler).await.ok();

            // This includes the relay, the pruner, the replayer and the doctor.
            #[cfg(feature = "service")]
            crate::Service::new(pool, "").ignore("").run().await.ok();

            #[cfg(feature = "testing")]
            {
                let mut harness = crate::service::Harness::for_handlers(pool).await;
                harness.send("", idem::Event::new("", &())).await;
                harness.advance(std::time::Duration::ZERO).await;
            }
        })
    }
}
