//! Turns errors of the database and of the library into messages for operators, each with its remedy.

use std::error::Error;
use std::io::ErrorKind;
use std::path::Path;

use idem::error::{LetterError, Step};
use idem::operator::Refusal;
use sqlx::error::DatabaseError;
use sqlx::postgres::PgDatabaseError;

use crate::args::Kind;
use crate::failure::{Code, Failure};
use crate::url::Target;

/// Returns the database's own message. sqlx's text for PostgreSQL would add a line number of the server's source.
fn words(error: &dyn DatabaseError) -> String {
    match error.try_downcast_ref::<PgDatabaseError>() {
        Some(error) => format!("{} ({})", error.message(), error.code()),
        None => error.to_string(),
    }
}

const TLS: &str = "name your own CA with `?sslrootcert=FILE` (MySQL: `ssl-ca`) in the URL; `?sslmode=` (MySQL: \
    `ssl-mode`) sets how strict the checks are; an `idem` built without its feature `tls` cannot use TLS";

/// Explains why connecting failed.
pub(crate) fn connect_error(error: &sqlx::Error, target: &Target) -> Failure {
    let name = target.kind.name();
    let place = &target.place;
    match error {
        sqlx::Error::Io(io) => io_error(io, target),
        sqlx::Error::Tls(why) => Failure::no_connection(format!("{name} at {place}: TLS failed: {why}")).remedy(TLS),
        sqlx::Error::Database(error) => refused_connection(Refusal::of(&**error), &words(&**error), target),
        sqlx::Error::Protocol(why) => {
            Failure::no_connection(format!("the server at {place} does not respond like {name}: {why}"))
                .remedy("check the URL's scheme and port")
        }
        other => refused_connection(None, &other.to_string(), target),
    }
}

/// Explains why the database did not accept a connection, with a remedy where one is known. `refusal` is the kind of
/// error, if it was recognized, and `why` is the error's own text.
fn refused_connection(refusal: Option<Refusal>, why: &str, target: &Target) -> Failure {
    let name = target.kind.name();
    let place = &target.place;
    let user = target.user.as_deref().unwrap_or_default();
    let database = target.database.as_deref().unwrap_or(user);
    match refusal {
        Some(Refusal::Login) => Failure::no_connection(format!("{name} at {place} rejected the user `{user}`: {why}"))
            .remedy(
                "correct the user and password in --url or DATABASE_URL (in a password, write `%40` for `@`, \
             `%2F` for `/`)",
            ),
        Some(Refusal::NoDatabase) => {
            Failure::no_connection(format!("{name} at {place} has no database `{database}`: {why}"))
                .remedy("correct the name at the end of the URL, or create the database")
        }
        Some(Refusal::NotAllowed) if target.kind != Kind::Sqlite => Failure::no_connection(format!(
            "{name} at {place} does not allow the user `{user}` to use the database `{database}`: {why}"
        ))
        .remedy("correct the URL, or ask an administrator to grant access"),
        Some(Refusal::TooManyConnections) => {
            Failure::no_connection(format!("{name} at {place} accepts no more connections: {why}"))
                .remedy("close some, or wait; `idem` needs up to three")
        }
        Some(Refusal::NotReady) => {
            Failure::no_connection(format!("{name} at {place} is starting up or shutting down: {why}"))
                .remedy("try again in a moment")
        }
        Some(Refusal::NotADatabase) => Failure::no_connection(format!("`{place}` is not a SQLite database: {why}"))
            .remedy("correct the path in --url or DATABASE_URL"),
        _ => {
            // The cause is unknown. For SQLite, we can at least tell whether the file exists.
            if target.kind != Kind::Sqlite {
                return Failure::no_connection(format!("{name} at {place}: {why}"));
            }
            if Path::new(place).exists() {
                Failure::no_connection(format!("SQLite cannot open `{place}`: {why}")).remedy(
                    "make the file and its directory readable and writable, or correct the path in --url or \
                     DATABASE_URL",
                )
            } else {
                Failure::no_connection(format!("there is no file `{place}`: {why}")).remedy(
                    "correct the path in --url or DATABASE_URL; to create the file, add `?mode=rwc` to the path",
                )
            }
        }
    }
}

/// Explains a network error between this program and the database, with a remedy.
fn io_error(error: &std::io::Error, target: &Target) -> Failure {
    let name = target.kind.name();
    let place = &target.place;
    match error.kind() {
        // The only files that a connection over TCP needs are those of TLS. sqlx does not say which one it missed.
        ErrorKind::NotFound if target.is_over_tcp() => {
            Failure::no_connection(format!("a certificate or key for {name} at {place} is missing: {error}"))
                .remedy("correct the path in the URL's `sslrootcert`, `sslcert` or `sslkey` (MySQL: `ssl-ca`, `ssl-cert`, `ssl-key`)")
        }
        ErrorKind::ConnectionRefused | ErrorKind::NotFound => {
            Failure::no_connection(format!("no {name} is responding at {place}: {error}"))
                .remedy("start it, or correct the host and port in --url or DATABASE_URL")
        }
        ErrorKind::UnexpectedEof
        | ErrorKind::BrokenPipe
        | ErrorKind::ConnectionReset
        | ErrorKind::ConnectionAborted => Failure::no_connection(format!(
            "the server at {place} does not respond like {name}, or closed the connection: {error}"
        ))
        .remedy("check the URL's scheme and port, and the server's log"),
        ErrorKind::InvalidData => {
            // rustls calls an answer corrupt if it is not TLS at all. That happens with an SSH server, because
            // PostgreSQL's protocol takes the first letter of its greeting as consent to TLS.
            if error.to_string().contains("corrupt message") {
                return Failure::no_connection(format!("the server at {place} does not respond like {name}: {error}"))
                    .remedy("check the URL's scheme and port");
            }
            Failure::no_connection(format!("no trusted connection to {name} at {place}: {error}")).remedy(TLS)
        }
        // Also a host name that cannot be resolved, which has no `ErrorKind`.
        _ => Failure::no_connection(format!("{name} at {place} cannot be reached: {error}"))
            .remedy("correct the host and port in --url or DATABASE_URL"),
    }
}

/// Explains why a statement failed. `rights` names the privileges that the command needs, for the hint after a
/// "permission denied".
pub(crate) fn statement_error(error: &(dyn Error + 'static), target: &Target, rights: &'static str) -> Failure {
    // Prefer the doctor's report, which has the cause and its remedy. The database's error is only a symptom.
    if let Some(idem::Error::Unfit { report, .. }) = chain(error).find_map(|error| error.downcast_ref()) {
        return Failure::new(
            Code::Failed,
            format!("the database is not set up correctly for this command:\n{report}"),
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
        // The database has not answered with an error, so the connection may be at fault.
        return match found {
            Some(sqlx::Error::Io(io)) => io_error(io, target),
            Some(sqlx::Error::PoolTimedOut) => {
                Failure::no_connection("the database did not accept another connection in time")
                    .remedy("`idem` needs up to three; to wait longer, set --connect-timeout")
            }
            _ => Failure::new(Code::Failed, in_full(error)),
        };
    };

    refused_statement(error, &**database, target, rights)
}

/// Explains an error that the database returned for a statement. `database` is that error, one of the causes of
/// `error`.
fn refused_statement(
    error: &(dyn Error + 'static),
    database: &dyn DatabaseError,
    target: &Target,
    rights: &str,
) -> Failure {
    let who = match &target.user {
        Some(user) => format!("the user `{user}`"),
        None => format!("`{}`", target.place),
    };

    let why = words(database);
    match Refusal::of(database) {
        Some(Refusal::NotAllowed | Refusal::ReadOnly) if target.kind == Kind::Sqlite => {
            Failure::new(Code::NotAllowed, format!("{who} cannot be written: {why}")).remedy(READ_ONLY_FILE)
        }
        Some(Refusal::NotAllowed) => {
            let what = format!("{who} does not have permission to do this: {why}");
            Failure::new(Code::NotAllowed, what).remedy(format!(
                "this command needs {rights}; ask the table's owner or an administrator to grant it, or to run the \
                 command"
            ))
        }
        Some(Refusal::ReadOnly) => Failure::new(
            Code::NotAllowed,
            format!("the server at {} is read-only: {why}", target.place),
        )
        .remedy("connect to the primary; if this user's transactions are read-only by default, connect as another user"),
        Some(Refusal::NoTable) if step(error) == Some(Step::Outbox) => {
            Failure::new(Code::NoTable, format!("a table or column of the outbox is missing: {why}")).remedy(
                "run `idem migrate --outbox`; if that fails too, another program already has a table called `outbox`: \
                 rename it, or give idem a schema of its own",
            )
        }
        Some(Refusal::NoTable) if step(error) == Some(Step::Inbox) => {
            Failure::new(Code::NoTable, format!("the inbox's table or one of its columns is missing: {why}"))
                .remedy("run `idem migrate --inbox`; if the table is from an earlier release, read the changelog first")
        }
        // Do not suggest a plain `idem migrate`: `require_claims` already checked everything that it could add.
        Some(Refusal::NoTable) => Failure::new(Code::NoTable, format!("a table or column is missing: {why}"))
            .remedy("add it as `idem schema`, `idem schema --archive`, `idem schema --letters` or `idem schema --by-day` prints it"),
        Some(Refusal::NoSchema) => Failure::new(
            Code::NoTable,
            format!("none of the schemas in the search path exists: {why}"),
        )
        .remedy("create one, or name one that exists with `?options[search_path]=SCHEMA` in the URL"),
        Some(Refusal::Locked) => Failure::new(
            Code::Busy,
            format!("another session holds a lock that this command needs: {why}"),
        )
        .remedy("nothing was changed; try again in a moment"),
        Some(Refusal::TooManyConnections | Refusal::NotReady | Refusal::Login | Refusal::NoDatabase) => {
            let what = format!("{} at {}: {why}", target.kind.name(), target.place);
            Failure::no_connection(what).remedy("run the command again once the server accepts connections")
        }
        Some(Refusal::NotADatabase) => refused_connection(Some(Refusal::NotADatabase), &why, target),
        _ => Failure::new(Code::Failed, in_full(error)),
    }
}

fn step(error: &(dyn Error + 'static)) -> Option<Step> {
    match chain(error).find_map(|error| error.downcast_ref())? {
        idem::Error::Database { step, .. } => Some(*step),
        _ => None,
    }
}

const READ_ONLY_FILE: &str =
    "make the file and its directory writable, and remove `mode=ro` and `immutable` from the URL";

/// Joins the messages of an error and its causes, and skips those that repeat earlier text.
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
