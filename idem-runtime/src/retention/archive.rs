#[cfg(feature = "archive")]
pub(crate) mod json_lines;
pub(crate) mod line;

use std::fmt;

#[cfg(feature = "archive")]
use crate::retention::archive::json_lines::JsonLines;

use crate::error::Error;
use crate::retention::archive::line::Archived;
use crate::retention::error::PruneError;
use crate::retention::statements::Takes;

/// Where claims go before they are removed.
///
/// A claim is always in the table, in the archive, or in both. A table receives it in the same transaction that removes
/// it. A file is written and synced to disk before the transaction that removes its claims commits. If the process dies
/// between the two, the next run writes those claims a second time. If the transaction fails, they are taken out of the
/// file again.
#[derive(Clone)]
pub struct Archive(pub(crate) Place);

#[derive(Clone)]
pub(crate) enum Place {
    None,
    Table,
    #[cfg(feature = "archive")]
    File(JsonLines),
}

impl Archive {
    pub(crate) fn none() -> Self {
        Self(Place::None)
    }

    /// The table `processed_messages_archive`, which is created if it is missing. It has the columns of the table of
    /// claims, and `archived_at`. The pruner needs SELECT and INSERT on it, or the right to create it. Rows of the ledger
    /// of effects go to `idem_effects_archive` in the same way.
    #[must_use]
    pub fn table() -> Self {
        Self(Place::Table)
    }

    /// A file with one JSON object per line, one for each claim. It is created if it is missing, and appended to
    /// otherwise:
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
        Self(Place::File(JsonLines::new(path.into(), false)))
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
        Self(Place::File(JsonLines::new(path.into(), true)))
    }

    /// Writes the rows that are about to be removed to the file, if there is one.
    #[cfg_attr(
        not(feature = "archive"),
        allow(clippy::unnecessary_wraps, reason = "a file may fail")
    )]
    pub(crate) fn write(&self, rows: &[impl Archived]) -> Result<Written, PruneError> {
        match &self.0 {
            #[cfg(feature = "archive")]
            Place::File(file) if !rows.is_empty() => {
                let appended = file.append(rows).map_err(PruneError::Archive)?;
                Ok(Written(Some(appended)))
            }
            _ => {
                let _ = rows;
                Ok(Written::default())
            }
        }
    }

    #[cfg(feature = "postgres")]
    pub(crate) fn is_none(&self) -> bool {
        matches!(self.0, Place::None)
    }

    #[cfg(feature = "postgres")]
    pub(crate) fn is_table(&self) -> bool {
        matches!(self.0, Place::Table)
    }

    #[cfg(feature = "postgres")]
    pub(crate) fn is_file(&self) -> bool {
        !matches!(self.0, Place::None | Place::Table)
    }

    /// What the statement that removes claims has to return.
    pub(crate) fn takes(&self) -> Takes {
        match &self.0 {
            Place::None => Takes::Nothing,
            Place::Table => Takes::Copies,
            #[cfg(feature = "archive")]
            Place::File(_) => Takes::Rows,
        }
    }
}

/// The part of a chunk that was written to a file. It is taken out again if this is dropped before the COMMIT that
/// removes the claims.
#[derive(Default)]
pub(crate) struct Written(#[cfg(feature = "archive")] Option<json_lines::Appended>);

#[cfg_attr(not(feature = "archive"), allow(clippy::unused_self, reason = "there are no files"))]
impl Written {
    /// To be called right before COMMIT: this may be dropped before its result is known.
    pub(crate) fn keep(&mut self) {
        #[cfg(feature = "archive")]
        if let Some(appended) = &mut self.0 {
            appended.is_kept = true;
        }
    }

    /// To be called after COMMIT has failed: takes the claims out of the file, unless they may have been removed all
    /// the same.
    pub(crate) fn take_back(&mut self, error: &Error) {
        #[cfg(feature = "archive")]
        if let Some(appended) = &mut self.0 {
            appended.is_kept = matches!(error, Error::CommitUnknown(_));
        }
        let _ = error;
    }
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Place::None => f.write_str("none"),
            Place::Table => f.write_str("table"),
            #[cfg(feature = "archive")]
            Place::File(file) => file.fmt(f),
        }
    }
}
