//! Fills the inbox with one statement, which is much faster than sending.

use anyhow::Result;
use sqlx::PgPool;

use crate::draining::work::execute;

const FILL: &str = "INSERT INTO idem_inbox (version, queue, handler, message_id, topic, kind, list, ordering_key, lane, \
      is_started, is_redelivered, state, attempt, due_at, sent_at, waits_from, size, headers, payload) \
    SELECT 2, $1, '', id, 'credit' || coalesce('.' || n % $4, ''), 'message', 'message', to_char(lane, 'FM0000'), lane, \
      0, 0, 'ready', 1, now, now, now, 100 + $5 * 32, \
      convert_to('10:message-id' || length(id) || ':' || id \
        || coalesce('9:event-key4:' || to_char(lane, 'FM0000'), ''), 'UTF8'), \
      convert_to(json_strip_nulls(json_build_object('number', n, 'account', account, 'padding', \
        (SELECT string_agg(md5(id || part), '') FROM generate_series(1, $5) AS part)))::text, 'UTF8') \
    FROM (SELECT n, account, n % $3 AS lane, (extract(epoch FROM now()) * 1000)::bigint AS now, \
      $1 || to_char(n, 'FM0000000000000000') AS id \
      FROM unnest($2) WITH ORDINALITY AS accounts (account, n)) AS series";

/// What the messages of a backlog are like.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    /// Small messages of the type `credit`, without keys.
    Plain,
    /// They have this many keys.
    Keys(i64),
    /// They have this many types, from `credit.0` on.
    Types(i64),
    /// Their payloads have about this many bytes more, which do not compress well.
    Padded(i32),
}

/// Replaces the table's rows with one message for each account. Returns the name of their queue.
pub(super) async fn fill(admin: &PgPool, accounts: &[i32], shape: Shape) -> Result<String> {
    let (keys, types, hashes) = match shape {
        Shape::Plain => (None, None, 0),
        Shape::Keys(keys) => (Some(keys), None, 0),
        Shape::Types(types) => (None, Some(types), 0),
        Shape::Padded(bytes) => (None, None, bytes / 32),
    };
    // On a shared queue, a service would take the last turn's for another version, and hand messages over to it.
    let queue = format!("{:016x}", fastrand::u64(..));
    execute(admin, "TRUNCATE idem_inbox").await?;
    let fill = sqlx::query(FILL).bind(&queue).bind(accounts);
    fill.bind(keys).bind(types).bind(hashes).execute(admin).await?;
    execute(admin, "VACUUM ANALYZE idem_inbox").await?;
    Ok(queue)
}
