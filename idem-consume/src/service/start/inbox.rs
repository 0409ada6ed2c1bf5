//! Gives the routers an inbox by default, where the database has its table.

use idem::Backend;
use idem::inbox::Queue;

use crate::error::Error;
use crate::service::advice::WAIT_IN_INBOX;
use crate::service::builder::Settings;
use crate::service::router::Router;
use crate::service::start::database::is_away;
use crate::service::start::judge::Judge;
use crate::service::start::{Preparation, until_answered};

/// Waits for the database if one of the routers may gain an inbox.
pub(in crate::service) async fn add_inboxes<DB: Backend, S>(
    routers: Vec<Router<DB, S>>,
    settings: &Settings<DB>,
) -> Result<Vec<Router<DB, S>>, Error> {
    if !routers.iter().any(|router| gains_inbox(router, settings))
        || !until_answered(settings, || has_table(settings)).await?
    {
        return Ok(routers);
    }
    Ok(with_inboxes(routers, settings))
}

/// Like [`add_inboxes`], for a database that is known to have the table.
pub(in crate::service) fn with_inboxes<DB: Backend, S>(
    routers: Vec<Router<DB, S>>,
    settings: &Settings<DB>,
) -> Vec<Router<DB, S>> {
    let add = |router: Router<DB, S>| {
        if gains_inbox(&router, settings) {
            router.with_inbox()
        } else {
            router
        }
    };
    routers.into_iter().map(add).collect()
}

fn gains_inbox<DB: Backend, S>(router: &Router<DB, S>, settings: &Settings<DB>) -> bool {
    settings.consumes && router.may_gain_inbox() && !Judge::new(settings).waives(WAIT_IN_INBOX)
}

/// Creates the table if the service migrates. A service that may neither create nor use it goes on without.
async fn has_table<DB: Backend>(settings: &Settings<DB>) -> Result<Preparation<bool>, Error> {
    let queue = Queue::new(&settings.pool, "check");
    let prepared = async {
        if settings.migrates {
            queue.migrate().await?;
        }
        queue.check_table().await
    };
    match prepared.await {
        Err(error) if is_away(&error) => Err(Error::Database(error)),
        prepared => Ok(Preparation::Done(prepared.is_ok())),
    }
}
