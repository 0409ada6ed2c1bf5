//! Builds the SQL statements that insert and update claims on MySQL and MariaDB.

use crate::backend::claims::{ClaimOptions, Row};
use crate::backend::options::InFlight;
use crate::databases::mysql::committed_claim::Receipt;
use crate::databases::mysql::query::constant;
use crate::databases::mysql::tx_state::GUARD_OF_CLAIM;
use crate::message::version::ClaimedVersion;

/// Returns the start of a statement with this keyword, including its timeouts. On MariaDB, they cover row locks, the
/// table lock, and all waits together. On MySQL, they cover only the table lock
/// (<https://dev.mysql.com/doc/refman/8.4/en/optimizer-hints.html#optimizer-hints-set-var>), and `before_claim` sets
/// the timeout for rows.
fn bounded(keyword: &str, options: ClaimOptions<'_>, claims: usize) -> String {
    // Allow extra time for inserting the claims, because `max_statement_time` limits the whole statement, and not only
    // its waits for locks.
    let work = std::time::Duration::from_millis(250 + claims as u64);
    let (table, rows) = match options.in_flight {
        // Wait up to 10 seconds for the table's lock, and leave the session's own timeout for row locks unchanged.
        InFlight::Wait => (10, String::new()),
        InFlight::Fail => (0, ", innodb_lock_wait_timeout = 0".to_owned()),
        InFlight::Within(bound) => {
            let seconds = bound.as_millis().div_ceil(1000).clamp(1, 1_000_000);
            let all = (bound + work).as_secs_f64();
            let rows = format!(
                ", innodb_lock_wait_timeout = {seconds}, max_statement_time = IF(@@max_statement_time BETWEEN 0.000001 AND {all:.3}, @@max_statement_time, {all:.3})"
            );
            (seconds, rows)
        }
    };

    // Only MariaDB runs the `/*M! … */` comment, and only MySQL reads the `/*+ … */` hint.
    format!(
        "/*M!100100 SET STATEMENT {GUARD_OF_CLAIM}, lock_wait_timeout = LEAST(@@lock_wait_timeout, {table}){rows} FOR */ \
         {keyword} /*+ SET_VAR(lock_wait_timeout = {}) */ ",
        table.max(1)
    )
}

/// Returns the statement that inserts one claim. The "last insert id" becomes `fresh` if the claim is
/// new, and the nonce `duplicate` if it already existed. The row count cannot distinguish these, because sqlx makes the server
/// count the rows found instead of the rows changed.
///
/// When a transaction with the claim rolls back, all but one of its waiters deadlock, as with a plain INSERT, and try
/// again.
pub(super) fn insert(options: ClaimOptions<'_>, key: &str, fresh: Receipt, duplicate: u64) -> String {
    let fresh = fresh.id();
    let insert = bounded("INSERT", options, 1);
    let consumer = constant(options.consumer.as_bytes());
    let key = constant(key.as_bytes());
    format!(
        "{insert}INTO processed_messages (consumer, message_id) VALUES (IF(LAST_INSERT_ID({fresh}), {consumer}, ''), {key}) \
         ON DUPLICATE KEY UPDATE consumer = IF(LAST_INSERT_ID({duplicate}), consumer, consumer)"
    )
}

/// Returns the SQL condition that the version may follow the stored one, and was not dead-lettered or discarded, which
/// leaves a [tombstone](crate::message::tombstone) in `result`.
fn may_follow(version: ClaimedVersion) -> String {
    format!(
        "(processed_messages.version IS NULL OR processed_messages.version < {0}) \
         AND COALESCE(processed_messages.version, {1}) >= {2} \
         AND (processed_messages.result IS NULL OR processed_messages.result NOT LIKE '%!{0}:%')",
        version.number,
        version.floor(),
        version.lowest()
    )
}

/// Returns the statement that inserts a key's first version, or raises its stored version. MySQL runs assignments from
/// left to right, so `version` is assigned last, and both conditions see the stored version.
///
/// Its "last insert id" becomes `applied`, or the nonce `refused` if the version may not follow the stored one.
pub(super) fn insert_version(
    options: ClaimOptions<'_>,
    key: &str,
    version: ClaimedVersion,
    applied: Receipt,
    refused: u64,
) -> String {
    let applied = applied.id();
    let insert = bounded("INSERT", options, 1);
    let consumer = constant(options.consumer.as_bytes());
    let key = constant(key.as_bytes());
    let new = version.number;

    // The SQL condition that the new version may follow the stored one, and was not dead-lettered or discarded.
    let follows = may_follow(version);
    format!(
        "{insert}INTO processed_messages (consumer, message_id, version) \
         SELECT {consumer}, {key}, {new} FROM DUAL WHERE LAST_INSERT_ID({applied}) > 0 \
         ON DUPLICATE KEY UPDATE processed_at = IF(LAST_INSERT_ID(IF({follows}, {applied}, {refused})) <> {refused}, \
           CURRENT_TIMESTAMP(6), processed_messages.processed_at), \
         version = IF({follows}, {new}, processed_messages.version)"
    )
}

/// Returns the statement that raises a key's stored version. `applied` becomes the "last insert id".
pub(super) fn update_version(
    options: ClaimOptions<'_>,
    key: &str,
    version: ClaimedVersion,
    applied: Receipt,
) -> String {
    let applied = applied.id();
    let update = bounded("UPDATE", options, 1);
    let consumer = constant(options.consumer.as_bytes());
    let key = constant(key.as_bytes());
    let new = version.number;
    let follows = may_follow(version);
    format!(
        "{update}processed_messages SET processed_at = CURRENT_TIMESTAMP(6), version = {new} \
         WHERE consumer = {consumer} AND message_id = {key} AND {follows} AND LAST_INSERT_ID({applied}) > 0"
    )
}

/// Returns an SQL condition that finds this claim's row. It is used after COMMIT, to check that the commit took effect.
pub(super) fn proof(options: ClaimOptions<'_>, key: &str, version: Option<ClaimedVersion>) -> String {
    let consumer = constant(options.consumer.as_bytes());
    let key = constant(key.as_bytes());
    let version = version.map(|version| format!(" AND version >= {}", version.number));
    format!(
        "consumer = {consumer} AND message_id = {key}{}",
        version.unwrap_or_default()
    )
}

/// Returns an INSERT of these rows, ending with `ON DUPLICATE KEY UPDATE`. Each row sets the "last insert id" to the
/// expression that `id` returns for its index.
pub(super) fn insert_rows(options: ClaimOptions<'_>, rows: &[Row<'_>], id: impl Fn(usize) -> String) -> String {
    let consumer = constant(options.consumer.as_bytes());
    let values = rows.iter().enumerate().map(|(index, row)| {
        let fingerprint = row.fingerprint.map(|bytes| constant(bytes));
        format!(
            "(IF(LAST_INSERT_ID({}) > 0, {consumer}, ''), {}, {})",
            id(index),
            constant(row.place.key.as_bytes()),
            fingerprint.as_deref().unwrap_or("NULL")
        )
    });
    let values = values.collect::<Vec<_>>().join(", ");
    let insert = bounded("INSERT", options, rows.len());
    format!(
        "{insert}INTO processed_messages (consumer, message_id, fingerprint) VALUES {values} ON DUPLICATE KEY UPDATE"
    )
}
