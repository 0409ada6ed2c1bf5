//! Classifies the errors with which a database refuses an operator's login or statement, so that the operator can be
//! told what to do.

use sqlx::error::DatabaseError;

/// Why a database refused an operator. Errors are told apart only as far as the operator's next step differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The user or the password is wrong, or the account is locked.
    Login,
    /// The server has no database of this name.
    NoDatabase,
    /// The server accepts no more connections.
    TooManyConnections,
    /// The server is starting up or shutting down.
    NotReady,
    /// A table or a column is missing.
    NoTable,
    /// No schema of the search path exists.
    NoSchema,
    /// The user lacks a right.
    NotAllowed,
    /// The server, the transaction or the file is read-only.
    ReadOnly,
    /// Another session holds a lock, or has won a conflict.
    Locked,
    /// The file is not a database.
    NotADatabase,
}

impl Refusal {
    /// Classifies an error by its code. Returns `None` for an error that has no known remedy.
    #[must_use]
    pub fn of(error: &dyn DatabaseError) -> Option<Self> {
        #[cfg(feature = "postgres")]
        if let Some(error) = error.try_downcast_ref::<sqlx::postgres::PgDatabaseError>() {
            return Some(match error.code() {
                // invalid_authorization_specification (no such role, or pg_hba.conf), invalid_password
                "28000" | "28P01" => Self::Login,
                "3D000" => Self::NoDatabase,
                "53300" => Self::TooManyConnections,
                "57P01" | "57P02" | "57P03" => Self::NotReady,
                "42P01" | "42703" => Self::NoTable,
                "3F000" => Self::NoSchema,
                "42501" => Self::NotAllowed,
                "25006" => Self::ReadOnly,
                // lock_not_available, query_canceled (by a timeout), deadlock_detected, serialization_failure
                "55P03" | "57014" | "40P01" | "40001" => Self::Locked,
                _ => return None,
            });
        }
        let says = |phrases: &[&str]| phrases.iter().any(|phrase| error.message().contains(phrase));
        #[cfg(feature = "mysql")]
        if let Some(error) = error.try_downcast_ref::<sqlx::mysql::MySqlDatabaseError>() {
            return Some(match error.number() {
                1045 | 1698 | 1862 | 3118 | 4151 => Self::Login,
                1049 => Self::NoDatabase,
                1040 | 1203 | 1226 => Self::TooManyConnections,
                1053 => Self::NotReady,
                1146 | 1054 => Self::NoTable,
                1044 | 1142 | 1143 | 1227 | 1370 => Self::NotAllowed,
                // Check the text too, because OPTION_PREVENTS_STATEMENT also has other causes than a read-only server,
                // such as `--skip-grant-tables` and `enforce_storage_engine`.
                1290 if says(&["read-only", "read_only"]) => Self::ReadOnly,
                1792 | 1836 => Self::ReadOnly,
                1205 | 1213 | 3572 => Self::Locked,
                _ => return None,
            });
        }
        #[cfg(feature = "sqlite")]
        if error.try_downcast_ref::<sqlx::sqlite::SqliteError>().is_some() {
            return Some(match error.code()?.parse::<i32>().ok()? & 0xff {
                // Check the text too, because SQLITE_ERROR is a generic code with many meanings.
                1 if says(&["no such table", "no such column", "has no column"]) => Self::NoTable,
                // SQLITE_PERM, SQLITE_AUTH
                3 | 23 => Self::NotAllowed,
                // SQLITE_BUSY, SQLITE_LOCKED
                5 | 6 => Self::Locked,
                8 => Self::ReadOnly,
                26 => Self::NotADatabase,
                _ => return None,
            });
        }
        None
    }
}

/// Whether an error of the kind [`Refusal::NoTable`] is about a column of a table that exists.
pub(crate) fn is_about_a_column(error: &dyn DatabaseError) -> bool {
    // SQLite has one code for both cases.
    let says = |words| error.message().contains(words);
    matches!(error.code().as_deref(), Some("42703" | "42S22")) || says("no such column") || says("has no column")
}
