//! Inserts, reads and updates claims on SQLite.

use sqlx::{QueryBuilder, Row as _, Sqlite, SqliteConnection};

use crate::backend::claims::{ClaimKey, ClaimOptions, Claims, Engine, InsertOutcome, Row, StoredClaim};
use crate::databases::sqlite::tx_state::{TxState, WriteGuard};
use crate::message::version::ClaimedVersion;

/// The most claims that one INSERT adds, because a statement accepts only 32,766 parameters:
/// <https://www.sqlite.org/limits.html#max_variable_number>
const ROWS_OF_A_STATEMENT: usize = 10_000;

/// Statements with more rows than this are not kept prepared.
const ROWS_KEPT: usize = 500;

/// The condition that the new version `?3` may follow the stored one. `?4` replaces a missing stored version, and `?5`
/// is the lowest stored version that may be followed. A version that was dead-lettered or discarded, and so has a
/// [tombstone](crate::message::tombstone), is always refused.
macro_rules! may_follow {
    () => {
        "(processed_messages.version IS NULL OR processed_messages.version < ?3) \
         AND coalesce(processed_messages.version, ?4) >= ?5 \
         AND (processed_messages.result IS NULL OR instr(processed_messages.result, '!' || ?3 || ':') = 0)"
    };
}

/// Begins an expression that fails the claim if a database has no journal, by producing a value that is too big. The
/// caller appends the real value and a closing parenthesis.
///
/// Without a journal nothing can be rolled back to a savepoint:
/// <https://www.sqlite.org/pragma.html#pragma_journal_mode>. The journal mode cannot change within a transaction.
/// Attached databases have their own journals, and are checked as well, since their writes must be rolled back with the
/// claim.
macro_rules! if_journaled {
    () => {
        "iif(EXISTS (SELECT 1 FROM pragma_database_list AS list CROSS JOIN pragma_journal_mode AS journal \
         WHERE journal.schema = list.name AND list.name <> 'temp' AND journal.journal_mode = 'off'), zeroblob(2147483647), "
    };
}

/// The time of a claim, in UTC. The column's default is not used, because in an older table it may be only a date, or
/// in local time, and claims would be pruned too early.
macro_rules! now {
    () => {
        "strftime('%Y-%m-%d %H:%M:%f', 'now')"
    };
}

/// Inserts one claim. A duplicate skips the check for a journal, since it writes nothing, and the check costs much more
/// than looking up the key. The comparison of `?3` is always false, and only [names the claim](TxState::name_claim).
const INSERT: &str = concat!(
    "INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES (?1, \
     iif(EXISTS (SELECT 1 FROM processed_messages WHERE consumer = ?1 AND message_id = ?2) OR ?3 < '0' COLLATE idem_claim, ?2, ",
    if_journaled!(),
    "?2)), ",
    now!(),
    ") ON CONFLICT (consumer, message_id) DO NOTHING"
);

const INSERT_VERSION: &str = concat!(
    "INSERT INTO processed_messages (consumer, message_id, version, processed_at) VALUES (?1, ",
    if_journaled!(),
    "?2), ?3, ",
    now!(),
    ") ON CONFLICT (consumer, message_id) \
     DO UPDATE SET version = excluded.version, processed_at = excluded.processed_at WHERE ",
    may_follow!()
);

const UPDATE_VERSION: &str = concat!(
    "UPDATE processed_messages SET version = ",
    if_journaled!(),
    "?3), processed_at = ",
    now!(),
    " WHERE consumer = ?1 AND message_id = ?2 AND ",
    may_follow!()
);

impl Claims for Sqlite {
    const HAS_DAYS: bool = false;

    type TxState = TxState;

    const HAS_ENGINES: bool = false;

    async fn check_engine(_: &mut SqliteConnection) -> sqlx::Result<Engine> {
        Ok(Engine::Transactional)
    }

    async fn insert(
        conn: &mut SqliteConnection,
        options: ClaimOptions<'_>,
        tx_state: &mut TxState,
        key: &str,
    ) -> sqlx::Result<bool> {
        const MISSING_COLLATION: &str = "257";
        let name = tx_state.name_claim();
        let insert = || {
            let insert = sqlx::query(INSERT).persistent(options.persistent);
            insert.bind(options.consumer).bind(key).bind(name.to_string())
        };
        let done = match insert().execute(&mut *conn).await {
            // This is the connection's first claim.
            Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(MISSING_COLLATION) => {
                WriteGuard::for_connection(conn).await?;
                insert().execute(conn).await?
            }
            done => done?,
        };
        Ok(done.rows_affected() == 1)
    }

    /// Inserts several claims, and returns whether each is new. The INSERT returns the keys of only the new ones.
    async fn insert_many(
        conn: &mut SqliteConnection,
        options: ClaimOptions<'_>,
        _: &mut TxState,
        rows: &[Row<'_>],
    ) -> sqlx::Result<InsertOutcome> {
        let mut fresh = std::collections::HashSet::new();
        for rows in rows.chunks(ROWS_OF_A_STATEMENT) {
            let mut insert = QueryBuilder::<Sqlite>::new(
                "INSERT INTO processed_messages (consumer, message_id, fingerprint, processed_at) ",
            );
            let mut is_first = true;
            insert.push_values(rows, |mut values, row| {
                values.push_bind(options.consumer);
                // Wrap only the first row's key in the expression that fails if the journal is turned off, which would
                // prevent a rollback. The check is slow, and once per statement is enough.
                if std::mem::take(&mut is_first) {
                    values
                        .push(if_journaled!())
                        .push_bind_unseparated(row.place.key)
                        .push_unseparated(")");
                } else {
                    values.push_bind(row.place.key);
                }
                values.push_bind(row.fingerprint.map(<[u8; 31]>::as_slice));
                values.push(now!());
            });
            insert.push(" ON CONFLICT (consumer, message_id) DO NOTHING RETURNING message_id");
            let claimed = insert
                .build_query_scalar::<String>()
                .persistent(options.persistent && rows.len() <= ROWS_KEPT)
                .fetch_all(&mut *conn)
                .await?;
            fresh.extend(claimed);
        }
        let are_new = rows.iter().map(|row| fresh.contains(row.place.key));
        Ok(InsertOutcome::New(are_new.collect()))
    }

    /// Raises the key's stored version to `version`, and returns `false` if it may not follow the stored one. Uses an
    /// upsert if the version may be the first of its key. Any other version can only update an existing claim.
    async fn advance(
        conn: &mut SqliteConnection,
        options: ClaimOptions<'_>,
        _: &mut TxState,
        key: &str,
        version: ClaimedVersion,
    ) -> sqlx::Result<bool> {
        let statement = if version.may_be_first() {
            INSERT_VERSION
        } else {
            UPDATE_VERSION
        };

        // `floor` stands in for the stored version if the key has none. `lowest` is the lowest stored version that this
        // one may follow: its predecessor under `gapless`, and otherwise any.
        let done = sqlx::query(statement)
            .persistent(options.persistent)
            .bind(options.consumer)
            .bind(key)
            .bind(version.number)
            .bind(version.floor())
            .bind(version.lowest())
            .execute(conn)
            .await?;
        Ok(done.rows_affected() == 1)
    }

    /// Reads the consumer's claims with these keys. Keys without a claim are left out.
    async fn read(
        conn: &mut SqliteConnection,
        options: ClaimOptions<'_>,
        claim_keys: &[ClaimKey<'_>],
    ) -> sqlx::Result<Vec<StoredClaim>> {
        let mut found = Vec::new();
        for claim_keys in claim_keys.chunks(ROWS_OF_A_STATEMENT) {
            let mut select = QueryBuilder::<Sqlite>::new(
                "SELECT message_id, version, fingerprint, CAST(result AS blob) FROM processed_messages WHERE consumer = ",
            );
            select.push_bind(options.consumer);
            push_keys(&mut select, claim_keys);

            // The statement's text depends on the number of keys, so keep only the short ones prepared.
            let rows = select
                .build()
                .persistent(options.persistent && claim_keys.len() <= ROWS_KEPT)
                .fetch_all(&mut *conn)
                .await?;
            for row in rows {
                found.push(StoredClaim {
                    key: row.try_get(0)?,
                    version: row.try_get(1)?,
                    fingerprint: row.try_get(2)?,
                    result: row.try_get(3)?,
                });
            }
        }
        Ok(found)
    }

    async fn store(
        conn: &mut SqliteConnection,
        options: ClaimOptions<'_>,
        _: &mut TxState,
        claim_keys: &[ClaimKey<'_>],
        json: &str,
    ) -> sqlx::Result<u64> {
        let mut update = QueryBuilder::<Sqlite>::new("UPDATE processed_messages SET result = ");
        update
            .push_bind(json)
            .push(" WHERE consumer = ")
            .push_bind(options.consumer);
        push_keys(&mut update, claim_keys);
        update.push(" AND result IS NULL");
        let done = update.build().persistent(options.persistent).execute(conn).await?;
        Ok(done.rows_affected())
    }
}

fn push_keys<'a>(query: &mut QueryBuilder<Sqlite>, claim_keys: &'a [ClaimKey<'a>]) {
    query.push(" AND message_id IN (");
    let mut list = query.separated(", ");
    for claim in claim_keys {
        list.push_bind(claim.key);
    }
    query.push(")");
}
