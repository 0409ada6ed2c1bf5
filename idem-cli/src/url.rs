//! Turns a URL into sqlx's options. Any part of a URL may be a password, so messages never repeat it.

use std::fmt;
use std::str::FromStr;

use sqlx::mysql::MySqlConnectOptions;
use sqlx::postgres::PgConnectOptions;
use sqlx::sqlite::SqliteConnectOptions;

use crate::args::Kind;
use crate::failure::Failure;

const FORMS: &str =
    "write postgres://USER:PASSWORD@HOST:PORT/DATABASE, the same with mysql:// or mariadb://, or sqlite:PATH";

/// Where the database is, as messages name it.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub(crate) kind: Kind,
    /// Host and port, the socket, or the file.
    pub(crate) place: String,
    pub(crate) user: Option<String>,
    pub(crate) database: Option<String>,
}

impl Target {
    /// Whether the place is a host and a port, and not a socket or a file.
    pub(crate) fn is_over_tcp(&self) -> bool {
        self.kind != Kind::Sqlite && !self.place.contains('/')
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.database, &self.user) {
            (Some(database), _) | (None, Some(database)) => {
                write!(f, "`{database}` at {}", self.place)
            }
            (None, None) => write!(f, "`{}`", self.place),
        }
    }
}

pub(crate) enum Options {
    Postgres(PgConnectOptions),
    MySql(MySqlConnectOptions),
    Sqlite(SqliteConnectOptions),
}

/// The kind of database, from the URL's scheme.
pub(crate) fn kind(url: Option<&str>) -> Result<Kind, Failure> {
    let url = url.map(str::trim).filter(|url| !url.is_empty());
    let Some(url) = url else {
        return Err(
            Failure::usage("no database URL was given").remedy(format!("set DATABASE_URL, or pass --url: {FORMS}"))
        );
    };

    let Some((scheme, _)) = url.split_once(':') else {
        let what = "the database URL has no scheme, so the kind of database is unknown";
        return Err(Failure::usage(what).remedy(format!("{FORMS}; for a SQLite file, put `sqlite:` before the path")));
    };

    // Split off a driver suffix, as in SQLAlchemy's `postgresql+asyncpg:`, so that the database can be recognized in a
    // URL that was written for another ecosystem.
    let (scheme, is_foreign) = match scheme.split_once('+') {
        Some((scheme, _)) => (scheme, true),
        None => (scheme, false),
    };

    let kind = match scheme.to_lowercase().as_str() {
        "postgres" | "postgresql" => Kind::Postgres,
        "mysql" | "mariadb" => Kind::MySql,
        "sqlite" => Kind::Sqlite,
        "jdbc" => {
            let what = "this is a JDBC URL, which has its user and password elsewhere";
            return Err(Failure::usage(what).remedy(FORMS));
        }
        // Repeat the scheme in the message only if it is a plain name, because the text before the colon may contain a
        // password.
        unknown if is_name(unknown) => {
            let what = format!("no supported database has the URL scheme `{unknown}:`");
            let nearest = match unknown {
                "mysql2" | "mysqlx" => "mysql://",
                "sqlite3" | "file" => "sqlite:",
                "psql" | "pg" | "pgsql" | "cockroachdb" => "postgres://",
                _ => return Err(Failure::usage(what).remedy(FORMS)),
            };
            return Err(Failure::usage(what).remedy(format!("write `{nearest}` instead")));
        }
        _ => return Err(Failure::usage("the database URL has no scheme").remedy(FORMS)),
    };

    if is_foreign {
        let what = "the URL's scheme names a driver for another language after its `+`";
        return Err(Failure::usage(what).remedy(format!("write `{scheme}://` instead")));
    }
    Ok(kind)
}

fn is_name(scheme: &str) -> bool {
    scheme.len() <= 16 && scheme.chars().all(|c| c.is_ascii_alphanumeric())
}

/// Parses a database URL into sqlx's options. Also returns a `Target`, which names the database in messages without
/// revealing the password.
pub(crate) fn parse(url: Option<&str>) -> Result<(Target, Options), Failure> {
    let kind = kind(url)?;
    let url = url.unwrap_or_default().trim();
    if kind == Kind::Sqlite {
        let options = SqliteConnectOptions::from_str(url).map_err(|fault| malformed(&fault))?;
        let target = Target {
            kind,
            place: options.get_filename().display().to_string(),
            user: None,
            database: None,
        };
        return Ok((target, Options::Sqlite(options)));
    }

    let Some((_, rest)) = url.split_once("://") else {
        return Err(Failure::usage("the database URL lacks `//` after its scheme").remedy(FORMS));
    };

    // Refuse a password with an unescaped `/`, `?` or `#`, part of which would be shown as the database's name.
    check_password(rest)?;
    if kind == Kind::Postgres {
        let options = PgConnectOptions::from_str(url).map_err(|fault| malformed(&fault))?;
        // Remove the brackets around an IPv6 address, which sqlx would otherwise include in the look-up.
        let options = match in_brackets(options.get_host()) {
            Some(address) => options.clone().host(address),
            None => options,
        };
        let options = match options.get_application_name() {
            Some(_) => options,
            None => options.application_name("idem"),
        };
        let target = Target {
            kind,
            place: place(options.get_socket(), options.get_host(), options.get_port()),
            user: Some(options.get_username().to_owned()),
            database: options.get_database().map(str::to_owned),
        };
        Ok((target, Options::Postgres(options)))
    } else {
        let options = MySqlConnectOptions::from_str(url).map_err(|fault| malformed(&fault))?;
        // Force the connection's time zone to UTC, in which all times are shown. The URL may set another zone for the
        // application that shares it.
        let options = options.timezone(Some("+00:00".to_owned()));
        let options = match in_brackets(options.get_host()) {
            Some(address) => options.clone().host(address),
            None => options,
        };
        if options.get_database().is_none() {
            let what = "the database URL names a server, but no database on it";
            return Err(Failure::usage(what).remedy("put the database's name at the end: mysql://HOST:3306/DATABASE"));
        }
        let target = Target {
            kind,
            place: place(options.get_socket(), options.get_host(), options.get_port()),
            user: Some(options.get_username().to_owned()),
            database: options.get_database().map(str::to_owned),
        };
        Ok((target, Options::MySql(options)))
    }
}

/// Refuses a password with an unescaped `/`, `?` or `#`. The rest of the password would count as the database's name,
/// and be shown.
fn check_password(rest: &str) -> Result<(), Failure> {
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (authority, behind) = rest.split_at(end);
    if behind.contains('@') && !authority.contains('@') {
        let what = "the `@` in the database URL comes after a `/`, `?` or `#`, so user, password and host cannot be \
            told apart";
        return Err(Failure::usage(what).remedy(
            "in a password, write `%2F` for `/`, `%3F` for `?`, `%23` for `#`, `%40` for `@` and `%25` for `%`",
        ));
    }
    Ok(())
}

/// An IPv6 address without its brackets, which sqlx would otherwise include in the look-up.
fn in_brackets(host: &str) -> Option<&str> {
    host.strip_prefix('[')?.strip_suffix(']')
}

fn place(socket: Option<&std::path::PathBuf>, host: &str, port: u16) -> String {
    match socket {
        Some(socket) => socket.display().to_string(),
        None if host.contains(':') => format!("[{host}]:{port}"),
        None => format!("{host}:{port}"),
    }
}

/// Explains a URL that sqlx cannot parse. Its message may repeat the URL's parameters, but never the password.
fn malformed(fault: &sqlx::Error) -> Failure {
    let why = match fault {
        sqlx::Error::Configuration(why) => why.to_string(),
        other => other.to_string(),
    };
    Failure::usage(format!("the database URL cannot be read: {why}")).remedy(format!(
        "{FORMS}; in a password, write `%2F` for `/`, `%3F` for `?`, `%23` for `#`, `%40` for `@` and `%25` for `%`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_url_is_explained_without_revealing_its_password() {
        for (url, what) in [
            ("", "no database URL was given"),
            ("   ", "no database URL was given"),
            ("app-secret.db", "has no scheme"),
            ("/var/lib/secret/app.db", "has no scheme"),
            ("user:secret@host/db", "scheme `user:`"),
            ("mongodb://secret@h/db", "scheme `mongodb:`"),
            ("mysql2://u:secret@h/db", "scheme `mysql2:`"),
            ("jdbc:postgresql://h/db?password=secret", "JDBC"),
            ("postgresql+asyncpg://u:secret@h/db", "another language"),
            ("postgres:u:secret@h/db", "lacks `//`"),
            ("postgres://u:secret/secret@h/db", "cannot be told apart"),
            ("postgres://u:12?secret@h/db", "cannot be told apart"),
            ("postgres://u:12/secret@h/db", "cannot be told apart"),
            ("mysql://u:1#secret@h/db", "cannot be told apart"),
            ("postgres://u:secret@h:port/db", "cannot be read"),
            ("postgres://u:secret@h/db?sslmode=maybe", "cannot be read"),
            ("sqlite:app.db?mode=maybe", "cannot be read"),
            ("mysql://u:secret@h", "no database on it"),
        ] {
            let failure = parse(Some(url)).err().map(|failure| failure.to_string());
            let failure = failure.unwrap_or_default();
            assert!(failure.contains(what), "{url}: {failure}");
            assert!(failure.contains("hint: "), "{url}: {failure}");
            assert!(!failure.contains("secret"), "{url}: {failure}");
        }
    }

    #[test]
    fn the_kind_and_location_of_a_database_are_parsed_from_a_valid_url() {
        for (url, kind, place) in [
            ("postgres://u:p%2Fw@h:1/db", Kind::Postgres, "h:1"),
            ("postgresql:///db?host=/run/pg", Kind::Postgres, "/run/pg"),
            ("mysql://u@h/db", Kind::MySql, "h:3306"),
            ("mysql://u@[::1]:1/db", Kind::MySql, "[::1]:1"),
            ("postgres://u@[::1]/db", Kind::Postgres, "[::1]:5432"),
            ("mariadb://u:p@h/db", Kind::MySql, "h:3306"),
            ("sqlite:app.db", Kind::Sqlite, "app.db"),
            ("sqlite:///var/app.db?mode=ro", Kind::Sqlite, "/var/app.db"),
        ] {
            let target = parse(Some(url)).map(|(target, _)| (target.kind, target.place));
            assert_eq!(target.ok(), Some((kind, place.to_owned())), "{url}");
        }
    }
}
