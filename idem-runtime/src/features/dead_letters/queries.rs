//! The statements that dead-lettering, replaying and the operator's API share.

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::letters::has_id;
use crate::backend::query::{QueryResult, Row};
use crate::backend::syntax::Syntax;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::error::letter::{LetterError, MAX_LETTER_BYTES};
use crate::features::dead_letters::entry::State;
use crate::message::key::Identity;
use crate::protocol::autonomous;
use crate::protocol::letter::locked::{claim_row, fill};
use crate::verdict::group;

/// Fails if a dead letter of this size is too large to store. The error includes `reason`, why the message failed.
pub(crate) fn check_size(bytes: usize, reason: &str) -> Result<(), LetterError> {
    if bytes > MAX_LETTER_BYTES {
        return Err(LetterError::TooLarge {
            bytes,
            reason: group::stored(reason),
        });
    }
    Ok(())
}

/// Runs an UPDATE of one dead letter and, if it matches, sets `column` to `value` in the same transaction. Returns
/// whether the UPDATE matched.
pub(crate) async fn change<DB: Backend>(
    pool: &Pool<DB>,
    id: i64,
    update: String,
    column: &str,
    value: &[u8],
) -> Result<bool, Error> {
    let mut tx = autonomous::Transaction::begin(pool).await?;
    let changed = match DB::query(tx.connection(), update).await {
        Ok(result) if result.changed > 0 => fill::<DB>(tx.connection(), id, column, value).await.map(|()| true),
        result => result.map(|_| false),
    };
    tx.end(changed, Error::at_letters).await
}

/// Decodes the rows of a query on attempts, dead letters or effects.
pub(crate) fn read_all<T>(result: &QueryResult, read: fn(&dyn Row) -> sqlx::Result<T>) -> Result<Vec<T>, Error> {
    let rows = result.rows.iter();
    rows.map(|row| read(&**row).map_err(Error::at_letters)).collect()
}

/// Runs a query on any connection of the pool, and decodes its rows.
pub(crate) async fn select<DB: Backend, T>(
    pool: &Pool<DB>,
    query: &str,
    read: fn(&dyn Row) -> sqlx::Result<T>,
) -> Result<Vec<T>, Error> {
    read_all(&autonomous::run_on(pool, query).await?, read)
}

/// How many names [`consumers_in`] returns at most.
pub(crate) const MOST_CONSUMERS: usize = 1000;

/// Returns the consumers that have rows in a table, sorted, up to [`MOST_CONSUMERS`]. Each costs one index lookup.
pub(crate) async fn consumers_in<DB: Backend>(pool: &Pool<DB>, table: &str) -> Result<Vec<String>, Error> {
    let mut names: Vec<String> = Vec::new();
    while names.len() < MOST_CONSUMERS {
        let next = next_consumer::<DB>(table, names.last().map_or("", String::as_str));
        match select(pool, &next, |row| row.text(0)).await?.pop() {
            Some(name) => names.push(name),
            None => break,
        }
    }
    Ok(names)
}

/// Returns the query for the first consumer in a table whose name sorts after this one.
pub(crate) fn next_consumer<DB: Backend>(table: &str, after: &str) -> String {
    let after = DB::SYNTAX.literal(after);
    format!("SELECT consumer FROM {table} WHERE consumer > {after} ORDER BY consumer LIMIT 1")
}

/// Returns the query for a consumer's oldest letters in one state, which reads only that much of an index.
pub(crate) fn first_in_state<DB: Backend>(columns: &str, consumer: &str, state: State, limit: u32) -> String {
    // With `state = x`, PostgreSQL would reduce the ORDER BY to `id`, and might scan the whole table in that order.
    format!(
        "SELECT {columns} FROM idem_dead_letters WHERE consumer = {} AND state >= '{state}' AND state <= '{state}' \
         ORDER BY state, id LIMIT {limit}",
        DB::SYNTAX.literal(consumer)
    )
}

/// Returns the condition for the letters that have this key, or have none and came with it as their message's id. It
/// names them by their ids, because no index serves both cases at once. Returns `None` if there are too many to name.
pub(crate) async fn ids_with_key<DB: Backend>(pool: &Pool<DB>, key: &str) -> Result<Option<String>, Error> {
    /// MariaDB scans the table for a list of a thousand ids.
    const MOST_IDS: usize = 500;

    let sql = DB::SYNTAX;
    let consumers = consumers_in(pool, "idem_dead_letters").await?;
    let among = one_of("consumer", consumers.iter().map(|name| sql.literal(name)));
    let key = sql.literal(key);
    let query = format!(
        "SELECT id FROM idem_dead_letters WHERE {among} AND message_id = {key} \
         UNION ALL SELECT id FROM idem_dead_letters WHERE {among} AND {} LIMIT {MOST_IDS}",
        has_id(sql, &key)
    );
    let ids = select(pool, &query, |row| row.number(0)).await?;
    let is_whole = consumers.len() < MOST_CONSUMERS && ids.len() < MOST_IDS;
    Ok(is_whole.then(|| one_of("id", ids)))
}

/// The condition for a message's row in `idem_attempts`. Dead-lettering the message deletes that row.
pub(crate) fn attempts_row(sql: &Syntax, Identity { consumer, key, version }: Identity<'_>) -> String {
    let version = version.map_or("-".to_owned(), |version| version.to_string());
    format!("{} AND version = '{version}'", claim_row(sql, consumer, key))
}

pub(crate) fn delete_attempts(sql: &Syntax, identity: Identity<'_>) -> String {
    format!("DELETE FROM idem_attempts WHERE {}", attempts_row(sql, identity))
}
