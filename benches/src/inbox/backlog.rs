//! Fills the inbox with one statement, which is much faster than sending.

use anyhow::Result;
use sqlx::PgPool;

use crate::draining::work::execute;

const FILL: &str = "INSERT INTO idem_inbox (version, queue, handler, message_id, topic, kind, list, ordering_key, lane, \
      is_started, is_redelivered, state, attempt, due_at, sent_at, waits_from, size, headers, payload) \
    SELECT 2, $1, '', id, 'credit', 'message', 'message', to_char(lane, 'FM0000'), lane, 0, 0, 'ready', 1, now, now, now, 100, \
      convert_to('10:message-id' || length(id) || ':' || id \
        || coalesce('9:event-key4:' || to_char(lane, 'FM0000'), ''), 'UTF8'), \
      convert_to(json_build_object('number', n, 'account', account)::text, 'UTF8') \
    FROM (SELECT n, account, n % $3 AS lane, (extract(epoch FROM now()) * 1000)::bigint AS now, \
      $1 || to_char(n, 'FM0000000000000000') AS id \
      FROM unnest($2) WITH ORDINALITY AS accounts (account, n)) AS series";

/// Replaces the table's rows with one message of the type `credit` for each account. Returns the name of their queue.
pub(super) async fn fill(admin: &PgPool, accounts: &[i32], keys: Option<i64>) -> Result<String> {
    // On a shared queue, a service would take the last turn's for another version, and hand messages over to it.
    let queue = format!("{:016x}", fastrand::u64(..));
    execute(admin, "TRUNCATE idem_inbox").await?;
    let fill = sqlx::query(FILL).bind(&queue).bind(accounts).bind(keys);
    fill.execute(admin).await?;
    execute(admin, "VACUUM ANALYZE idem_inbox").await?;
    Ok(queue)
}
