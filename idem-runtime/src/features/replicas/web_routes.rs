//! Reads the routes that a service's web processes expect their workers to have.

use std::time::Duration;

use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::event::id::key_hash;
use crate::features::health::thresholds::DEPLOY;
use crate::features::replicas::member::{LEASE, NO_ROUTES};
use crate::features::replicas::report::{Consumer, Process};
use crate::features::replicas::statements::{is_unusable, late, read, run};
use crate::protocol::connection::ConnectionGuard;
use crate::util::sqlx_internals::timeout;

/// Returns the routes of the service's web processes that are newer than a worker with this `uptime`. There are none if the
/// table of processes cannot be used.
///
/// An older web process may have a route that the worker has removed. One that has gone still counts for the time of a deploy,
/// because its messages may be in the inbox.
///
/// # Errors
///
/// If the database fails.
pub async fn routes_of_newer_web_processes<DB: Backend>(
    pool: &Pool<DB>,
    service: &str,
    uptime: Duration,
) -> Result<Vec<Consumer>, Error> {
    let sql = DB::SYNTAX;
    let now = sql.now;
    let condition = format!(
        "service = {} AND routes_hash = {} AND started_at > {now} - {} AND seen_at > {now} - {}",
        sql.text(service),
        key_hash(NO_ROUTES),
        uptime.as_millis(),
        DEPLOY.as_millis()
    );
    let statements = [Process::select(sql, "report", &condition)];
    let mut guard = ConnectionGuard::acquire(pool).await?;
    let query = run(&mut guard, &statements);

    // SQLite gets no timeout: that would close the connection, and lose an in-memory database.
    let answer = if sql.is_embedded {
        query.await
    } else {
        timeout(LEASE, query).await.map_err(|_| late())?
    };
    let result = match answer {
        Err(Error::Database { source, .. }) if is_unusable(&source) => return Ok(Vec::new()),
        answer => answer?,
    };
    let processes = read(&result, Process::TAG, Process::read)?.into_iter();
    Ok(processes.flat_map(|web| web.report.routes_for_workers).collect())
}
