use sqlx::{QueryBuilder, Row as _, Sqlite, SqliteConnection};

use crate::database::rows::{Call, Inserted, Place, Row, Rows, Stored};
use crate::database::sqlite::anchor::Anchor;
use crate::message::version::ClaimedVersion;

/// A statement accepts 32,766 parameters: <https://www.sqlite.org/limits.html#max_variable_number>
const ROWS_OF_A_STATEMENT: usize = 10_000;

/// Statements with more rows than this are not kept prepared.
const ROWS_KEPT: usize = 500;

/// `?4` is what a missing version counts as, and `?5` the lowest stored version that may be followed. A version
/// with a [tombstone](crate::message::tombstone) follows none.
macro_rules! may_follow {
    () => {
        "(processed_messages.version IS NULL OR processed_messages.version < ?3) \
         AND coalesce(processed_messages.version, ?4) >= ?5 \
         AND (processed_messages.result IS NULL OR instr(processed_messages.result, '!' || ?3 || ':') = 0)"
    };
}

/// Without a journal nothing can be rolled back to a savepoint:
/// <https://www.sqlite.org/pragma.html#pragma_journal_mode>. In that case the claim stores a value that is too big,
/// which is an error. The journal mode cannot change within a transaction. Attached databases have their own journals,
/// and are checked as well, since their effects must be rolled back with the claim.
macro_rules! if_journaled {
    () => {
        "iif(EXISTS (SELECT 1 FROM pragma_database_list AS list CROSS JOIN pragma_journal_mode AS journal \
         WHERE journal.schema = list.name AND list.name <> 'temp' AND journal.journal_mode = 'off'), zeroblob(2147483647), "
    };
}

/// Not the column's default: in an older table that may be only a date, or in local time, and its claims would be
/// pruned too early.
macro_rules! now {
    () => {
        "strftime('%Y-%m-%d %H:%M:%f', 'now')"
    };
}

/// A duplicate writes nothing, so it skips the check, which costs much more than the lookup.
const INSERT: &str = concat!(
    "INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES (?1, \
     iif(EXISTS (SELECT 1 FROM processed_messages WHERE consumer = ?1 AND message_id = ?2), ?2, ",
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

impl Rows for Sqlite {
    type Anchor = Anchor;

    async fn insert(
        conn: &mut SqliteConnection,
        call: Call<'_>,
        _: &mut Anchor,
        key: &str,
    ) -> Result<bool, sqlx::Error> {
        let done = sqlx::query(INSERT)
            .persistent(call.persistent)
            .bind(call.consumer)
            .bind(key)
            .execute(conn)
            .await?;
        Ok(done.rows_affected() == 1)
    }

    async fn insert_many(
        conn: &mut SqliteConnection,
        call: Call<'_>,
        _: &mut Anchor,
        rows: &[Row<'_>],
    ) -> Result<Inserted, sqlx::Error> {
        let mut fresh = std::collections::HashSet::new();
        for rows in rows.chunks(ROWS_OF_A_STATEMENT) {
            let mut insert = QueryBuilder::<Sqlite>::new(
                "INSERT INTO processed_messages (consumer, message_id, fingerprint, processed_at) ",
            );
            let mut is_first = true;
            insert.push_values(rows, |mut values, row| {
                values.push_bind(call.consumer);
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
                .persistent(call.persistent && rows.len() <= ROWS_KEPT)
                .fetch_all(&mut *conn)
                .await?;
            fresh.extend(claimed);
        }
        let are_new = rows.iter().map(|row| fresh.contains(row.place.key));
        Ok(Inserted::New(are_new.collect()))
    }

    /// If the version may not be the first of its key, it can only update.
    async fn advance(
        conn: &mut SqliteConnection,
        call: Call<'_>,
        _: &mut Anchor,
        key: &str,
        version: ClaimedVersion,
    ) -> Result<bool, sqlx::Error> {
        let statement = if version.may_be_first() {
            INSERT_VERSION
        } else {
            UPDATE_VERSION
        };
        let done = sqlx::query(statement)
            .persistent(call.persistent)
            .bind(call.consumer)
            .bind(key)
            .bind(version.number)
            .bind(version.floor())
            .bind(version.lowest())
            .execute(conn)
            .await?;
        Ok(done.rows_affected() == 1)
    }

    async fn read(
        conn: &mut SqliteConnection,
        call: Call<'_>,
        places: &[Place<'_>],
    ) -> Result<Vec<Stored>, sqlx::Error> {
        let mut found = Vec::new();
        for places in places.chunks(ROWS_OF_A_STATEMENT) {
            let mut select = QueryBuilder::<Sqlite>::new(
                "SELECT message_id, version, fingerprint, CAST(result AS blob) FROM processed_messages WHERE consumer = ",
            );
            select.push_bind(call.consumer);
            push_keys(&mut select, places);
            let rows = select
                .build()
                .persistent(call.persistent && places.len() <= ROWS_KEPT)
                .fetch_all(&mut *conn)
                .await?;
            for row in rows {
                found.push(Stored {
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
        call: Call<'_>,
        _: &Anchor,
        places: &[Place<'_>],
        json: &str,
    ) -> Result<u64, sqlx::Error> {
        let mut update = QueryBuilder::<Sqlite>::new("UPDATE processed_messages SET result = ");
        update
            .push_bind(json)
            .push(" WHERE consumer = ")
            .push_bind(call.consumer);
        push_keys(&mut update, places);
        update.push(" AND result IS NULL");
        let done = update.build().persistent(call.persistent).execute(conn).await?;
        Ok(done.rows_affected())
    }
}

fn push_keys<'a>(query: &mut QueryBuilder<Sqlite>, places: &'a [Place<'a>]) {
    query.push(" AND message_id IN (");
    let mut list = query.separated(", ");
    for place in places {
        list.push_bind(place.key);
    }
    query.push(")");
}
