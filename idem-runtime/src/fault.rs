//! Classifies errors of sqlx and the databases by their codes.

mod kind;
#[cfg(feature = "mysql")]
pub(crate) mod mysql;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
#[cfg(feature = "sqlite")]
pub(crate) mod sqlite;

use sqlx::error::DatabaseError;

pub(crate) use kind::Fault;

pub(crate) fn of(error: &sqlx::Error) -> Fault {
    match error {
        sqlx::Error::Database(error) => of_database(&**error),
        // A protocol error usually means that the connection is out of step. sqlx uses the same variant, with only a
        // different text, for what it refuses to send, such as more than 65,535 parameters.
        sqlx::Error::Io(_) | sqlx::Error::Protocol(_) | sqlx::Error::WorkerCrashed | sqlx::Error::PoolClosed => {
            Fault::Disconnected
        }
        sqlx::Error::PoolTimedOut
        | sqlx::Error::BeginFailed
        | sqlx::Error::Tls(_)
        // The database is not as the program expects: a deploy and its migration are not both complete.
        | sqlx::Error::TypeNotFound { .. }
        | sqlx::Error::ColumnNotFound(_)
        | sqlx::Error::ColumnIndexOutOfBounds { .. } => Fault::Transient,
        _ => Fault::Permanent,
    }
}

/// A database configuration that breaks a guarantee. The claim raises an error of its own for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the database is not set up as required")]
pub(crate) enum Unfit {
    Encoding,
    Journal,
    Primaries,
}

pub(crate) fn unfit(error: &sqlx::Error) -> Option<Unfit> {
    if let sqlx::Error::Configuration(error) = error {
        return error.downcast_ref().copied();
    }
    let error = error.as_database_error()?;
    #[cfg(feature = "postgres")]
    if let Some(error) = error.try_downcast_ref() {
        return postgres::is_another_encoding(error).then_some(Unfit::Encoding);
    }
    #[cfg(feature = "sqlite")]
    if let Some(error) = error.try_downcast_ref() {
        return sqlite::has_no_journal(error).then_some(Unfit::Journal);
    }
    let _ = error;
    None
}

pub(crate) fn of_database(error: &dyn DatabaseError) -> Fault {
    #[cfg(feature = "postgres")]
    if let Some(error) = error.try_downcast_ref() {
        return postgres::fault(error);
    }
    #[cfg(feature = "mysql")]
    if let Some(error) = error.try_downcast_ref() {
        return mysql::fault(error);
    }
    #[cfg(feature = "sqlite")]
    if let Some(error) = error.try_downcast_ref() {
        return sqlite::fault(error);
    }
    let _ = error;
    Fault::Permanent
}

/// Whether the database refuses to remove this one claim, because something refers to it or a user's trigger objects.
/// Others can still be removed.
pub(crate) fn is_refused(error: &sqlx::Error) -> bool {
    let code = error.as_database_error().and_then(DatabaseError::code);
    code.is_some_and(|code| {
        // SQLSTATE: integrity constraint violation, RAISE EXCEPTION, SIGNAL. In SQLite, the low byte is
        // SQLITE_CONSTRAINT.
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

/// Whether a statement of the library may have failed because of the values it stores: a key, a version, a result. If
/// not, the same statement fails for every message.
pub(crate) fn lies_in_the_values(error: &sqlx::Error) -> bool {
    let sqlx::Error::Database(error) = error else {
        return matches!(error, sqlx::Error::Encode(_));
    };
    #[cfg(feature = "postgres")]
    if let Some(error) = error.try_downcast_ref() {
        return postgres::lies_in_the_values(error);
    }
    #[cfg(feature = "mysql")]
    if let Some(error) = error.try_downcast_ref() {
        return mysql::lies_in_the_values(error);
    }
    #[cfg(feature = "sqlite")]
    if let Some(error) = error.try_downcast_ref() {
        return sqlite::lies_in_the_values(error);
    }
    let _ = error;
    false
}

/// Whether the error means something else at COMMIT than in the body, where no message is at fault.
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
