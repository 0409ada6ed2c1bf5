//! URLs that are malformed, or lead to the wrong place.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener};

use super::operator::{Operator, quoted};
use crate::db::Db;

pub(super) async fn urls(operator: &mut Operator) {
    const FORM: &str = "write postgres://USER:PASSWORD@HOST:PORT/DATABASE";
    let db = Db::postgres().await;
    let (_, rest) = db.url.split_once("://").unwrap();
    for (url, what, remedy) in [
        (String::new(), "no database URL was given", "set DATABASE_URL"),
        (format!("jdbc:postgresql://{rest}"), "a JDBC URL", FORM),
        (format!("oracle://{rest}"), "scheme `oracle:`", FORM),
        ("user@localhost:5432".to_owned(), "has no scheme", FORM),
        (format!("postgres:{rest}"), "lacks `//`", FORM),
        ("postgres://localhost:port/db".to_owned(), "cannot be read", FORM),
    ] {
        operator.on(&url).fails("migrate", 2, what, remedy);
        operator.on(&db.url).succeeds("migrate");
    }
    for scheme in ["pg", "postgresql+asyncpg"] {
        let message = operator
            .on(&format!("{scheme}://{rest}"))
            .fails("migrate", 2, "scheme", "instead");
        let scheme = quoted(&message).next().unwrap();
        operator.on(&format!("{scheme}{rest}")).succeeds("migrate");
    }
    let db = Db::mysql().await;
    operator.on(&db.url.replace(db.name(), ""));
    operator.fails("migrate", 2, "no database on it", "put the database's name at the end");
    operator.on(&db.url).succeeds("migrate");
}

pub(super) async fn addresses(operator: &mut Operator) {
    let db = Db::postgres().await;
    for (address, what, remedy) in [
        ("nowhere.invalid".to_owned(), "cannot be reached", "correct the host"),
        (
            other_service(b"HTTP/1.1 400\r\n\r\n"),
            "does not respond like PostgreSQL:",
            "scheme and port",
        ),
        (
            other_service(b"SSH-2.0-OpenSSH_9.2\r\n"),
            "does not respond like PostgreSQL:",
            "scheme and port",
        ),
        (
            format!("{}?sslmode=disable", other_service(b"")),
            "or closed the connection",
            "scheme and port",
        ),
    ] {
        operator.on(&format!("postgres://user@{address}"));
        operator.fails("migrate", 3, what, remedy);
        operator.on(&db.url).succeeds("migrate");
    }
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    operator.on(&format!("postgres://user@{}/db", silent.local_addr().unwrap()));
    operator.times_out("migrate", 3, "did not respond within", "host and port");
    operator.on(&db.url).succeeds("migrate");
}

/// The address of something other than a database, which gives one client this answer.
fn other_service(answer: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let (mut client, _) = listener.accept().unwrap();
        client.write_all(answer).unwrap();
        client.shutdown(Shutdown::Write).ok();
        // Closing with unread data would reset the connection.
        client.read_to_end(&mut Vec::new()).ok();
    });
    address.to_string()
}

pub(super) fn files(operator: &mut Operator) {
    operator
        .on("app.db")
        .fails("migrate", 2, "has no scheme", "put `sqlite:` before the path");
    operator
        .on("sqlite:app.db")
        .fails("migrate", 3, "there is no file", "add `?mode=rwc`");
    operator.on("sqlite:app.db?mode=rwc").succeeds("migrate");

    std::fs::write(operator.file("letter"), "Dear reader, ".repeat(100)).unwrap();
    for (url, what) in [
        ("sqlite:letter", "is not a SQLite database"),
        ("sqlite:.", "cannot open"),
    ] {
        operator.on(url).fails("migrate", 3, what, "correct the path");
        operator.on("sqlite:app.db").succeeds("migrate");
    }

    std::fs::write(operator.file("empty.db"), "").unwrap();
    operator
        .on("sqlite:empty.db?mode=ro")
        .fails("migrate", 5, "cannot be written", "remove `mode=ro`");
    operator.on("sqlite:empty.db").succeeds("migrate");
}
