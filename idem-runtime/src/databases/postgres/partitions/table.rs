//! Lists the partitions of `processed_messages_by_day`, one for each day.

use sqlx::{PgConnection, Row as _};

use crate::databases::postgres::query::{count, fetch, text};
use crate::message::time::day::Day;

pub(crate) const TABLE: &str = "processed_messages_by_day";

/// The pattern of a partition's name. Partitions are found by this name in the parent table's schema, whatever else the
/// search path contains.
pub(crate) const NAMES: &str = "^processed_messages_[0-9]{4}_[0-9]{2}_[0-9]{2}$";

/// The table comment that a partition gets before it is detached, so that the pruner's next run can drop it if this run
/// is interrupted. A detached table without this comment is left alone.
pub(crate) const MARK: &str = "idem: past its window, to be dropped";

/// Like [`MARK`], for a partition whose claims must be archived first.
pub(crate) const MARK_ARCHIVE: &str = "idem: past its window, to be archived and dropped";

/// The tables of all days, including detached ones that are marked with $1 or $2, from the oldest on, and how many
/// seconds ago each day ended. Their sizes are only read if $4 is true.
const LIST: &str = "SELECT partition.relname::text, to_date(right(partition.relname, 10), 'YYYY_MM_DD') - date '1970-01-01', \
       partition.reltuples::bigint, CASE WHEN $4 THEN coalesce(pg_total_relation_size(partition.oid), 0) ELSE 0 END, \
       inhrelid IS NOT NULL AND NOT inhdetachpending, coalesce(inhdetachpending, false), \
       extract(epoch FROM (now() AT TIME ZONE 'UTC') - (to_date(right(partition.relname, 10), 'YYYY_MM_DD') + 1)::timestamp)::float8, \
       quote_ident(nspname) || '.' || partition.relname, obj_description(partition.oid, 'pg_class') \
     FROM pg_class AS parent JOIN pg_namespace ON pg_namespace.oid = parent.relnamespace JOIN pg_class AS partition ON partition.relnamespace = parent.relnamespace AND partition.relkind = 'r' \
     LEFT JOIN pg_inherits ON inhrelid = partition.oid AND inhparent = parent.oid \
     WHERE parent.oid = to_regclass('processed_messages_by_day') AND partition.relname ~ $3 \
       AND (inhrelid IS NOT NULL OR NOT partition.relispartition AND obj_description(partition.oid, 'pg_class') IN ($1, $2)) \
     ORDER BY partition.relname";

/// A day in the table by days.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DayTable {
    /// The day.
    pub day: Day,
    /// The partition's name.
    pub table: String,
    /// How many claims the day holds, as estimated by the last vacuum or analyze.
    pub rows: Option<u64>,
    /// The size on disk, indexes included.
    pub bytes: u64,
    /// Whether the day still takes claims. Otherwise it is about to be dropped.
    pub is_attached: bool,
    /// Whether a pruner with an [`Archive`](crate::retention::Archive) has detached the day, and its claims are still
    /// to be archived. Only a pruner with an archive continues with such a day.
    pub awaits_archive: bool,
}

/// The partition for one day, which may be detached.
pub(crate) struct Table {
    pub(crate) public: DayTable,
    pub(crate) is_detaching: bool,
    /// How many seconds ago the day ended; negative if it has not.
    pub(crate) age: f64,
    /// The qualified name, as SQL.
    pub(crate) name: String,
    /// Whether the table's comment is [`MARK`] or [`MARK_ARCHIVE`].
    pub(crate) is_marked: bool,
}

/// Lists the daily partitions from the oldest on, including those that a pruner has detached but not yet dropped. The
/// pruner marks these with a table comment (`mark`).
///
/// Each size is 0. Reading it would lock the partition, which can deadlock with another pruner that is detaching it.
pub(crate) async fn list(conn: &mut PgConnection) -> sqlx::Result<Vec<Table>> {
    read(conn, "false").await
}

/// Like [`list`], with the sizes on disk.
pub(crate) async fn list_with_sizes(conn: &mut PgConnection) -> sqlx::Result<Vec<Table>> {
    read(conn, "true").await
}

async fn read(conn: &mut PgConnection, with_sizes: &str) -> sqlx::Result<Vec<Table>> {
    let constants = [text(MARK), text(MARK_ARCHIVE), text(NAMES), with_sizes.to_owned()];
    let rows = fetch(conn, LIST, &constants).await?;
    rows.into_iter()
        .map(|row| {
            let rows: i64 = row.try_get(2)?;
            let day = Day::from_number(row.try_get(1)?);
            let mark: Option<String> = row.try_get(8)?;
            let mark = mark.as_deref();
            Ok(Table {
                public: DayTable {
                    table: row.try_get(0)?,
                    day: day.ok_or_else(|| sqlx::Error::Decode("a day out of range".into()))?,
                    // `reltuples` is -1 before the first vacuum or analyze.
                    rows: u64::try_from(rows).ok(),
                    bytes: count(row.try_get(3)?),
                    is_attached: row.try_get(4)?,
                    awaits_archive: mark == Some(MARK_ARCHIVE),
                },
                is_detaching: row.try_get(5)?,
                age: row.try_get(6)?,
                name: row.try_get(7)?,
                is_marked: matches!(mark, Some(MARK | MARK_ARCHIVE)),
            })
        })
        .collect()
}
