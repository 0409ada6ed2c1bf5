//! Carries the news of a commit to other processes, on PostgreSQL. Polling makes up for whatever is lost.
//!
//! NOTIFY is not sent in the delivery's transaction, because its lock would serialise all commits of the server.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use event_listener::Event as Bell;
use sqlx::Pool;
#[cfg(feature = "postgres")]
use sqlx::postgres::{PgConnectOptions, PgListener, PgPoolOptions};
use sqlx_core::rt::sleep;

use crate::database::dialect::Dialect;
use crate::database::which::Kind;
use crate::error::Error;
use crate::event::bell;
use crate::protocol::aside;

const CHANNEL: &str = "idem_outbox";

/// One notification stands for all commits in this time.
const SPACING: Duration = Duration::from_millis(20);

pub(super) async fn announce<DB: Dialect>(pool: &Pool<DB>) -> Infallible {
    if DB::KIND != Kind::Postgres {
        return pending().await;
    }
    let mut published = bell::listen();
    loop {
        published.await;
        published = bell::listen();
        aside::run_on_or(pool, &format!("NOTIFY {CHANNEL}"), Error::at_outbox)
            .await
            .ok();
        sleep(SPACING).await;
    }
}

/// Rings the bell at each notification.
#[cfg_attr(
    not(feature = "postgres"),
    allow(unused_variables, reason = "only PostgreSQL notifies")
)]
pub(super) async fn listen<DB: Dialect>(pool: &Pool<DB>, bell: &Bell) -> Infallible {
    #[cfg(feature = "postgres")]
    while let Some(options) = postgres_options(pool) {
        receive(options, bell).await.ok();
        sleep(Duration::from_secs(1)).await;
    }
    pending().await
}

#[cfg(feature = "postgres")]
fn postgres_options<DB: Dialect>(pool: &Pool<DB>) -> Option<PgConnectOptions> {
    let options = pool.connect_options();
    (&*options as &dyn std::any::Any).downcast_ref().cloned()
}

/// Listens on a connection of its own, which the user's pool does not miss.
#[cfg(feature = "postgres")]
async fn receive(options: PgConnectOptions, bell: &Bell) -> sqlx::Result<Infallible> {
    let own = PgPoolOptions::new().max_lifetime(None).idle_timeout(None);
    let mut listener = PgListener::connect_with(&own.connect_lazy_with(options)).await?;
    listener.listen(CHANNEL).await?;
    loop {
        bell.notify(usize::MAX);
        listener.try_recv().await?;
    }
}
