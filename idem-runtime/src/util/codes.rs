//! Classifies errors of sqlx and the databases by their codes. An error has no type parameter to dispatch on, so each
//! database's codes are here, and not in its folder.

pub(crate) mod refusal;

use sqlx::error::DatabaseError;

/// Calls the function of this name in the module of the error's database. Gives `None` for any other database.
macro_rules! by_database {
    ($function:ident($error:expr)) => {{
        let results = [
            #[cfg(feature = "postgres")]
            $error.try_downcast_ref().map(postgres::$function),
            #[cfg(feature = "mysql")]
            $error.try_downcast_ref().map(mysql::$function),
            #[cfg(feature = "sqlite")]
            $error.try_downcast_ref().map(sqlite::$function),
        ];
        let _ = $error;
        results.into_iter().find_map(|result: Option<_>| result)
    }};
}

/// Classifies an error by what it means for a delivery.
pub(crate) fn classify(error: &sqlx::Error) -> ErrorClass {
    match error {
        sqlx::Error::Database(error) => classify_database(&**error),
        // Treat a protocol error as a lost connection, because it usually means that client and server are out of step.
        // sqlx also uses that variant for a query that it refuses to send, such as one with more than 65,535
        // parameters, and only the text tells the two apart.
        sqlx::Error::Io(_) | sqlx::Error::Protocol(_) | sqlx::Error::WorkerCrashed | sqlx::Error::PoolClosed => {
            ErrorClass::Disconnected
        }
        sqlx::Error::PoolTimedOut
        | sqlx::Error::BeginFailed
        | sqlx::Error::Tls(_)
        // A missing type or column is transient: during a deploy, the program and the schema may briefly not match.
        | sqlx::Error::TypeNotFound { .. }
        | sqlx::Error::ColumnNotFound(_)
        | sqlx::Error::ColumnIndexOutOfBounds { .. } => ErrorClass::Transient,
        _ => ErrorClass::Permanent,
    }
}

/// A database configuration that breaks a guarantee. The claim raises an error of its own for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the database is not set up as required")]
pub(crate) enum Unfit {
    Distributed,
    Encoding,
    Journal,
    Primaries,
}

/// Returns the misconfiguration that this error of a claim reveals, if any.
pub(crate) fn unfit(error: &sqlx::Error) -> Option<Unfit> {
    if let sqlx::Error::Configuration(error) = error {
        return error.downcast_ref().copied();
    }
    let error = error.as_database_error()?;
    #[cfg(feature = "postgres")]
    if let Some(error) = error.try_downcast_ref()
        && postgres::is_another_encoding(error)
    {
        return Some(Unfit::Encoding);
    }
    #[cfg(feature = "sqlite")]
    if let Some(error) = error.try_downcast_ref()
        && sqlite::has_no_journal(error)
    {
        return Some(Unfit::Journal);
    }
    let _ = error;
    None
}

pub(crate) fn classify_database(error: &dyn DatabaseError) -> ErrorClass {
    by_database!(class(error)).unwrap_or(ErrorClass::Permanent)
}

/// A failure that is caused by the connection, and not by the message. The connection is replaced after each of these
/// except `Unnamed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stale {
    /// The connection is broken, and whatever has broken it may have broken the pool's other connections.
    Link,
    /// The server takes no writes, like a primary that has been replaced.
    ReadOnly,
    /// A migration has invalidated a prepared statement.
    Plan,
    /// sqlx's cached list of a prepared statement's columns may be outdated. The same error also occurs if the query is
    /// wrong.
    Columns,
    /// With its statement cache turned off, sqlx loses the unnamed prepared statement when it first looks up a custom
    /// type. A retry on the same connection works.
    Unnamed,
}

pub(crate) fn stale(error: &sqlx::Error) -> Option<Stale> {
    match error {
        sqlx::Error::Database(error) => stale_of_database(&**error),
        sqlx::Error::Io(_) => Some(Stale::Link),
        sqlx::Error::ColumnNotFound(_) | sqlx::Error::ColumnIndexOutOfBounds { .. } => Some(Stale::Columns),
        _ => None,
    }
}

pub(crate) fn stale_of_database(error: &dyn DatabaseError) -> Option<Stale> {
    let cause: Option<Stale> = by_database!(stale(error)).flatten();
    if cause.is_none() && classify_database(error) == ErrorClass::Disconnected {
        return Some(Stale::Link);
    }
    cause
}

/// Whether this error may only show that the connection had ended while it was idle, whatever the statement was.
#[cfg(feature = "outbox")]
pub(crate) fn may_have_been_dead(error: &sqlx::Error) -> bool {
    let Some(error) = error.as_database_error() else {
        return classify(error) == ErrorClass::Disconnected;
    };
    // PostgreSQL's admin_shutdown, crash_shutdown and idle_session_timeout, and the code of pgbouncer's timeouts.
    matches!(error.code().as_deref(), Some("57P01" | "57P02" | "57P05" | "08P01"))
}

/// Whether the database refused to delete a claim because a foreign key refers to it or a user's trigger objects. Other
/// claims can still be deleted.
pub(crate) fn is_refused(error: &sqlx::Error) -> bool {
    let code = error.as_database_error().and_then(DatabaseError::code);
    code.is_some_and(|code| {
        // Match PostgreSQL's RAISE EXCEPTION (P0001), MySQL's SIGNAL (45000), and any constraint violation: SQLSTATE
        // class 23, or an SQLite code whose low byte is SQLITE_CONSTRAINT (19).
        let is_constraint = |number: u32| number & 0xff == 19;
        matches!(&*code, "P0001" | "45000")
            || code.len() == 5 && code.starts_with("23")
            || code.len() < 5 && code.parse().is_ok_and(is_constraint)
    })
}

/// Whether the user lacks a right on a table or one of its columns.
pub(crate) fn is_denied(error: &sqlx::Error) -> bool {
    error.as_database_error().is_some_and(|error| {
        #[cfg(feature = "mysql")]
        if let Some(error) = error.try_downcast_ref::<sqlx::mysql::MySqlDatabaseError>() {
            // TABLEACCESS_DENIED, COLUMNACCESS_DENIED
            return matches!(error.number(), 1142 | 1143);
        }
        // PostgreSQL's insufficient_privilege
        error.code().as_deref() == Some("42501")
    })
}

/// Whether one of the library's statements may have failed because of a value that it stores, such as a key, a version
/// or a result. If not, the statement would fail for every message.
pub(crate) fn lies_in_the_values(error: &sqlx::Error) -> bool {
    let sqlx::Error::Database(error) = error else {
        return matches!(error, sqlx::Error::Encode(_));
    };
    by_database!(lies_in_the_values(error)).unwrap_or(false)
}

/// Whether an error at COMMIT is caused by the server's state and not by the message, although the same code in the
/// body would blame the message.
pub(crate) fn is_of_commit(error: &sqlx::Error) -> bool {
    #[cfg(feature = "postgres")]
    if let sqlx::Error::Database(error) = error
        && let Some(error) = error.try_downcast_ref()
    {
        return postgres::is_of_commit(error);
    }
    let _ = error;
    false
}

/// Whether a wait that timed out was for a row (on SQLite, for its one writer), and not for a lock on the whole table.
/// MySQL has one code for both.
pub(crate) fn waited_for_a_worker(error: &sqlx::Error) -> bool {
    let sqlx::Error::Database(error) = error else {
        return false;
    };
    #[cfg(feature = "postgres")]
    if let Some(error) = error.try_downcast_ref() {
        return postgres::waited_for_a_row(error);
    }
    #[cfg(feature = "sqlite")]
    if error.try_downcast_ref::<sqlx::sqlite::SqliteError>().is_some() {
        return true;
    }
    let _ = error;
    false
}

/// Whether a write failed because another connection was writing, on a database that has one writer at a time.
pub(crate) fn is_busy(error: &sqlx::Error) -> bool {
    #[cfg(feature = "sqlite")]
    if let sqlx::Error::Database(error) = error
        && let Some(error) = error.try_downcast_ref()
    {
        return sqlite::is_busy(error);
    }
    let _ = error;
    false
}

/// What a database error means for a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorClass {
    /// A serialization failure or a deadlock, which another transaction won. A retry may succeed.
    Conflict,
    /// A shutdown or a lack of resources. A retry may succeed.
    Transient,
    /// Waiting for a lock took too long.
    LockTimeout,
    /// A statement took too long, or was cancelled.
    StatementTimeout,
    /// The connection failed; whatever was in progress may have taken effect.
    Disconnected,
    /// The transaction is aborted and accepts no more statements.
    Aborted,
    /// The transaction or savepoint does not exist.
    NoTransaction,
    /// Division by zero. On PostgreSQL, the check before COMMIT fails this way on purpose if the transaction is no
    /// longer the one that inserted the claim.
    DivisionByZero,
    /// The statement names a table or a column that does not exist.
    NoTable,
    /// `processed_messages_by_day`, the table of claims with one partition for each day, has no partition for the row.
    NoDay,
    /// SQLite has one code for a missing table, savepoint and transaction; the step that failed tells them apart.
    NoTableOrTransaction,
    /// Anything else: the same statement fails again.
    Permanent,
}

impl ErrorClass {
    /// Whether the broker should redeliver the message.
    pub(crate) fn is_transient(self) -> bool {
        match self {
            // A missing table or partition counts as transient, because it makes every message fail and so is no
            // message's fault.
            ErrorClass::Conflict
            | ErrorClass::Transient
            | ErrorClass::LockTimeout
            | ErrorClass::StatementTimeout
            | ErrorClass::Disconnected
            | ErrorClass::NoTable
            | ErrorClass::NoDay
            // A missing transaction is transient too: it means that an operation was cancelled half-way, which is not
            // the message's fault.
            | ErrorClass::NoTransaction => true,
            ErrorClass::DivisionByZero
            | ErrorClass::NoTableOrTransaction
            | ErrorClass::Aborted
            | ErrorClass::Permanent => false,
        }
    }
}

#[cfg(feature = "postgres")]
mod postgres {
    use sqlx::postgres::{PgDatabaseError, PgSeverity};

    use super::{ErrorClass, Stale};

    /// <https://www.postgresql.org/docs/current/errcodes-appendix.html>
    pub(super) fn class(error: &PgDatabaseError) -> ErrorClass {
        // After a FATAL or PANIC error the server closes the connection, whatever the code. So check the severity
        // first, because poolers use codes of their own: pgbouncer sends 08P01.
        if matches!(error.severity(), PgSeverity::Fatal | PgSeverity::Panic) {
            return ErrorClass::Disconnected;
        }
        match error.code() {
            // undefined_table, undefined_column, invalid_schema_name; no unique constraint matches ON CONFLICT
            "42P01" | "42703" | "3F000" | "42P10" => ErrorClass::NoTable,
            "22012" => ErrorClass::DivisionByZero,
            // check_violation, for a row without a partition
            "23514" if error.table().is_some() && error.constraint().is_none() => {
                if error.table() == Some("processed_messages_by_day") {
                    ErrorClass::NoDay
                } else {
                    ErrorClass::Transient
                }
            }
            // in_failed_sql_transaction
            "25P02" => ErrorClass::Aborted,
            // no_active_sql_transaction, invalid_savepoint_specification
            "25P01" | "3B001" => ErrorClass::NoTransaction,
            // lock_not_available
            "55P03" => ErrorClass::LockTimeout,
            // serialization_failure, deadlock_detected
            "40001" | "40P01" => ErrorClass::Conflict,
            // admin_shutdown, crash_shutdown, cannot_connect_now, database_dropped, idle_session_timeout;
            // idle_in_transaction and transaction timeouts; statement_completion_unknown
            "57P01" | "57P02" | "57P03" | "57P04" | "57P05" | "25P03" | "25P04" | "40003" => {
                ErrorClass::Disconnected
            }
            // query_canceled
            "57014" => ErrorClass::StatementTimeout,
            // These errors are transient, because no message is at fault: object_in_use, read_only_sql_transaction (a
            // server that is no longer the primary), insufficient_privilege, no such database, prepared statements lost
            // to DISCARD ALL or a pooler (two codes), fdw_unable_to_establish_connection, snapshot_too_old.
            "55006" | "25006" | "42501" | "3D000" | "26000" | "42P05" | "HV00N" | "72000"
            // These are transient because the program and the schema may briefly not match during a deploy:
            // undefined_object (a type, a role, a constraint), undefined_function, ambiguous_function,
            // ambiguous_column, datatype_mismatch, cannot_coerce, wrong_object_type, generated_always.
            | "42704" | "42883" | "42725" | "42702" | "42804" | "42846" | "42809" | "428C9" => {
                ErrorClass::Transient
            }
            // invalid_text_representation is transient if an enum lacks the value, because a pending migration may add
            // it.
            "22P02" if matches!(error.routine(), Some("enum_in" | "enum_recv")) => ErrorClass::Transient,
            // feature_not_supported, for a prepared statement that a migration invalidated
            "0A000" if stale(error) == Some(Stale::Plan) => ErrorClass::Transient,
            // protocol_violation, for example a wrong number of parameters
            "08P01" => ErrorClass::Permanent,
            // connection exception
            code if code.starts_with("08") => ErrorClass::Disconnected,
            // invalid authorization, transaction rollback, insufficient resources, object not in prerequisite state,
            // operator intervention, system error, configuration, internal error
            code if ["28", "40", "53", "55", "57", "58", "F0", "XX"]
                .iter()
                .any(|class| code.starts_with(class)) =>
            {
                ErrorClass::Transient
            }
            _ => ErrorClass::Permanent,
        }
    }

    pub(super) fn stale(error: &PgDatabaseError) -> Option<Stale> {
        match error.code() {
            // read_only_sql_transaction
            "25006" => Some(Stale::ReadOnly),
            "0A000" if error.routine() == Some("RevalidateCachedQuery") => Some(Stale::Plan),
            "26000" if error.routine() == Some("exec_bind_message") => Some(Stale::Unnamed),
            _ => None,
        }
    }

    /// Whether the error is caused by a value that idem tried to store: a data exception, a violated constraint, a row
    /// that is too large for its index, or a view's check option.
    ///
    /// Not-null violations do not count, since idem stores no nulls in such columns. Unique violations do not count
    /// either: ON CONFLICT handles those of the key, except that it may miss the copy of the index during a REINDEX
    /// CONCURRENTLY.
    pub(super) fn lies_in_the_values(error: &PgDatabaseError) -> bool {
        match error.code() {
            "23502" | "23505" => false,
            "54000" | "44000" => true,
            code => (code.starts_with("22") || code.starts_with("23")) && class(error) == ErrorClass::Permanent,
        }
    }

    /// Whether a COMMIT failed because the NOTIFY queue is full. A row that is too large for an index has the same
    /// code, but that error names the index.
    pub(super) fn is_of_commit(error: &PgDatabaseError) -> bool {
        error.code() == "54000" && error.constraint().is_none()
    }

    /// Whether a lock timeout was for a row. Only such an error has a context (`where`).
    pub(super) fn waited_for_a_row(error: &PgDatabaseError) -> bool {
        error.r#where().is_some()
    }

    /// Whether the error reveals an unsuitable encoding. It comes either from the claim's own check
    /// (`undefined_object`), or from a key with characters that the database's encoding lacks
    /// (`character_not_in_repertoire`, `untranslatable_character`), whichever fails first.
    pub(super) fn is_another_encoding(error: &PgDatabaseError) -> bool {
        match error.code() {
            "42704" => error.message().contains("idem needs "),
            "22021" | "22P05" => true,
            _ => false,
        }
    }
}

#[cfg(feature = "mysql")]
mod mysql {
    use sqlx::mysql::MySqlDatabaseError;

    use super::{ErrorClass, Stale};

    /// <https://dev.mysql.com/doc/mysql-errors/8.4/en/server-error-reference.html>,
    /// <https://mariadb.com/kb/en/mariadb-error-code-reference/>
    pub(super) fn class(error: &MySqlDatabaseError) -> ErrorClass {
        match error.number() {
            // no such table, unknown column
            1146 | 1054 => ErrorClass::NoTable,
            // SAVEPOINT does not exist. A handler's own query gets the same code for a missing FUNCTION or PROCEDURE.
            1305 => ErrorClass::NoTransaction,
            // lock wait timeout; NOWAIT
            1205 | 3572 => ErrorClass::LockTimeout,
            // server shutdown, network reads and writes, killed connection, closed after inactivity; error during commit
            // (Galera)
            1053 | 1158..=1161 | 1180 | 1927 | 2006 | 2013 | 3169 | 4031 => ErrorClass::Disconnected,
            // record changed since last read, deadlock, XA deadlock; table changed since the transaction's snapshot
            1020 | 1213 | 1614 | 1412 => ErrorClass::Conflict,
            // statement timeouts
            1969 | 3024 => ErrorClass::StatementTimeout,
            // disk full, too many connections, out of resources, not ready (Galera), read-only server, query interrupted,
            // read-only mode, too many transactions, lock wait abandoned for a DDL, table skipped for one, tables locked
            // for a backup
            1021 | 1040 | 1041 | 1047 | 1290 | 1317 | 1836 | 1637 | 1689 | 1684 | 1223
            // read-only transaction, table or engine, offline mode, server not available
            | 1792 | 1036 | 1874 | 3032 | 3168
            // access denied to database, user, table, column or routine, missing privilege; password expired, account
            // locked; no such database: no message is at fault
            | 1044 | 1045 | 1142 | 1143 | 1370 | 1227 | 1698 | 1820 | 1862 | 3118 | 4151 | 1049
            // table full, storage engine error, out of memory (also for sorting), no thread, too many connections or
            // prepared statements, lock table full, resource limit, prepared statement unknown or in need of re-preparing,
            // group replication
            | 1114 | 1030 | 1037 | 1038 | 1135 | 1203 | 1461 | 1206 | 1226 | 1615 | 1243 | 3100 | 3101
            // a file, table or index is gone, damaged or full, binary and undo log included; sort aborted, "temporary",
            // internal error
            | 1016 | 1017 | 1023 | 1024 | 1026 | 1033 | 1034 | 1194 | 1195 | 1712 | 1812 | 1814 | 1877 | 1878 | 1932 | 1534 | 1598 | 3019
            | 1028 | 1297 | 1815
            // The next errors are transient because the program and the schema may briefly not match during a deploy:
            // missing function, index, sequence, definer of a trigger or view; number of columns, or of a routine's
            // arguments; column without a value, ambiguous, generated; view that is stale, not updatable, not
            // insertable; row without a partition
            | 1630 | 1176 | 4091 | 1449 | 1136 | 1318 | 1364 | 1052 | 1906 | 3105 | 1356 | 1288 | 1471 | 1526
            // "Data truncated" is transient, because it is the error for an ENUM that lacks the value, which a pending
            // migration may add.
            | 1265 => ErrorClass::Transient,
            _ => ErrorClass::Permanent,
        }
    }

    pub(super) fn stale(error: &MySqlDatabaseError) -> Option<Stale> {
        match error.number() {
            // read-only server, mode, transaction, table or engine; not ready (Galera); offline mode
            1290 | 1836 | 1792 | 1036 | 1874 | 1047 | 3032 => Some(Stale::ReadOnly),
            // prepared statement in need of re-preparing
            1615 => Some(Stale::Plan),
            _ => None,
        }
    }

    /// Whether the error is caused by a value that idem tried to store: data that is too long, out of range or
    /// incorrect, a foreign key, a CHECK (MariaDB's and MySQL's code), or a view's check option. Duplicate entries do
    /// not count, because ON DUPLICATE KEY handles those of the key.
    pub(super) fn lies_in_the_values(error: &MySqlDatabaseError) -> bool {
        matches!(
            error.number(),
            1406 | 1264 | 1366 | 1292 | 1216 | 1452 | 4025 | 3819 | 1369
        )
    }
}

#[cfg(feature = "sqlite")]
mod sqlite {
    use sqlx::error::DatabaseError as _;
    use sqlx::sqlite::SqliteError;

    use super::{ErrorClass, Stale};

    /// The primary code is the low byte of the extended one: <https://www.sqlite.org/rescode.html>
    pub(super) fn class(error: &SqliteError) -> ErrorClass {
        let code = code(error);
        match code & 0xff {
            // SQLITE_ERROR: no such table, no such savepoint, no transaction is active
            1 => ErrorClass::NoTableOrTransaction,
            // CONSTRAINT_COMMITHOOK: idem's commit hook refused a write, because the handler's transaction had already
            // ended.
            19 if code == 531 => ErrorClass::NoTransaction,
            // BUSY_SNAPSHOT: another connection has written since this transaction's first read
            5 if code == 517 => ErrorClass::Conflict,
            // SCHEMA: other connections have changed the schema again while SQLite was preparing the statement anew
            17 => ErrorClass::Conflict,
            // BUSY: another connection is writing
            5 => ErrorClass::LockTimeout,
            // INTERNAL, PERM, ABORT (by a concurrent rollback), LOCKED, NOMEM, READONLY, INTERRUPT, IOERR, CORRUPT,
            // FULL, CANTOPEN, PROTOCOL, NOLFS, AUTH, NOTADB
            2 | 3 | 4 | 6..=11 | 13..=15 | 22 | 23 | 26 => ErrorClass::Transient,
            _ => ErrorClass::Permanent,
        }
    }

    /// Always returns `None`: an SQLite connection cannot go stale, because there is no server, and SQLite re-prepares
    /// outdated statements by itself.
    pub(super) fn stale(_: &SqliteError) -> Option<Stale> {
        None
    }

    /// Whether the error is caused by a value that idem tried to store: TOOBIG, MISMATCH, or a violated constraint.
    /// Three constraints are not included: NOTNULL, since the library stores no nulls there; UNIQUE, since ON CONFLICT
    /// handles the key's own; and triggers, which may raise anything.
    pub(super) fn lies_in_the_values(error: &SqliteError) -> bool {
        let code = code(error);
        match code & 0xff {
            18 | 20 => true,
            19 => !matches!(code, 1299 | 2067 | 1555 | 1811),
            _ => false,
        }
    }

    /// Whether the error is `SQLITE_BUSY`, or one of its extended codes.
    pub(super) fn is_busy(error: &SqliteError) -> bool {
        code(error) & 0xff == 5
    }

    fn code(error: &SqliteError) -> i32 {
        error.code().and_then(|code| code.parse().ok()).unwrap_or_default()
    }

    /// Whether the error reveals that the database has its journal turned off, and so cannot roll back. In that case,
    /// the claim's INSERT provokes TOOBIG on purpose, by storing a huge value instead of the key. A real key is never
    /// that long.
    pub(super) fn has_no_journal(error: &SqliteError) -> bool {
        code(error) == 18
    }
}
