//! Findings about the claims table that several databases share, and the statements in their remedies.

use crate::util::codes::{self, ErrorClass};
use crate::util::finding::{Finding, MIGRATE};

/// Fails unless the claims table has the columns that the library uses on every database.
pub(crate) const SELECT_COLUMNS: &str =
    "SELECT consumer, message_id, processed_at, version, fingerprint, result FROM processed_messages WHERE 1 = 0";

/// Adds a finding if `selected`, the result of selecting the claims table's columns, failed because a column is
/// missing. Other permanent errors are ignored, and transient ones are returned.
pub(crate) fn columns(selected: sqlx::Result<()>, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let Err(error) = selected else {
        return Ok(());
    };
    match codes::classify(&error) {
        ErrorClass::NoTable | ErrorClass::NoTableOrTransaction => {
            findings.push(Finding::error(
                "table",
                format!("the table `processed_messages` lacks columns: {error}"),
                MIGRATE,
            ));
            Ok(())
        }
        // Ignore other permanent errors, such as missing rights, which another check reports.
        ErrorClass::Permanent => Ok(()),
        _ => Err(error),
    }
}

impl Finding {
    /// Reports that the claims table is missing. `scope` continues the sentence with where it was looked for.
    #[track_caller]
    pub(crate) fn no_table(scope: &str) -> Self {
        let what = format!("there is no table `processed_messages`{scope}");
        Self::error("table", what, MIGRATE)
    }

    #[track_caller]
    pub(crate) fn no_index(columns: &str, remedy: impl Into<String>) -> Self {
        let what = format!("there is no index on {columns}, so each run of the pruner reads the whole table");
        Self::warning("index", what, remedy)
    }

    /// Reports a table that has the claims table's name, but lacks columns that the claims table has had in every
    /// release. Returns `None` if `columns` has them all.
    #[track_caller]
    pub(crate) fn foreign(columns: &[String]) -> Option<Self> {
        let has = |name: &&str| columns.iter().any(|column| column.eq_ignore_ascii_case(name));
        let mut missing = vec!["consumer", "message_id", "processed_at"];
        missing.retain(|name| !has(name));

        // Word the advice for carrying the rows over. Exact SQL is only possible if the table has the two key columns.
        let copy = match missing[..] {
            [] => return None,
            ["processed_at"] => {
                let mut shared = vec!["consumer", "message_id", "version", "fingerprint", "result"];
                shared.retain(has);
                let shared = shared.join(", ");
                format!(
                    "`INSERT INTO processed_messages ({shared}) SELECT DISTINCT {shared} FROM old_processed_messages`"
                )
            }
            _ => "insert a row with the consumer and the key of each".to_owned(),
        };
        let finding = Self::error(
            "table",
            format!(
                "the table `processed_messages` was not created by idem and cannot be upgraded: it lacks {}",
                missing.join(", ")
            ),
            format!(
                "while nothing uses it, `ALTER TABLE processed_messages RENAME TO old_processed_messages`, then \
                 `idem migrate`, and if it lists messages that must not run again, {copy}; or, if another program \
                 needs it, give the consumers their own schema or database"
            ),
        );
        Some(finding.forbidding_upgrade())
    }

    /// Reports unique indexes besides the primary key, in which claims with different keys may collide.
    #[track_caller]
    pub(crate) fn unique(indexes: &str, remedy: impl Into<String>) -> Self {
        Self::error(
            "primary-key",
            format!(
                "there are unique indexes besides the primary key ({indexes}): a new message that is equal to another one there fails, or counts as its duplicate and is lost"
            ),
            remedy,
        )
    }

    /// Reports a `processed_at` column of the wrong type. The pruner has to compare that column with the database's
    /// clock.
    #[track_caller]
    pub(crate) fn processed_at(kind: &str, wanted: &str, remedy: impl Into<String>) -> Self {
        Self::error(
            "columns",
            format!(
                "the column `processed_at` has the type {kind}, not {wanted}: times do not compare with the database's clock, so the pruner may remove claims inside their window"
            ),
            remedy,
        )
    }

    /// Reports columns that break claims: the user's own columns that need a value, and the library's columns with a
    /// changed type.
    #[track_caller]
    pub(crate) fn other_columns(table: &str, columns: &str, remedy: impl Into<String>) -> Self {
        Self::error(
            "columns",
            format!(
                "columns of `{table}` do not match the schema that idem requires: {columns}; claims fail, or do not \
                 hold what was stored. `version`, `fingerprint`, `result` and `repeats` need their original types \
                 and must be nullable; your own columns must be nullable or have a default"
            ),
            remedy,
        )
    }

    /// Reports another table's foreign key to the claims, which gets in the pruner's way.
    #[track_caller]
    pub(crate) fn reference(table: &str, remedy: impl Into<String>) -> Self {
        Self::warning(
            "references",
            format!(
                "the table `{table}` has a foreign key to the claims: the pruner cannot remove those claims, or removes the rows of `{table}` with them"
            ),
            remedy,
        )
    }

    /// Reports BEFORE triggers, which may change a claim or skip its insertion. `drop` builds the statement that
    /// removes one trigger.
    #[track_caller]
    pub(crate) fn triggers_before(table: &str, triggers: &str, drop: impl Fn(&str) -> String) -> Self {
        Self::error(
            "triggers",
            format!(
                "there are BEFORE triggers on `{table}` ({triggers}); one that changes or skips a row makes a new message a duplicate, or a duplicate new"
            ),
            format!("{}; move what they do to your own table", each(triggers, drop)),
        )
    }

    #[track_caller]
    pub(crate) fn triggers(table: &str, triggers: &str, drop: impl Fn(&str) -> String) -> Self {
        Self::warning(
            "triggers",
            format!(
                "there are triggers on `{table}` ({triggers}); one that changes a claim makes a new message a duplicate, or a duplicate new, and one that fails keeps messages from being processed"
            ),
            format!("{}; move what they do to your own table", each(triggers, drop)),
        )
    }
}

/// Builds one statement for each name in a comma-separated list, and joins them with "and" for a remedy.
pub(crate) fn each(names: &str, statement: impl Fn(&str) -> String) -> String {
    let statements = names.split(", ").map(|name| format!("`{}`", statement(name)));
    statements.collect::<Vec<_>>().join(" and ")
}
