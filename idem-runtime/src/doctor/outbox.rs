//! Finds events that do not leave, and settings under which they leave out of order, twice, or without their commit.

use std::time::Duration;

use crate::database::dialect::Dialect;
use crate::database::portable::run::ask;
use crate::database::side_tables::{BLOCKS, GATES, LEASES, OUTBOX, OUTBOX_TABLES, SENT};
use crate::database::which::Kind;
use crate::doctor::side_tables::{self, Purpose, Tables};
use crate::duration;
use crate::fault::{self, Fault};
use crate::finding::{Finding, Severity};
use crate::outbox::status::{RANGES, Status};
use crate::retention::registry::handlers;
use crate::retention::report::counted;
use crate::retention::retain::Retain;
use crate::retention::windows::Windows;

/// Several times the default lease, after which another relay would have taken over.
const WITHOUT_OWNER: Duration = Duration::from_mins(1);

const LAG: Duration = Duration::from_mins(5);

/// A receiver may process an event at once. Its last copy leaves at `max_age`, and is redelivered for a while after that.
pub(super) fn age(max_age: Duration, windows: &Windows) -> Option<Finding> {
    let limits = handlers().filter_map(|handler| match windows.retain_of(handler.consumer)? {
        Retain::For(retain) => Some((retain.saturating_sub(handler.redelivery?), handler.consumer)),
        Retain::Forever => None,
    });
    let (limit, consumer) = limits.min().filter(|(limit, _)| *limit < max_age)?;
    let (limit, max_age) = (duration::write(limit), duration::write(max_age));
    Some(Finding::warning(
        "outbox-age",
        format!(
            "the relay sends events that are up to {max_age} old, but the consumer `{consumer}` keeps claims for only {limit} beyond its redelivery window; an event that is sent again later than that may be applied twice"
        ),
        format!(
            "lower `Relay::max_age` to {limit}; or give the consumer a longer `retain`; or, if it receives none of these events, there is nothing to do"
        ),
    ))
}

/// A table that is called `outbox` may be another program's, so only the other names count.
pub(super) async fn exists<DB: Dialect>(conn: &mut DB::Connection) -> sqlx::Result<bool> {
    let find = format!("{}; {}", BLOCKS.find(DB::KIND), SENT.find(DB::KIND));
    Ok(!ask(DB::which(conn), find).await?.rows.is_empty())
}

pub(super) async fn examine<DB: Dialect>(
    conn: &mut DB::Connection,
    tables: &Tables,
    purpose: Purpose,
    findings: &mut Vec<Finding>,
) -> sqlx::Result<()> {
    for finding in findings.iter_mut().filter(|finding| finding.loses_commits) {
        finding.severity = Severity::Error;
        finding.what += "; it may also undo a delivery whose events have already been sent";
    }
    if let Some(missing) = tables.missing_of(OUTBOX_TABLES) {
        findings.push(Finding::error(
            "side-tables",
            format!("{missing} cannot be found, so events cannot be published or relayed"),
            "run `Outbox::migrate`; or `idem migrate --outbox`; or, if the tables exist, give this user access to them",
        ));
    }
    // Another finding says why a table cannot be read.
    let is_readable = |name| tables.readable.contains(&name);
    if is_readable(OUTBOX.name) {
        match DB::KIND {
            Kind::Postgres => postgres::<DB>(conn, findings).await?,
            Kind::MySql => {
                findings.extend(servers::<DB>(conn).await?);
                gates::<DB>(conn, purpose, findings).await?;
            }
            Kind::Sqlite => {}
        }
    }
    if [OUTBOX.name, BLOCKS.name, LEASES.name].into_iter().all(is_readable) {
        for row in ask(DB::which(conn), Status::select(DB::KIND)).await?.rows {
            let status = Status::read(&*row)?;
            findings.extend(lag(status));
            blocks(status, findings);
        }
    }
    Ok(())
}

fn lag(status: Status) -> Option<Finding> {
    let oldest = status.oldest?;
    let waited = duration::write(Duration::from_mins(oldest.as_secs() / 60));
    if status.ranges_without_owner > 0 && oldest > WITHOUT_OWNER {
        return Some(Finding::warning(
            "outbox-owner",
            format!(
                "an event has been due for {waited}, and {} of the {RANGES} ranges of keys have no relay",
                status.ranges_without_owner
            ),
            "run `Outbox::relay` in one of your programs; or, if one is running, look at its errors",
        ));
    }
    (oldest > LAG).then(|| {
        Finding::warning(
            "outbox-lag",
            format!("an event has been due for {waited}, although relays are running; once it is older than their `max_age`, it becomes a dead letter"),
            "find it with `idem outbox list`; if no earlier event holds its key, look at the broker and at the relays' errors, or run more relays",
        )
    })
}

fn blocks(status: Status, findings: &mut Vec<Finding>) {
    let held = format!("refused and dead events hold up {}", counted(status.held_keys, "key"));
    if status.dead > 0 {
        findings.push(Finding::warning(
            "outbox-dead",
            format!("the outbox has {}, which no relay tries again; {held}", counted(status.dead, "dead letter")),
            "fix what `idem outbox list --state dead` shows, and run `idem outbox retry --state dead`; or give them up with `idem outbox drop --state dead`",
        ));
    }
    if status.refused > 0 {
        findings.push(Finding::warning(
            "outbox-refused",
            format!("the outbox has {} that the broker has refused or was unavailable for; {held}", counted(status.refused, "event")),
            "fix what `idem outbox list --state refused` shows, and wait for the next attempt or run `idem outbox retry --state refused`",
        ));
    }
}

async fn postgres<DB: Dialect>(conn: &mut DB::Connection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let cached = "SELECT seqrelid::regclass::text, seqcache FROM pg_catalog.pg_sequence \
        WHERE seqrelid = pg_get_serial_sequence('outbox', 'position')::regclass AND seqcache > 1";
    for row in ask(DB::which(conn), cached.to_owned()).await?.rows {
        let (sequence, cache) = (row.text(0)?, row.number(1)?);
        findings.push(Finding::error(
            "outbox-order",
            format!(
                "each session caches {cache} of the outbox's positions, so the events of one key leave out of order"
            ),
            format!("`ALTER SEQUENCE {sequence} CACHE 1`"),
        ));
    }
    let unlogged = "SELECT 1 FROM pg_catalog.pg_class WHERE oid = 'outbox'::regclass AND relpersistence = 'u'";
    if !ask(DB::which(conn), unlogged.to_owned()).await?.rows.is_empty() {
        findings.push(Finding::error(
            "durability",
            "`outbox` is unlogged: a server crash empties it, and the events that have not been sent are lost",
            "`ALTER TABLE outbox SET LOGGED`",
        ));
    }
    Ok(())
}

/// MySQL has no variable `wsrep_on`, so it cannot be selected.
async fn servers<DB: Dialect>(conn: &mut DB::Connection) -> sqlx::Result<Option<Finding>> {
    let show = "SHOW VARIABLES WHERE Variable_name = 'auto_increment_increment' AND Value <> '1' \
        OR Variable_name = 'wsrep_on' AND Value = 'ON'";
    let Some(row) = ask(DB::which(conn), show.to_owned()).await?.rows.pop() else {
        return Ok(None);
    };
    Ok(Some(Finding::warning(
        "outbox-order",
        format!(
            "`{}` is {}, so several servers may hand out the outbox's positions: events of one key that are published on different nodes may leave out of order, and in a cluster of several nodes the relay's cursor does not advance, so its reads slow down while an old snapshot is open",
            row.text(0)?,
            row.text(1)?
        ),
        "keep the outbox on a single server with `auto_increment_increment = 1`; or publish each key's events on one node; or let receivers restore the order with `version`",
    )))
}

async fn gates<DB: Dialect>(
    conn: &mut DB::Connection,
    purpose: Purpose,
    findings: &mut Vec<Finding>,
) -> sqlx::Result<()> {
    const TABLE: &str = "idem_outbox_gates";
    findings.extend(side_tables::engine::<DB>(conn, TABLE).await?);
    // A locking read needs a right to write.
    findings.extend(side_tables::rights::<DB>(conn, (TABLE, "gate"), &["SELECT", "UPDATE"], purpose).await?);
    let is_whole = match ask(DB::which(conn), format!("SELECT 1 FROM {TABLE} WHERE gate IN (0, 1)")).await {
        Ok(answer) => answer.rows.len() == 2,
        Err(error) if fault::is_denied(&error) => true,
        Err(error) if matches!(fault::of(&error), Fault::NoTable | Fault::NoTableOrTransaction) => false,
        Err(error) => return Err(error),
    };
    if !is_whole {
        findings.push(Finding::error(
            "outbox-gates",
            format!("`{TABLE}` or one of its two rows is missing; without the table no event can be published, and without a row the relay's cursor does not advance"),
            format!("`{}`", GATES.trim_end().replace('\n', " ")),
        ));
    }
    Ok(())
}
