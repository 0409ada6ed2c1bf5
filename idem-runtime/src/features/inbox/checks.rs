//! The doctor's checks of the inbox: they find messages that no process takes, and messages that have waited for so
//! long that they keep the pruner from removing claims.
//!
//! Every start runs these checks, so they read only the first few hundred rows for each handler.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::inbox::indexed;
use crate::features::health::thresholds::LAG;
use crate::features::inbox::entry::{Group, State};
use crate::features::inbox::ranges;
use crate::util::finding::{Finding, counted};
use idem_duration::write;

/// How many rows are read for a handler, of each of three kinds: due, not due yet, and waiting behind an earlier row.
const MOST_ROWS: u32 = 400;
const LONG_WAIT: Duration = Duration::from_hours(24);

/// Returns the groups that have a finding, unless a rate explains their wait.
pub(crate) async fn late_groups<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Vec<Group>> {
    let mut groups = Vec::new();
    for rows in ranges::handlers::<DB>(conn).await? {
        let table = ranges::first_rows::<DB>(&rows, MOST_ROWS);
        let select = Group::select_from(DB::SYNTAX, &table, "is_cut", "1 = 1");
        for row in DB::query(conn, indexed::<DB>(&select)).await?.rows {
            groups.push(Group::read(&*row)?);
        }
    }
    groups.retain(|group| judge(group, false).is_some());
    Ok(groups)
}

/// Warns if a message of the group is overdue, or has waited for very long.
pub(crate) fn judge(group: &Group, is_paced: bool) -> Option<Finding> {
    let whom = group.handler.as_ref().map_or_default(|name| format!(" for `{name}`"));
    let has = format!(
        "the inbox `{}` has {}{}{whom}",
        group.queue,
        if group.may_be_more { "at least " } else { "" },
        counted(group.messages, "message")
    );
    let is_overdue = matches!(group.state, State::Ready | State::Outage) && group.overdue > LAG;
    let (what, remedy) = if is_overdue && !is_paced {
        (
            format!("{has}, and one has been due for {}", write(group.overdue)),
            "run a service with that inbox and handler, and check its health; or drop the messages with `idem inbox \
             drop`",
        )
    } else if group.oldest > LONG_WAIT {
        (
            format!(
                "{has}, and one has waited for {}. While it waits, all claims are kept that much longer",
                write(group.oldest)
            ),
            "find the cause with `idem inbox list`, and fix it; or drop the messages with `idem inbox drop`",
        )
    } else {
        return None;
    };
    Some(Finding::warning("inbox-lag", what, remedy))
}
