//! Inserts, reads and updates claims on MySQL and MariaDB.

mod statements;

use std::collections::HashSet;

use sqlx::mysql::MySqlRow;
use sqlx::{MySql, MySqlConnection, QueryBuilder, Row as _};

use crate::backend::claims::{ClaimKey, ClaimOptions, Claims, Engine, InsertOutcome, Row, StoredClaim, keys};
use crate::databases::mysql::claims::statements::{insert, insert_rows, insert_version, proof, update_version};
use crate::databases::mysql::committed_claim::Receipt;
use crate::databases::mysql::primaries;
use crate::databases::mysql::query::{desynced, has_number, next_nonce, query};
use crate::databases::mysql::tx_state::{ClaimResult, Mark, TxState, after_claim, before_claim};
use crate::message::version::ClaimedVersion;

/// The maximum number of keys in one lookup, where each key is a SELECT of its own. Statements up to this size are kept
/// prepared. Closing a statement is slow: the command has no response, so the next command waits about 40 ms for a
/// delayed TCP acknowledgement.
const KEYS_OF_A_QUERY: usize = 500;

/// A message has at most two claims: for its id and for its business key.
const MOST_OF_A_MESSAGE: usize = 2;

const STORE: &str = "UPDATE processed_messages SET result = ? WHERE consumer = ? AND message_id = ? AND result IS NULL";

impl Claims for MySql {
    const HAS_DAYS: bool = false;

    type TxState = TxState;

    const HAS_ENGINES: bool = true;

    async fn check_engine(conn: &mut MySqlConnection) -> sqlx::Result<Engine> {
        // If the table of claims does not exist yet, return before the check that refuses Group Replication with
        // several primaries. Users waive that check with a comment on this table, so `migrate` must be able to create
        // it first.
        let Some(name) = engine(conn).await? else {
            return Ok(Engine::NoTable);
        };
        primaries::check(conn).await?;
        Ok(if name == "InnoDB" {
            Engine::Transactional
        } else {
            Engine::Other(name)
        })
    }

    /// Inserts one claim, and returns whether it is new. Also saves what the check before COMMIT needs in `tx_state`.
    async fn insert(
        conn: &mut MySqlConnection,
        options: ClaimOptions<'_>,
        tx_state: &mut TxState,
        key: &str,
    ) -> sqlx::Result<bool> {
        // The INSERT's "last insert id" tells whether the claim is new, and proves that the result is not left over from
        // a cancelled statement.
        let fresh = Receipt::new();
        let duplicate = next_nonce();
        let insert = insert(options, key, fresh, duplicate);
        let (row, done) = claim(conn, options, tx_state, &insert, &fresh.is_last(), true).await?;
        let stamp = stamp_unless(&done, fresh, duplicate)?;

        let claimed = ClaimResult {
            mark: Mark::on(conn),
            is_fresh: stamp.is_some(),
            is_one: true,
            proof: Some(proof(options, key, None)),
        };
        tx_state.capture(&row, options, claimed)?;
        if let Some(stamp) = stamp {
            note_fresh(tx_state, options, key, None, stamp);
        }
        Ok(stamp.is_some())
    }

    async fn insert_many(
        conn: &mut MySqlConnection,
        options: ClaimOptions<'_>,
        tx_state: &mut TxState,
        rows: &[Row<'_>],
    ) -> sqlx::Result<InsertOutcome> {
        let fresh = if !options.is_batch && rows.len() <= MOST_OF_A_MESSAGE {
            insert_few(conn, options, tx_state, rows).await?
        } else {
            insert_chunks(conn, options, tx_state, rows).await?
        };
        Ok(InsertOutcome::New(fresh))
    }

    /// Raises the key's stored version to `version`, and returns `false` if it may not follow the stored one. Uses an
    /// upsert if the version may be the first of its key. Any other version can only update an existing claim.
    async fn advance(
        conn: &mut MySqlConnection,
        options: ClaimOptions<'_>,
        tx_state: &mut TxState,
        key: &str,
        version: ClaimedVersion,
    ) -> sqlx::Result<bool> {
        let applied = Receipt::new();
        let (row, stamp) = if version.may_be_first() {
            let refused = next_nonce();
            let insert = insert_version(options, key, version, applied, refused);
            let (row, done) = claim(conn, options, tx_state, &insert, &applied.is_last(), true).await?;
            (row, stamp_unless(&done, applied, refused)?)
        } else {
            let update = update_version(options, key, version, applied);
            // Decide by the row count whether the version was applied. The "last insert id", which the UPDATE's WHERE
            // clause sets, cannot tell: the server may set it for a row that another condition then rejects.
            let (row, done) = claim(conn, options, tx_state, &update, "ROW_COUNT() > 0", true).await?;
            match done.rows {
                0 => (row, None),
                _ => (row, Some(applied.stamp_in(done.id).ok_or_else(desynced)?)),
            }
        };

        let claimed = ClaimResult {
            mark: Mark::on(conn),
            is_fresh: stamp.is_some(),
            is_one: true,
            proof: Some(proof(options, key, Some(version))),
        };
        tx_state.capture(&row, options, claimed)?;
        if let Some(stamp) = stamp {
            note_fresh(tx_state, options, key, Some(version), stamp);
        }
        Ok(stamp.is_some())
    }

    /// Uses a locking read, which sees committed claims even if the transaction has an older snapshot. Only the claims
    /// with these keys are locked.
    async fn read(
        conn: &mut MySqlConnection,
        options: ClaimOptions<'_>,
        claim_keys: &[ClaimKey<'_>],
    ) -> sqlx::Result<Vec<StoredClaim>> {
        let columns = "claim.version, claim.fingerprint, claim.result";
        let stored = |row: &MySqlRow| {
            Ok(StoredClaim {
                key: text(row.try_get("found")?)?,
                version: row.try_get("version")?,
                fingerprint: row.try_get("fingerprint")?,
                result: row.try_get("result")?,
            })
        };
        look_up(conn, options, columns, &keys(claim_keys), stored).await
    }

    /// Writes the body's value into the claims with these keys, and returns how many rows were updated.
    async fn store(
        conn: &mut MySqlConnection,
        options: ClaimOptions<'_>,
        _: &mut TxState,
        claim_keys: &[ClaimKey<'_>],
        json: &str,
    ) -> sqlx::Result<u64> {
        let mut rows = 0;
        // Update the claims one by one, since a search for several keys may lock other rows that it passes.
        for key in keys(claim_keys) {
            // This needs no nonce, because `prove` has just found the connection in step.
            let done = sqlx::query(STORE)
                .persistent(options.persistent)
                .bind(json.as_bytes())
                .bind(options.consumer.as_bytes())
                .bind(key.as_bytes())
                .execute(&mut *conn)
                .await?;
            rows += done.rows_affected();
        }
        Ok(rows)
    }
}

/// Returns the stamp of a statement that has made its claim, or `None` if it has reported the nonce `refused`. Any other
/// result is left over from a cancelled statement.
fn stamp_unless(done: &Done, receipt: Receipt, refused: u64) -> sqlx::Result<Option<u64>> {
    match done.id {
        id if id == refused => Ok(None),
        id => receipt.stamp_in(id).map(Some).ok_or_else(desynced),
    }
}

/// Remembers the delivery's first new claim, to look for it after a failure. Outside a caller's transaction and a batch, the
/// `proof` of its commit already finds it.
fn note_fresh(
    tx_state: &mut TxState,
    options: ClaimOptions<'_>,
    key: &str,
    version: Option<ClaimedVersion>,
    stamp: u64,
) {
    let Some(captured) = tx_state.captured.as_mut().filter(|captured| captured.stamp.is_none()) else {
        return;
    };
    captured.stamp = Some(stamp);
    if options.joins || options.is_batch {
        captured.fresh_claim = Some(proof(options, key, version));
    }
}

/// Like [`note_fresh`], for the first new one of these rows.
fn note_first_fresh(tx_state: &mut TxState, options: ClaimOptions<'_>, rows: &[Row<'_>], fresh: &[bool], stamp: u64) {
    if let Some((row, _)) = rows.iter().zip(fresh).find(|(_, is_fresh)| **is_fresh) {
        note_fresh(tx_state, options, row.place.key, None, stamp);
    }
}

/// Inserts the claims of a batch in as many statements as they need, and returns whether each is new.
async fn insert_chunks(
    conn: &mut MySqlConnection,
    options: ClaimOptions<'_>,
    tx_state: &mut TxState,
    rows: &[Row<'_>],
) -> sqlx::Result<Vec<bool>> {
    let mut fresh = Vec::with_capacity(rows.len());
    let mut rest = rows;
    while !rest.is_empty() {
        let (rows, others) = rest.split_at(rows_of_a_statement(rest));
        fresh.extend(insert_chunk(conn, options, tx_state, rows).await?);
        rest = others;
    }
    Ok(fresh)
}

/// Returns how many of the first rows fit into one statement. Its text must fit into a packet, and the smallest default
/// of `max_allowed_packet` is 4 MB.
fn rows_of_a_statement(rows: &[Row<'_>]) -> usize {
    const BYTES_OF_A_STATEMENT: usize = 1 << 20;
    let mut bytes = 0;
    let fits = rows.iter().take_while(|row| {
        bytes += 2 * row.place.key.len() + 700;
        bytes <= BYTES_OF_A_STATEMENT
    });
    fits.count().clamp(1, rows.len())
}

/// Inserts the claims of one message, and returns whether each is new. The statement reports this through its "last
/// insert id", which is a [`Receipt`] followed by one bit for each claim. The bit is set if the claim
/// already existed.
async fn insert_few(
    conn: &mut MySqlConnection,
    options: ClaimOptions<'_>,
    tx_state: &mut TxState,
    rows: &[Row<'_>],
) -> sqlx::Result<Vec<bool>> {
    // Each row shifts the id left by one bit. If the row exists, the `ON DUPLICATE KEY UPDATE` clause sets that bit,
    // and changes nothing else.
    let receipt = Receipt::new();
    let head = insert_rows(options, rows, |index| match index {
        0 => format!("{} << 1", receipt.id()),
        _ => "LAST_INSERT_ID() << 1".to_owned(),
    });
    let insert = format!(
        "{head} consumer = IF(LAST_INSERT_ID(LAST_INSERT_ID() | 1) > 0, processed_messages.consumer, processed_messages.consumer)"
    );
    let all_are_new = format!("(LAST_INSERT_ID() & {}) = 0", (1 << rows.len()) - 1);
    let (row, done) = claim(conn, options, tx_state, &insert, &all_are_new, false).await?;

    // If the id does not start with the receipt, this result is left over from a cancelled statement.
    let bits = done.id;
    let stamp = receipt.stamp_in(bits >> rows.len()).ok_or_else(desynced)?;
    let fresh: Vec<bool> = (1..=rows.len())
        .map(|position| bits >> (rows.len() - position) & 1 == 0)
        .collect();

    let claimed = ClaimResult {
        mark: Mark::on(conn),
        is_fresh: fresh.iter().all(|&is_fresh| is_fresh),
        is_one: false,
        proof: rows.first().map(|row| proof(options, row.place.key, None)),
    };
    tx_state.capture(&row, options, claimed)?;
    note_first_fresh(tx_state, options, rows, &fresh, stamp);
    Ok(fresh)
}

/// Inserts the claims of a batch, and returns whether each is new. The statement increments `repeats` in claims that
/// already exist, so the new claims are those in which that column is still null.
async fn insert_chunk(
    conn: &mut MySqlConnection,
    options: ClaimOptions<'_>,
    tx_state: &mut TxState,
    rows: &[Row<'_>],
) -> sqlx::Result<Vec<bool>> {
    let receipt = Receipt::new();
    let head = insert_rows(options, rows, |index| match index {
        0 => receipt.id(),
        _ => "LAST_INSERT_ID()".to_owned(),
    });
    let insert = format!("{head} repeats = COALESCE(processed_messages.repeats, 0) + 1");
    let all_are_new = format!("ROW_COUNT() = {}", rows.len());
    let (row, done) = claim(conn, options, tx_state, &insert, &all_are_new, false).await?;
    // Check that the result belongs to this INSERT, and is not left over from a cancelled statement.
    let stamp = receipt.stamp_in(done.id).ok_or_else(desynced)?;
    // MySQL counts an updated row twice, so the count equals the number of rows only if all were inserted.
    let are_new = usize::try_from(done.rows).ok() == Some(rows.len());

    let claimed = ClaimResult {
        mark: Mark::on(conn),
        is_fresh: are_new,
        is_one: false,
        proof: None,
    };
    tx_state.capture(&row, options, claimed)?;
    let fresh = if are_new {
        vec![true; rows.len()]
    } else {
        find_fresh(conn, options, rows).await?
    };
    note_first_fresh(tx_state, options, rows, &fresh, stamp);
    Ok(fresh)
}

/// Reads `repeats` to find out which claims of a batch are new.
async fn find_fresh(
    conn: &mut MySqlConnection,
    options: ClaimOptions<'_>,
    rows: &[Row<'_>],
) -> sqlx::Result<Vec<bool>> {
    let keys: Vec<&str> = rows.iter().map(|row| row.place.key).collect();
    let persistent = options.persistent && rows.len() <= KEYS_OF_A_QUERY;
    let if_fresh = |row: &MySqlRow| match row.try_get::<Option<u32>, _>("repeats")? {
        None => row.try_get::<Vec<u8>, _>("found").map(Some),
        Some(_) => Ok(None),
    };
    let options = ClaimOptions { persistent, ..options };
    let fresh = look_up(conn, options, "claim.repeats", &keys, if_fresh).await?;
    let fresh: HashSet<Vec<u8>> = fresh.into_iter().flatten().collect();
    Ok(keys.iter().map(|key| fresh.contains(key.as_bytes())).collect())
}

/// Reads these columns of each existing claim. Fails unless every key has a row with the query's nonce (a number used
/// only once), since the result would otherwise be left over from another query.
async fn look_up<T>(
    conn: &mut MySqlConnection,
    options: ClaimOptions<'_>,
    columns: &str,
    keys: &[&str],
    read: fn(&MySqlRow) -> sqlx::Result<T>,
) -> sqlx::Result<Vec<T>> {
    let mut found = Vec::new();
    for keys in keys.chunks(KEYS_OF_A_QUERY) {
        let nonce = next_nonce();
        let mut select = select(columns, nonce, options, keys);
        let query = select.build().persistent(options.persistent);
        let rows = query.fetch_all(&mut *conn).await?;
        if rows.len() != keys.len() || rows.iter().any(|row| row.try_get("number").ok() != Some(nonce)) {
            return Err(desynced());
        }

        // The query returns a row for every key. `found` is NULL if the key has no claim.
        for row in &rows {
            if matches!(row.try_get::<Option<Vec<u8>>, _>("found"), Ok(Some(_))) {
                found.push(read(row)?);
            }
        }
    }
    Ok(found)
}

/// Builds a query for these claims. It returns a row for every key, even one without a claim. Each row starts with
/// `nonce`, a unique number that identifies this query. The keys are looked up one by one, because a search for a list
/// may scan a small table and lock every claim that it passes, which deadlocks with other batches.
fn select(columns: &str, nonce: u64, options: ClaimOptions<'_>, keys: &[&str]) -> QueryBuilder<MySql> {
    let mut select = QueryBuilder::new("SELECT CAST(");
    select
        .push_bind(nonce)
        .push(" AS UNSIGNED) AS number, claim.message_id AS found, ")
        .push(columns)
        .push(" FROM (");
    let mut list = select.separated(" UNION ALL ");
    for key in keys {
        list.push("SELECT ")
            .push_bind_unseparated(key.as_bytes())
            .push_unseparated(" AS message_id");
    }
    select
        .push(") AS question LEFT JOIN processed_messages AS claim FORCE INDEX (PRIMARY) ON claim.consumer = ")
        .push_bind(options.consumer.as_bytes())
        .push(" AND claim.message_id = question.message_id LOCK IN SHARE MODE");
    select
}

pub(crate) fn text(bytes: Vec<u8>) -> sqlx::Result<String> {
    String::from_utf8(bytes).map_err(|error| sqlx::Error::Decode(error.into()))
}

/// The result of a claim's INSERT or UPDATE.
struct Done {
    rows: u64,
    /// Its "last insert id".
    id: u64,
}

/// The index of the claim's INSERT or UPDATE among the statements that [`claim`] sends in one round trip.
const CLAIM: usize = 2;

const UNKNOWN_VARIABLE: u16 = 1193;

/// Sends the statement `claim` in one round trip with the statements that set the write guard. The guard makes the
/// session read-only outside this transaction, so that the handler cannot write if the transaction is lost. It stays
/// set if the SQL condition `is_fresh` holds afterwards.
///
/// `is_one` says that the delivery has only one claim to make. Returns the row that describes the session, and the
/// result of `claim`.
async fn claim(
    conn: &mut MySqlConnection,
    options: ClaimOptions<'_>,
    tx_state: &TxState,
    claim: &str,
    is_fresh: &str,
    is_one: bool,
) -> sqlx::Result<(MySqlRow, Done)> {
    let nonce = next_nonce();
    let start = tx_state.begin();
    // Count the statements that begin the transaction, whose results precede the others.
    let mut begin_statements = start.matches(';').count();
    let begin = |asks_for_cluster| before_claim(nonce, options.joins, options.in_flight, asks_for_cluster);
    let end = after_claim(is_fresh, Mark::on(conn), options, is_one);

    let claimed = async {
        let shortcut = tx_state.shortcut.as_ref();
        let mut result = query(conn, format!("{start}{}{claim}{end}", begin(shortcut.is_some()))).await;
        let lacks_galera = result
            .error
            .as_ref()
            .is_some_and(|error| has_number(error, UNKNOWN_VARIABLE));
        // The first statement reads a Galera variable, to find out whether the server is in a cluster. A MariaDB that
        // was built without Galera rejects that. Remember this, and retry without the variable. The transaction has
        // already begun, so BEGIN is not sent again.
        if let Some(shortcut) = shortcut
            && lacks_galera
            && result.done.len() == begin_statements
        {
            shortcut.refuse();
            result = query(conn, format!("{}{claim}{end}", begin(false))).await;
            begin_statements = 0;
        }

        // Expect five more statements: two before the claim, the claim itself, and two after it. Then refuse a cluster
        // with several primaries, on which a claim does not exclude other nodes.
        let result = result.whole(nonce, begin_statements + 5)?;
        let row = result.rows.into_iter().next().ok_or_else(desynced)?;
        let done = result.done.get(begin_statements + CLAIM).ok_or_else(desynced)?;
        primaries::check_claim(conn, &row).await?;

        let rows = done.rows_affected();
        let id = match done.last_insert_id() {
            0 if rows > 0 => hidden_id(conn).await?,
            id => id,
        };
        Ok((row, Done { rows, id }))
    };

    let claimed = claimed.await;
    // The connection still works after these errors, so remove the write guard again.
    if let Err(sqlx::Error::Database(_) | sqlx::Error::Configuration(_)) = claimed {
        tx_state.lift(conn, options).await?;
    }
    claimed
}

/// Returns the "last insert id" of the last claim, which the server reports as 0 if the table has a trigger.
async fn hidden_id(conn: &mut MySqlConnection) -> sqlx::Result<u64> {
    let nonce = next_nonce();
    let text = format!("SELECT CAST({nonce} AS UNSIGNED), CAST(@idem_claim_id AS UNSIGNED)");
    query(conn, text).await.whole(nonce, 1)?.first(nonce)?.try_get(1)
}

/// Returns the storage engine of the claims table, or `None` if the table does not exist. Waits at most one second for
/// a lock on the table.
pub(crate) async fn engine(conn: &mut MySqlConnection) -> sqlx::Result<Option<String>> {
    let engine: Option<Option<String>> = sqlx::query_scalar(
        "/*M!100100 SET STATEMENT lock_wait_timeout = 1 FOR */ SELECT /*+ SET_VAR(lock_wait_timeout = 1) */ CAST(engine AS CHAR) FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'processed_messages'",
    )
    .persistent(false)
    .fetch_optional(conn)
    .await?;
    Ok(engine.map(Option::unwrap_or_default))
}
