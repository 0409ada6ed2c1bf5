//! Keeps a copy of what the pruner removes, in a table or in a file.

#[cfg(feature = "archive")]
mod json_lines;

use std::fmt;

use futures_util::TryFutureExt as _;

use crate::backend::prune::{Line, RemovedClaim, Reply, Sink, Takes};
use crate::error::Error;
#[cfg(feature = "archive")]
use crate::features::archive::json_lines::JsonLines;
use crate::features::pruning::PruneError;

/// Where claims go before they are removed.
///
/// A claim is always in the table, in the archive, or in both. A table receives it in the same transaction that removes
/// it. A file is written and synced to disk before the transaction that removes its claims commits. If the process dies
/// between the two, the next run writes those claims a second time. If the transaction fails, the claims are taken out
/// of the file again.
///
#[doc = include_str!("archive/restoring.md")]
#[derive(Clone)]
pub struct Archive(Target);

#[derive(Clone)]
enum Target {
    None,
    Table,
    #[cfg(feature = "archive")]
    File(JsonLines),
}

impl Archive {
    pub(crate) fn none() -> Self {
        Self(Target::None)
    }

    /// Archives into the table `processed_messages_archive`, which is created if it is missing. It has the columns of
    /// the claims table, and `archived_at`. The pruner needs SELECT and INSERT on it, or the right to create it. Rows
    /// of the ledger of effects go to `idem_effects_archive` in the same way.
    #[must_use]
    pub fn table() -> Self {
        Self(Target::Table)
    }

    /// Archives into a file with one JSON object per line, one for each claim. The file is created if it is missing,
    /// and appended to otherwise:
    ///
    /// ```json
    /// {"consumer":"billing","message_id":"evt-1","processed_at":"2026-11-30T08:46:20.000000Z"}
    /// ```
    ///
    /// `day`, `fingerprint` (in hexadecimal) and `result` (the stored JSON, as a string) are present if the claim has
    /// them. A line with the field `effect` is a row of the ledger of effects.
    ///
    /// The file belongs to one process: give every other process that prunes its own. It can be moved away at any
    /// time, like a log file. An existing file that is not an archive is left as it is, and is an error. Each chunk
    /// blocks the thread for one write and one sync.
    #[cfg(feature = "archive")]
    #[must_use]
    pub fn json_lines(path: impl Into<std::path::PathBuf>) -> Self {
        Self(Target::File(JsonLines::new(path.into(), false)))
    }

    /// Like [`json_lines`](Archive::json_lines), compressed with gzip. Each chunk is its own gzip member, and any gzip
    /// reader joins them. A member that was cut off when a process died is removed before the next one is written. A
    /// complete member that can no longer be read is an error, and the file is left as it is.
    ///
    /// A file of an earlier [format](crate::sql::FORMAT) is continued. If its last member was cut off, the whole lines
    /// of that member are kept.
    #[cfg(feature = "archive")]
    #[must_use]
    pub fn json_lines_gz(path: impl Into<std::path::PathBuf>) -> Self {
        Self(Target::File(JsonLines::new(path.into(), true)))
    }

    /// Writes the rows to the file, if there is one, and then awaits the COMMIT that removes them from their table.
    #[cfg_attr(not(feature = "archive"), allow(unused_variables, reason = "there are no files"))]
    pub(crate) async fn write_and_commit(
        &self,
        lines: Vec<Line>,
        commit: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), PruneError> {
        #[cfg(feature = "archive")]
        if let Target::File(file) = &self.0
            && !lines.is_empty()
        {
            let mut appended = file.append(&lines).map_err(PruneError::Archive)?;
            // Keep the rows in the file whenever COMMIT may have deleted them from their table, which includes the case
            // that this future is dropped during the COMMIT. They are removed from the file only if COMMIT certainly
            // failed.
            appended.is_kept = true;
            let committed = commit.await;
            appended.is_kept = matches!(committed, Ok(()) | Err(Error::CommitUnknown(_)));
            return committed.map_err(PruneError::Database);
        }
        commit.await.map_err(PruneError::Database)
    }
}

impl Sink for Archive {
    type Error = PruneError;

    fn takes(&self) -> Takes {
        match &self.0 {
            Target::None => Takes::Nothing,
            Target::Table => Takes::Copies,
            #[cfg(feature = "archive")]
            Target::File(_) => Takes::Rows,
        }
    }

    async fn commit(&self, rows: Vec<RemovedClaim>, commit: impl Reply<()>) -> Result<(), PruneError> {
        let lines = rows.iter().map(RemovedClaim::line).collect();
        self.write_and_commit(lines, commit.map_err(Error::at_commit)).await
    }
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Target::None => f.write_str("none"),
            Target::Table => f.write_str("table"),
            #[cfg(feature = "archive")]
            Target::File(file) => file.fmt(f),
        }
    }
}
