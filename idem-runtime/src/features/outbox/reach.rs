//! Finds events that a relay would never read, because they are in another schema or hidden by row-level security. To
//! the relay itself, the outbox then seems empty.

use std::time::{Duration, Instant};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::query::QueryResult;
use crate::backend::tables::{BLOCKS, LEASES, OUTBOX};
use crate::error::Error;
use crate::features::health::Monitor;
use crate::features::reach::{hidden, require_none};
use crate::protocol::connection::ConnectionGuard;
use crate::util::codes::{self, ErrorClass};
use crate::util::finding::Finding;
use crate::util::sqlx_internals::{sleep, timeout};

/// How long an event may be due without a relay, in milliseconds: several times the default lease.
const WITHOUT_RELAY: u32 = 60_000;

/// How many schemas one transaction looks into. The transaction keeps a lock on each of their tables.
const SCHEMAS_AT_ONCE: usize = 50;

/// Returns the other schemas in which events are due and no relay runs. This happens if all tenants share one pool: it
/// publishes into each tenant's schema, but its relay only reads the outbox on its own search path.
pub(crate) async fn without_relay<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Vec<String>> {
    let Some(sql) = &DB::OUTBOX.schemas else {
        return Ok(Vec::new());
    };

    let names = |result: QueryResult| {
        result
            .rows
            .iter()
            .map(|row| row.text(0))
            .collect::<sqlx::Result<Vec<_>>>()
    };

    let mut schemas = Vec::new();
    for others in names(DB::query(conn, (sql.others)()).await?)?.chunks(SCHEMAS_AT_ONCE) {
        match DB::query(conn, (sql.without_relay)(others, WITHOUT_RELAY)).await {
            // A schema was dropped since it was listed. Skip this chunk; the next check no longer lists that schema.
            Err(error) if codes::classify(&error) == ErrorClass::NoTable => {}
            result => schemas.extend(names(result?)?),
        }
    }
    Ok(schemas)
}

/// The finding about the schemas [`without_relay`], if there are any.
pub(crate) fn unrelayed(schemas: &[String]) -> Option<Finding> {
    const SHOWN: usize = 5;
    let first = schemas.first()?;
    let shown: Vec<String> = schemas.iter().take(SHOWN).map(|schema| format!("`{schema}`")).collect();
    Some(Finding::warning(
        "outbox-schemas",
        format!(
            "events have been due for over a minute in the outbox of {}{}, where no relay runs; a relay only reads the outbox that its own search path finds",
            shown.join(", "),
            if schemas.len() > SHOWN { ", …" } else { "" },
        ),
        format!(
            "run `Outbox::relay` for each of these schemas, on a pool whose URL names it: `options[search_path]={first}`"
        ),
    ))
}

/// Reports a table of leases that several outboxes share. Their relays would divide the keys among themselves as if
/// they had one outbox, so some events would never be sent.
pub(crate) async fn shared_leases<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Option<Finding>> {
    let Some(sql) = &DB::OUTBOX.schemas else {
        return Ok(None);
    };

    let Some(row) = DB::query(conn, sql.shared_leases.to_owned()).await?.rows.pop() else {
        return Ok(None);
    };

    let own = row.text(0)?;
    let shared = row.text(1)?;
    Ok(Some(Finding::error(
        "search-path",
        format!(
            "the outbox in `{own}` uses the leases in `{shared}`, as may that of another schema; their relays then divide the ordering keys among themselves, and the events of the other keys are never sent"
        ),
        format!("`CREATE TABLE {own}.idem_leases (LIKE {shared}.idem_leases INCLUDING ALL)`, with the same privileges"),
    )))
}

/// The label under which the health monitor is told about events that no relay reads.
const UNSEEN: &str = "unseen";

/// Checks periodically for events that no relay reads. While there may be some, it marks the relay as stalled, and
/// reports an error at each check. `shortest_timeout` is the least time that a check gets.
pub(super) async fn watch<DB: Backend>(
    pool: &Pool<DB>,
    monitor: &Monitor,
    interval: Duration,
    shortest_timeout: Duration,
    report: impl Fn(&Error),
) -> ! {
    let mut deadline = shortest_timeout;

    loop {
        let started = Instant::now();

        // Fail with `Error::Unfit` if this relay cannot see all of its own outbox, or if another schema has due events
        // and no relay.
        let check = async {
            check_own(pool).await?;
            require_none(unrelayed(&schemas_without_relay(pool).await?).into_iter().collect())
        };

        match timeout(deadline, check).await {
            Ok(Ok(())) => monitor.clear(UNSEEN),
            Ok(Err(error @ Error::Unfit { .. })) => {
                monitor.obstruct(UNSEEN, error.to_string(), Duration::ZERO);
                report(&error);
            }
            // Ignore other failures of the database. The relay's loop meets them too, and reports them.
            Ok(Err(_)) | Err(_) => {}
        }

        // Give the next check twice as long as this one took, because checking many schemas may be slow.
        deadline = (started.elapsed() * 2)
            .min(Duration::from_mins(10))
            .max(shortest_timeout);
        sleep(interval.clamp(Duration::from_millis(50), Duration::from_secs(30)) * 2).await;
    }
}

/// Fails if row-level security may hide rows of this pool's outbox, or if it shares its leases with another outbox.
pub(super) async fn check_own<DB: Backend>(pool: &Pool<DB>) -> Result<(), Error> {
    if DB::OUTBOX.schemas.is_none() {
        return Ok(());
    }
    let mut guard = ConnectionGuard::acquire(pool).await?;
    let findings = guard.run(|conn| async move {
        let mut findings = hidden::<DB>(conn, &[OUTBOX.name, BLOCKS.name, LEASES.name]).await?;
        findings.extend(shared_leases::<DB>(conn).await?);
        Ok(findings)
    });
    require_none(findings.await.map_err(Error::at_outbox)?)
}

/// Like [`without_relay`], on any connection of the pool.
pub(super) async fn schemas_without_relay<DB: Backend>(pool: &Pool<DB>) -> Result<Vec<String>, Error> {
    if DB::OUTBOX.schemas.is_none() {
        return Ok(Vec::new());
    }
    let mut guard = ConnectionGuard::acquire(pool).await?;
    guard
        .run(|conn| without_relay::<DB>(conn))
        .await
        .map_err(Error::at_outbox)
}
