//! Reports why deliveries of handlers with `coalesce` cannot share transactions, and warns of the risks if they do.

use std::collections::BTreeSet;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::group::Kind;
use crate::features::coalescing::queues;
use crate::registry::handlers;
use crate::util::finding::Finding;

/// The most tables, triggers or handlers that one finding names.
const SHOWN: usize = 10;

/// Returns one finding for each kind of obstacle to sharing a transaction. The obstacles come from the database's
/// catalog, from the handlers' arguments, and from what this process met at run time.
pub(super) async fn examine<DB: Backend>(conn: &mut DB::Connection, pool: &Pool<DB>) -> sqlx::Result<Vec<Finding>> {
    if !handlers().any(|handler| handler.coalesces) {
        return Ok(Vec::new());
    }

    // `refusals` are the obstacles (hazards) met at run time. `level` is the server's default isolation level.
    let (turn_limit, refusals) = queues::status(pool);
    let (level, mut hazards) = DB::examine_groups(conn, turn_limit).await?;

    // A handler cannot share a transaction if it also takes a pool, or if its isolation level keeps one snapshot for
    // the whole transaction.
    for handler in handlers().filter(|handler| handler.coalesces) {
        let subject = format!("the handler `{}`", handler.name);
        if handler.coalesces_with_pool {
            hazards.push(Kind::POOL.hazard(subject));
        } else if DB::keeps_snapshot(handler.group_isolation.unwrap_or(&level)) {
            hazards.push(Kind::ISOLATION.hazard(subject));
        }
    }
    for (consumer, hazard) in refusals {
        hazards.push(
            hazard
                .kind
                .hazard(format!("the consumer `{consumer}` ({})", hazard.subject)),
        );
    }

    // Take out the obstacles of one kind at a time, and list the first few things that they concern.
    let mut findings = Vec::new();
    while let Some(kind) = hazards.first().map(|hazard| hazard.kind) {
        let subjects: BTreeSet<_> = hazards
            .extract_if(.., |hazard| hazard.kind == kind)
            .map(|hazard| hazard.subject)
            .collect();
        let omitted = subjects.len().saturating_sub(SHOWN);
        let mut shown: Vec<_> = subjects.into_iter().take(SHOWN).collect();
        if omitted > 0 {
            shown.push(format!("and {omitted} more"));
        }
        findings.push(Finding::warning(
            "coalesce",
            format!("{}: {}", kind.what, shown.join(", ")),
            format!("{}; or leave `coalesce` out", kind.remedy),
        ));
    }
    Ok(findings)
}
