//! Translates a database's error codes into messages for operators.

use std::error::Error;
use std::io::ErrorKind;
use std::path::Path;

use idem::error::{LetterError, Step};
use sqlx::error::DatabaseError;
use sqlx::mysql::MySqlDatabaseError;
use sqlx::postgres::PgDatabaseError;
use sqlx::sqlite::SqliteError;

use crate::args::Kind;
use crate::failure::{Code, Failure};
use crate::url::Target;

/// Errors are told apart only as far as the operator's next step differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Refusal {
    Login,
    NoDatabase,
    TooMany,
    NotReady,
    NoTable,
    NoSchema,
    NotAllowed,
    ReadOnly,
    Locked,
    NotADatabase,
    Other,
}

/// The database's message. sqlx's text for PostgreSQL would add a line number of the server's source.
fn words(error: &dyn DatabaseError) -> String {
    match error.try_downcast_ref::<PgDatabaseError>() {
        Some(error) => format!("{} ({})", error.message(), error.code()),
        None => error.to_string(),
    }
}

const TLS: &str = "name your own CA with `?sslrootcert=FILE` (MySQL: `ssl-ca`) in the URL; `?sslmode=` (MySQL: \
    `ssl-mode`) sets how strict the checks are; an `idem` built without its feature `tls` cannot use TLS";

/// Explains why connecting failed.
pub(crate) fn of_connecting(error: &sqlx::Error, target: &Target) -> Failure {
    let (name, place) = (target.kind.name(), &target.place);
    match error {
        sqlx::Error::Io(io) => of_io(io, target),
        sqlx::Error::Tls(why) => Failure::no_connection(format!("{name} at {place}: TLS failed: {why}")).remedy(TLS),
        sqlx::Error::Database(error) => of_refusal(refusal(&**error), &words(&**error), target),
        sqlx::Error::Protocol(why) => {
            Failure::no_connection(format!("the server at {place} does not respond like {name}: {why}"))
                .remedy("check the URL's scheme and port")
        }
        other => of_refusal(Refusal::Other, &other.to_string(), target),
    }
}

fn of_refusal(refusal: Refusal, why: &str, target: &Target) -> Failure {
    let (name, place) = (target.kind.name(), &target.place);
    let user = target.user.as_deref().unwrap_or_default();
    let database = target.database.as_deref().unwrap_or(user);
    match refusal {
        Refusal::Login => Failure::no_connection(format!("{name} at {place} refuses the user `{user}`: {why}")).remedy(
            "correct the user and password in --url or DATABASE_URL (in a password, write `%40` for `@`, \
             `%2F` for `/`)",
        ),
        Refusal::NoDatabase => Failure::no_connection(format!("{name} at {place} has no database `{database}`: {why}"))
            .remedy("correct the name at the end of the URL, or create the database"),
        Refusal::NotAllowed if target.kind != Kind::Sqlite => Failure::no_connection(format!(
            "{name} at {place} does not allow the user `{user}` to use the database `{database}`: {why}"
        ))
        .remedy("correct the URL, or ask an administrator to grant access"),
        Refusal::TooMany => Failure::no_connection(format!("{name} at {place} accepts no more connections: {why}"))
            .remedy("close some, or wait; `idem` needs up to three"),
        Refusal::NotReady => {
            Failure::no_connection(format!("{name} at {place} is starting up or shutting down: {why}"))
                .remedy("try again in a moment")
        }
        Refusal::NotADatabase => Failure::no_connection(format!("`{place}` is not a SQLite database: {why}"))
            .remedy("correct the path in --url or DATABASE_URL"),
        _ if target.kind == Kind::Sqlite && !Path::new(place).exists() => {
            Failure::no_connection(format!("there is no file `{place}`: {why}"))
                .remedy("correct the path in --url or DATABASE_URL; to create the file, add `?mode=rwc` to the path")
        }
        _ if target.kind == Kind::Sqlite => Failure::no_connection(format!("SQLite cannot open `{place}`: {why}"))
            .remedy(
                "make the file and its directory readable and writable, or correct the path in --url or DATABASE_URL",
            ),
        _ => Failure::no_connection(format!("{name} at {place}: {why}")),
    }
}

fn of_io(error: &std::io::Error, target: &Target) -> Failure {
    let (name, place) = (target.kind.name(), &target.place);
    match error.kind() {
        ErrorKind::ConnectionRefused | ErrorKind::NotFound => {
            Failure::no_connection(format!("no {name} answers at {place}: {error}"))
                .remedy("start it, or correct the host and port in --url or DATABASE_URL")
        }
        ErrorKind::UnexpectedEof
        | ErrorKind::BrokenPipe
        | ErrorKind::ConnectionReset
        | ErrorKind::ConnectionAborted => Failure::no_connection(format!(
            "the server at {place} does not respond like {name}, or closed the connection: {error}"
        ))
        .remedy("check the URL's scheme and port, and the server's log"),
        // Wrong certificates, and answers that are not TLS at all.
        ErrorKind::InvalidData => {
            Failure::no_connection(format!("no trusted connection to {name} at {place}: {error}")).remedy(TLS)
        }
        // Also a host name that cannot be resolved, which has no `ErrorKind`.
        _ => Failure::no_connection(format!("{name} at {place} cannot be reached: {error}"))
            .remedy("correct the host and port in --url or DATABASE_URL"),
    }
}

/// Explains why a statement failed. `rights` is what the command needs.
pub(crate) fn explain(error: &(dyn Error + 'static), target: &Target, rights: &'static str) -> Failure {
    // The report has the cause and its remedy; the database's error behind it is only a symptom.
    if let Some(idem::Error::Unfit { report, .. }) = chain(error).find_map(|error| error.downcast_ref()) {
        return Failure::new(
            Code::Failed,
            format!("the database is not fit for this command:\n{report}"),
        );
    }
    if let Some(idem::Error::Letter(LetterError::NoTables(_))) = chain(error).find_map(|error| error.downcast_ref()) {
        let what = format!("the tables for dead letters and effects in {target} are missing or lack a column");
        return Failure::new(Code::NoTable, what)
            .remedy("run `idem migrate --letters`; `idem schema --letters` prints the SQL");
    }
    // The library may have wrapped the database's error in its own.
    let found = chain(error).find_map(|error| error.downcast_ref::<sqlx::Error>());
    let database = chain(error).find_map(|error| error.downcast_ref::<Box<dyn DatabaseError>>());
    let database = match found {
        Some(sqlx::Error::Database(error)) => Some(error),
        _ => database,
    };
    let Some(database) = database else {
        return match found {
            Some(sqlx::Error::Io(io)) => of_io(io, target),
            Some(sqlx::Error::PoolTimedOut) => {
                Failure::no_connection("the database did not accept another connection in time")
                    .remedy("`idem` needs up to three; to wait longer, set --connect-timeout")
            }
            _ => Failure::new(Code::Failed, in_full(error)),
        };
    };
    let who = match &target.user {
        Some(user) => format!("the user `{user}`"),
        None => format!("`{}`", target.place),
    };
    let why = words(&**database);
    match refusal(&**database) {
        Refusal::NotAllowed | Refusal::ReadOnly if target.kind == Kind::Sqlite => {
            Failure::new(Code::NotAllowed, format!("{who} cannot be written: {why}")).remedy(READ_ONLY_FILE)
        }
        Refusal::NotAllowed => Failure::new(Code::NotAllowed, format!("{who} may not do this: {why}")).remedy(format!(
            "this command needs {rights}; ask the table's owner or an administrator to grant it, or to run the command"
        )),
        Refusal::ReadOnly => Failure::new(
            Code::NotAllowed,
            format!("the server at {} is read-only: {why}", target.place),
        )
        .remedy("connect to the primary; or, if this user's transactions are read-only by default, as another user"),
        Refusal::NoTable if is_of_the_outbox(error) => {
            Failure::new(Code::NoTable, format!("a table or column of the outbox is missing: {why}")).remedy(
                "run `idem migrate --outbox`; if that fails too, a table of another program is called `outbox`: \
                 rename it, or use another schema",
            )
        }
        // What `idem migrate` could add has been checked before.
        Refusal::NoTable => Failure::new(Code::NoTable, format!("a table or column is missing: {why}"))
            .remedy("add it as `idem schema`, `idem schema --archive`, `idem schema --letters` or `idem schema --by-day` prints it"),
        Refusal::NoSchema => Failure::new(
            Code::NoTable,
            format!("none of the schemas in the search path exists: {why}"),
        )
        .remedy("create one, or name one that exists with `?options[search_path]=SCHEMA` in the URL"),
        Refusal::Locked => Failure::new(
            Code::Busy,
            format!("another session holds a lock that this needs: {why}"),
        )
        .remedy("nothing was changed; try again in a moment"),
        Refusal::TooMany | Refusal::NotReady | Refusal::Login | Refusal::NoDatabase => {
            let what = format!("{} at {}: {why}", target.kind.name(), target.place);
            Failure::no_connection(what).remedy("run the command again once the server accepts connections")
        }
        Refusal::NotADatabase => of_refusal(Refusal::NotADatabase, &why, target),
        Refusal::Other => Failure::new(Code::Failed, in_full(error)),
    }
}

fn is_of_the_outbox(error: &(dyn Error + 'static)) -> bool {
    let found = chain(error).find_map(|error| error.downcast_ref());
    matches!(found, Some(idem::Error::Database { step: Step::Outbox, .. }))
}

const READ_ONLY_FILE: &str =
    "make the file and its directory writable, and remove `mode=ro` and `immutable` from the URL";

/// An error with its causes, without repetitions.
fn in_full(error: &(dyn Error + 'static)) -> String {
    let mut text = String::new();
    for cause in chain(error).map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

fn chain<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (**error).source())
}

fn refusal(error: &dyn DatabaseError) -> Refusal {
    if let Some(error) = error.try_downcast_ref::<PgDatabaseError>() {
        of_postgres(error)
    } else if let Some(error) = error.try_downcast_ref::<MySqlDatabaseError>() {
        of_mysql(error)
    } else if let Some(error) = error.try_downcast_ref::<SqliteError>() {
        of_sqlite(error)
    } else {
        Refusal::Other
    }
}

/// <https://www.postgresql.org/docs/current/errcodes-appendix.html>
fn of_postgres(error: &PgDatabaseError) -> Refusal {
    match error.code() {
        // invalid_authorization_specification (no such role, or pg_hba.conf), invalid_password
        "28000" | "28P01" => Refusal::Login,
        "3D000" => Refusal::NoDatabase,
        "53300" => Refusal::TooMany,
        "57P01" | "57P02" | "57P03" => Refusal::NotReady,
        "42P01" | "42703" => Refusal::NoTable,
        "3F000" => Refusal::NoSchema,
        "42501" => Refusal::NotAllowed,
        "25006" => Refusal::ReadOnly,
        // lock_not_available, query_canceled (by a timeout), deadlock_detected, serialization_failure
        "55P03" | "57014" | "40P01" | "40001" => Refusal::Locked,
        _ => Refusal::Other,
    }
}

/// <https://dev.mysql.com/doc/mysql-errors/8.4/en/server-error-reference.html>
fn of_mysql(error: &MySqlDatabaseError) -> Refusal {
    match error.number() {
        1045 | 1698 | 1862 | 3118 | 4151 => Refusal::Login,
        1049 => Refusal::NoDatabase,
        1040 | 1203 | 1226 => Refusal::TooMany,
        1053 => Refusal::NotReady,
        1146 | 1054 => Refusal::NoTable,
        1044 | 1142 | 1143 | 1227 | 1370 => Refusal::NotAllowed,
        // OPTION_PREVENTS_STATEMENT has other causes, too: `--skip-grant-tables`, `enforce_storage_engine`.
        1290 if error.message().contains("read-only") || error.message().contains("read_only") => Refusal::ReadOnly,
        1792 | 1836 => Refusal::ReadOnly,
        1205 | 1213 | 3572 => Refusal::Locked,
        _ => Refusal::Other,
    }
}

/// The low byte is the primary code, the rest gives details: <https://www.sqlite.org/rescode.html>
fn of_sqlite(error: &SqliteError) -> Refusal {
    let code = DatabaseError::code(error).and_then(|code| code.parse::<i32>().ok());
    let missing = ["no such table", "no such column", "has no column"];
    match code.map(|code| code & 0xff) {
        // SQLITE_ERROR has many meanings.
        Some(1) if missing.iter().any(|words| error.message().contains(words)) => Refusal::NoTable,
        // SQLITE_PERM, SQLITE_AUTH
        Some(3 | 23) => Refusal::NotAllowed,
        // SQLITE_BUSY, SQLITE_LOCKED
        Some(5 | 6) => Refusal::Locked,
        Some(8) => Refusal::ReadOnly,
        Some(26) => Refusal::NotADatabase,
        _ => Refusal::Other,
    }
}
