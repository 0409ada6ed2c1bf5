//! Runs a relay's loop, and the work beside it. Nothing here depends on the type of the publisher or of the stop future,
//! so it is compiled once for each database.

use std::future::pending;
use std::pin::pin;

use event_listener::Event as Wakeup;
use futures_util::future::{BoxFuture, Either, FutureExt as _, join, select};

use crate::backend::Backend;
use crate::error::Error;
use crate::features::health::Monitor;
use crate::features::outbox::connection::{DEADLINE, RelayConnection};
use crate::features::outbox::reach;
use crate::features::outbox::relay::any_publisher::AnyPublisher;
use crate::features::outbox::relay::run::Run;
use crate::features::outbox::relay::settings::Settings;
use crate::features::outbox::table::Outbox;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{sleep, timeout};

/// Relays until `stop` completes, and for the grace period after that.
pub(super) fn run<'r, DB: Backend>(
    outbox: &'r Outbox<DB>,
    settings: &'r Settings,
    monitor: &'r Monitor,
    publisher: &'r dyn AnyPublisher,
    stop: BoxFuture<'r, ()>,
) -> BoxFuture<'r, Result<(), Error>> {
    Box::pin(async move {
        let pool = &outbox.pool;
        let notified = Wakeup::new();

        // If the database has notifications, exchange them with other processes, so that their events wake this relay
        // at once, and the other way round.
        let notifications = async {
            if settings.notifications
                && let Some(listen) = DB::NOTIFICATIONS.map(|notifications| notifications.listen)
            {
                join(erased(outbox.notify_others()), listen(pool, &notified, DEADLINE))
                    .await
                    .0
            } else {
                pending().await
            }
        };

        let connection = RelayConnection::new(pool, settings.database_timeout);
        let stop = stop.shared();
        let run = Run::new(&connection, publisher, settings).until(stop.clone(), &notified, monitor);
        let grace = async {
            stop.await;
            sleep(settings.grace).await;
        };

        // Keep checking for events that no relay can read, such as those in another tenant's schema.
        let unseen = reach::watch(
            pool,
            monitor,
            settings.stall_after,
            settings.database_timeout,
            |error| settings.report(error),
        );
        let grace = pin!(grace);
        let beside = Box::pin(join(notifications, unseen));

        // Run the relay until its loop ends, or until the shutdown's grace period is over. The background tasks in
        // `beside` never end, so `Either::Right` always means the latter.
        match select(erased(monitor.watch(erased(run))), select(grace, beside)).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Ok(()),
        }
    })
}

/// Sends what is due, and returns how many events the broker has confirmed.
pub(super) fn flush<'r, DB: Backend>(
    outbox: &'r Outbox<DB>,
    settings: &'r Settings,
    publisher: &'r dyn AnyPublisher,
) -> BoxFuture<'r, Result<u64, Error>> {
    Box::pin(async move {
        let pool = &outbox.pool;
        let deadline = settings.database_timeout;
        let connection = RelayConnection::new(pool, deadline);
        let sent = erased(Run::new(&connection, publisher, settings).flush()).await?;
        drop(connection);
        match timeout(deadline, reach::check_own(pool)).await {
            Ok(Err(unfit @ Error::Unfit { .. })) => Err(unfit),
            _ => Ok(sent),
        }
    })
}
