//! Finds out whether the inbox's table has to be upgraded. The doctor and the pruner need that even without the feature `outbox`.

use crate::backend::inbox::InboxQueries;
use crate::util::finding::Finding;

/// How far the inbox's table is from the version that this release needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    /// It is up to date, or does not exist.
    Current,
    /// It has the columns of the first version.
    OldColumns,
    /// It has the new columns, and rows that have yet to be converted.
    OldRows,
    /// It has been upgraded, and the old columns have been added again, as a process of an earlier release advises.
    BothColumns,
}

impl Layout {
    /// Decides from the table's columns and rows, so that an interrupted upgrade needs no record.
    pub(crate) async fn read<DB: InboxQueries>(conn: &mut DB::Connection) -> sqlx::Result<Self> {
        let select = format!(
            "SELECT name FROM ({}) AS found WHERE name IN ('is_fresh', 'list')",
            (DB::SYNTAX.tables.columns)("idem_inbox")
        );
        let mut columns = Vec::new();
        for row in DB::query(conn, select).await?.rows {
            columns.push(row.text(0)?);
        }
        match &columns[..] {
            [] => return Ok(Self::Current),
            [name] if name == "is_fresh" => return Ok(Self::OldColumns),
            [_] => {}
            _ => return Ok(Self::BothColumns),
        }

        // A row gets its list when it is converted.
        let unconverted = "SELECT 1 FROM idem_inbox WHERE list = '' ORDER BY list, lane LIMIT 1";
        if DB::query(conn, unconverted).await?.rows.is_empty() {
            Ok(Self::Current)
        } else {
            Ok(Self::OldRows)
        }
    }

    /// Says what to do about a table that is not up to date.
    pub(crate) fn finding(self) -> Option<Finding> {
        let (what, remedy) = match self {
            Self::Current => return None,
            Self::OldColumns => (
                "the table `idem_inbox` is from an earlier release of idem, and this one cannot send or receive its messages",
                "stop every process that uses the inbox, back up the database, and run `idem migrate`, or call `Inbox::upgrade`. \
                 The earlier release cannot use the table afterwards",
            ),
            Self::OldRows => (
                "the upgrade of the table `idem_inbox` is not finished, because some of its rows have not been converted",
                "run `idem migrate`, or call `Inbox::upgrade`",
            ),
            Self::BothColumns => (
                "the table `idem_inbox` has been upgraded, and has since got back the columns of an earlier release. That release \
                 cannot use it even so",
                "stop the processes of the earlier release, and run `ALTER TABLE idem_inbox DROP COLUMN is_fresh` and \
                 `ALTER TABLE idem_inbox DROP COLUMN owner`",
            ),
        };
        Some(Finding::warning("inbox", what, remedy))
    }
}
