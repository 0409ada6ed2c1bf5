//! Finds messages that nobody takes from the inbox, and waits that hold back the pruner.
//!
//! Every start runs these checks, so they only read the rows that are next in turn for each handler.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::inbox::{indexed, names};
use crate::duration::write;
use crate::finding::{Finding, counted};
use crate::inbox::entry::{Filter, Group, State};
use crate::inbox::statements::MOST_IDS;

const LAG: Duration = Duration::from_mins(5);
const LONG_WAIT: Duration = Duration::from_hours(24);

pub(crate) async fn examine<DB: Backend>(conn: &mut DB::Connection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let sql = DB::SYNTAX;
    for queue in names::<DB>(conn, "queue", "1 = 1").await? {
        let of_queue = format!("queue = {}", sql.text(&queue));
        for handler in names::<DB>(conn, "handler", &of_queue).await? {
            let of_handler = format!("{of_queue} AND handler = {}", sql.text(&handler));
            let asleep = format!(
                "{of_handler} AND due_at IS NULL ORDER BY {}",
                DB::INBOX.order_of_sleepers
            );
            examine_first::<DB>(conn, &asleep, findings).await?;
            let awake = format!("{of_handler} AND due_at IS NOT NULL ORDER BY due_at, id");
            examine_first::<DB>(conn, &awake, findings).await?;
        }
    }
    Ok(())
}

/// Examines the first of the rows that this condition and order select.
async fn examine_first<DB: Backend>(
    conn: &mut DB::Connection,
    selection: &str,
    findings: &mut Vec<Finding>,
) -> sqlx::Result<()> {
    let select = format!(
        "SELECT id FROM idem_inbox {} WHERE {selection} LIMIT {MOST_IDS}",
        DB::INBOX.due_index
    );
    let rows = DB::query(conn, indexed::<DB>(&select)).await?.rows;
    let ids: Vec<i64> = rows.iter().map(|row| row.number(0)).collect::<sqlx::Result<_>>()?;
    if ids.is_empty() {
        return Ok(());
    }
    let has_more = ids.len() == MOST_IDS;
    let groups = Group::select(DB::SYNTAX, &Filter::all().positions(ids));
    for row in DB::query(conn, indexed::<DB>(&groups)).await?.rows {
        findings.extend(judge(Group::read(&*row)?, has_more));
    }
    Ok(())
}

fn judge(group: Group, has_more: bool) -> Option<Finding> {
    let whom = group.handler.map(|name| format!(" for `{name}`")).unwrap_or_default();
    let has = format!(
        "the inbox `{}` has {}{}{whom}",
        group.queue,
        if has_more { "at least " } else { "" },
        counted(group.messages, "message")
    );
    let (what, remedy) = match group.state {
        State::Ready | State::Outage if group.overdue > LAG => (
            format!("{has}, and one has been due for {}", write(group.overdue)),
            "run a service with that inbox and handler, and check its health; or drop them with `idem inbox drop`",
        ),
        _ if group.oldest > LONG_WAIT => (
            format!(
                "{has}, and one has waited for {}; all claims are kept that much longer",
                write(group.oldest)
            ),
            "see why with `idem inbox list`, and fix the cause; or drop them with `idem inbox drop`",
        ),
        _ => return None,
    };
    Some(Finding::warning("inbox-lag", what, remedy))
}
