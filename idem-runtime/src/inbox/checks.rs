//! The doctor's checks of the inbox: they find messages that no process takes, and messages that have waited for so
//! long that they keep the pruner from removing claims.
//!
//! Every start runs these checks, so they read only the first few hundred rows for each handler.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::inbox::indexed;
use crate::duration::write;
use crate::finding::{Finding, counted};
use crate::inbox::entry::{Group, State};
use crate::inbox::ranges;

/// How many rows are read for a handler, of each of three kinds: due, not due yet, and waiting behind an earlier row.
const MOST_ROWS: u32 = 400;
const LAG: Duration = Duration::from_mins(5);
const LONG_WAIT: Duration = Duration::from_hours(24);

pub(crate) async fn examine<DB: Backend>(conn: &mut DB::Connection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    for rows in ranges::handlers::<DB>(conn).await? {
        let table = ranges::first_rows::<DB>(&rows, MOST_ROWS);
        let select = Group::select_from(DB::SYNTAX, &table, "is_cut", "1 = 1");
        for row in DB::query(conn, indexed::<DB>(&select)).await?.rows {
            findings.extend(judge(Group::read(&*row)?));
        }
    }
    Ok(())
}

/// Warns if a message of the group is overdue, or has waited for very long.
fn judge(group: Group) -> Option<Finding> {
    let whom = group.handler.map(|name| format!(" for `{name}`")).unwrap_or_default();
    let has = format!(
        "the inbox `{}` has {}{}{whom}",
        group.queue,
        if group.may_be_more { "at least " } else { "" },
        counted(group.messages, "message")
    );
    let is_overdue = matches!(group.state, State::Ready | State::Outage) && group.overdue > LAG;
    let (what, remedy) = if is_overdue {
        (
            format!("{has}, and one has been due for {}", write(group.overdue)),
            "run a service with that inbox and handler, and check its health; or drop them with `idem inbox drop`",
        )
    } else if group.oldest > LONG_WAIT {
        (
            format!(
                "{has}, and one has waited for {}; all claims are kept that much longer",
                write(group.oldest)
            ),
            "see why with `idem inbox list`, and fix the cause; or drop them with `idem inbox drop`",
        )
    } else {
        return None;
    };
    Some(Finding::warning("inbox-lag", what, remedy))
}
