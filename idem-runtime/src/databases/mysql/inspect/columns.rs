//! Checks the columns of the table of claims.

use sqlx::Row as _;
use sqlx::mysql::MySqlRow;

use crate::message::consumer::MAX_CONSUMER_BYTES;
use crate::message::key::MAX_KEY_BYTES;
use crate::util::finding::Finding;

/// Selects the columns of the claims table. It uses `'-'` for missing values, because some SQL modes treat an empty
/// string as NULL.
pub(super) const COLUMNS: &str = "SELECT CAST(column_name AS CHAR), CAST(data_type AS CHAR), CAST(character_octet_length AS SIGNED), \
    CAST(COALESCE(collation_name, '-') AS CHAR), CAST(is_nullable AS CHAR), CAST(column_type AS CHAR), \
    CAST(COALESCE(LOWER(column_default), '-') AS CHAR), CAST(COALESCE(LOWER(extra), '-') AS CHAR) \
    FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = 'processed_messages'";

pub(super) struct Column {
    pub(super) name: String,
    kind: String,
    bytes: i64,
    collation: String,
    may_be_null: bool,
    whole_type: String,
    default: String,
    extra: String,
}

impl Column {
    pub(super) fn from_row(row: &MySqlRow) -> sqlx::Result<Self> {
        Ok(Self {
            name: row.try_get(0)?,
            kind: row.try_get(1)?,
            bytes: row.try_get::<Option<_>, _>(2)?.unwrap_or_default(),
            collation: row.try_get(3)?,
            may_be_null: row.try_get::<String, _>(4)? == "YES",
            whole_type: row.try_get(5)?,
            default: row.try_get(6)?,
            extra: row.try_get(7)?,
        })
    }

    /// Whether a column outside the key is fit. The library's columns need the right type and must be nullable, and an
    /// INSERT must be able to leave out any other.
    fn is_right(&self) -> bool {
        let is_unsigned = self.whole_type.contains("unsigned");
        let has_type = match self.name.as_str() {
            "version" => self.kind == "bigint" && !is_unsigned,
            "fingerprint" => match self.kind.as_str() {
                // Accept only types of variable length. A fixed-length column would pad the value, so a different
                // fingerprint would come back.
                "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob" => self.bytes >= 32,
                _ => false,
            },
            "result" => self.kind == "mediumblob" || self.kind == "longblob",
            "repeats" => is_unsigned && (self.kind == "int" || self.kind == "bigint"),
            // A column that idem does not know needs a value from elsewhere. `-` stands for "no default".
            _ => {
                return self.may_be_null
                    || self.default != "-"
                    || self.extra.contains("auto_increment")
                    || self.extra.contains("generated");
            }
        };
        has_type && self.may_be_null
    }

    /// The type that the column should have.
    fn right_type(&self) -> &str {
        match self.name.as_str() {
            "version" => "bigint NULL",
            "fingerprint" => "varbinary(32) NULL",
            "result" => "mediumblob NULL",
            "repeats" => "int unsigned NULL",
            _ => &self.whole_type,
        }
    }
}

/// Checks the type of each column of `processed_messages`. The key's columns and `processed_at` get findings of their
/// own. All other wrong columns share one finding, with one ALTER TABLE that corrects them.
pub(super) fn examine(columns: &[Column], findings: &mut Vec<Finding>) {
    let mut others = Vec::new();
    let mut alter = Vec::new();
    for column in columns {
        match column.name.as_str() {
            "consumer" => key_column(column, MAX_CONSUMER_BYTES, findings),
            "message_id" => key_column(column, MAX_KEY_BYTES, findings),
            "processed_at" => processed_at(column, findings),
            name if !column.is_right() => {
                let not_null = if column.may_be_null { "" } else { " NOT NULL" };
                others.push(format!("{name} {}{not_null}", column.whole_type));
                alter.push(format!("MODIFY {name} {}", column.right_type()));
            }
            _ => {}
        }
    }
    if !others.is_empty() {
        let alter = format!("`ALTER TABLE processed_messages {}`", alter.join(", "));
        findings.push(Finding::other_columns("processed_messages", &others.join(", "), alter));
    }
}

/// The remedy for a wrong `processed_at` column. It sets the time zone because sqlx's sessions are in UTC, and the
/// operator's session may not be.
const TIME: &str = "`SET time_zone = '+00:00'` and `ALTER TABLE processed_messages MODIFY processed_at timestamp(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6)`";

/// Checks the type and the default of `processed_at`. The default matters, because claims on MySQL get their time from
/// it.
fn processed_at(column: &Column, findings: &mut Vec<Finding>) {
    if column.kind != "timestamp" {
        findings.push(Finding::processed_at(&column.kind, "timestamp", TIME));
    } else if !["current_timestamp", "now("]
        .iter()
        .any(|now| column.default.starts_with(now))
    {
        findings.push(Finding::error(
            "columns",
            format!("the default of `processed_at` is {}, not CURRENT_TIMESTAMP(6): claims have no time, or a wrong one, and fail or are pruned at once", column.default),
            TIME,
        ));
    }
}

/// Checks that a column of the primary key compares byte by byte, and holds at least `limit` bytes.
fn key_column(column: &Column, limit: usize, findings: &mut Vec<Finding>) {
    let Column {
        name, kind, collation, ..
    } = column;
    let bytes = column.bytes;
    // Accept a `varchar` only with a binary NO PAD collation. Other `_bin` collations ignore trailing spaces, so two
    // different keys could count as one.
    let is_exact = kind == "varbinary"
        || kind == "varchar"
            && collation.ends_with("_bin")
            && (collation.contains("nopad") || collation.contains("0900"));
    if !is_exact {
        findings.push(Finding::error(
            "columns",
            format!("the column `{name}` is {kind} {collation}, whose values do not compare byte by byte: case, accents or trailing spaces are ignored, and different messages count as one"),
            bytes_of_utf8(name, kind, collation, bytes, limit),
        ));
    } else if usize::try_from(bytes).unwrap_or_default() < limit {
        findings.push(Finding::error(
            "columns",
            format!("the column `{name}` takes {bytes} bytes, but keys may have {limit}: a longer one fails, or is truncated if the session is not in strict mode"),
            bytes_of_utf8(name, kind, collation, bytes, limit),
        ));
    }
}

/// Returns the remedy that converts a key column to `varbinary` with UTF-8 bytes. Some types need a second statement:
/// `MODIFY` keeps the bytes of the column's own character set, and from `binary` also the zeros that pad the value.
fn bytes_of_utf8(name: &str, kind: &str, collation: &str, bytes: i64, limit: usize) -> String {
    let modify = |to: &str| format!("`ALTER TABLE processed_messages MODIFY {name} {to} NOT NULL`");
    let to_bytes = modify(&format!("varbinary({limit})"));
    let is_utf8 = collation.starts_with("utf8") || collation.starts_with("ascii");
    if kind == "binary" {
        format!("{to_bytes} and `UPDATE processed_messages SET {name} = TRIM(TRAILING 0x00 FROM {name})`")
    } else if kind.ends_with("char") && !is_utf8 {
        let to_utf8 = modify(&format!("varchar({bytes}) CHARACTER SET utf8mb4"));
        format!("{to_utf8} and {to_bytes}")
    } else {
        to_bytes
    }
}
