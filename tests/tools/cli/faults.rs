//! If there is no connection, each cause has its own message, and the exit code is 3.

use std::io::Write as _;
use std::net::TcpListener;

use tempfile::TempDir;

use crate::db::Db;
use crate::run::run;

/// The server's part of a URL: user, host and port.
fn server(url: &str) -> (String, String) {
    let (scheme, rest) = url.split_once("://").unwrap();
    let authority = rest.split(['/', '?']).next().unwrap();
    let address = authority.rsplit('@').next().unwrap();
    (scheme.to_owned(), address.to_owned())
}

/// The cause shows at once, so the limit is one that a busy machine does not reach.
fn fails(url: &str, parts: &[&str]) {
    fails_within("1m", url, parts);
}

fn fails_within(limit: &str, url: &str, parts: &[&str]) {
    for command in [&["status"][..], &["migrate", "--json"], &["doctor"]] {
        let arguments = [command, &["--url", url, "--connect-timeout", limit]].concat();
        run(&arguments).fails(3, parts);
    }
}

#[test]
fn a_refused_connection_is_reported_with_its_address() {
    // No other process can take the port while it is bound, and nothing listens on it afterwards.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    for (scheme, name) in [
        ("postgres", "PostgreSQL"),
        ("mysql", "MySQL or MariaDB"),
        ("mariadb", "MySQL or MariaDB"),
    ] {
        let url = format!("{scheme}://u:geheim@{address}/db");
        let what = format!("no {name} is responding at {address}");
        fails(&url, &[&what, "hint: start it, or correct the host and port"]);
    }
    let socket = "postgres://u:geheim@%2Fnowhere/db";
    fails(socket, &["no PostgreSQL is responding at /nowhere"]);
}

#[test]
fn an_unknown_host_is_reported_as_unreachable() {
    for scheme in ["postgres", "mysql"] {
        let url = format!("{scheme}://u:geheim@nowhere.invalid/db");
        fails(
            &url,
            &["nowhere.invalid", "cannot be reached", "correct the host and port"],
        );
    }
}

#[test]
fn connecting_to_a_server_that_never_answers_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    for scheme in ["postgres", "mysql"] {
        let url = format!("{scheme}://u:geheim@{address}/db");
        let address = address.to_string();
        fails_within(
            "1s",
            &url,
            &[&address, "did not respond within 1s", "--connect-timeout"],
        );
    }
}

#[test]
fn a_server_with_another_protocol_gets_a_hint_about_scheme_and_port() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            // A client that expects another protocol may have hung up.
            stream.write_all(b"SSH-2.0-OpenSSH_9.2\r\n").ok();
            // Keep the connection open until the client closes it, as a real SSH server does.
            std::io::copy(&mut stream, &mut std::io::sink()).ok();
        }
    });
    let url = format!("postgres://u:geheim@{address}/db");
    fails(&url, &["does not respond like PostgreSQL", "scheme and port"]);
}

#[tokio::test]
async fn a_rejected_login_is_reported_with_the_users_name() {
    for (db, name) in [
        (Db::postgres().await, "PostgreSQL"),
        (Db::mysql().await, "MySQL or MariaDB"),
    ] {
        let (scheme, address) = server(&db.url);
        let url = format!("{scheme}://idem_nobody:geheim@{address}/postgres");
        let what = format!("{name} at {address} rejected the user `idem_nobody`");
        fails(&url, &[&what, "correct the user and password"]);
    }
}

#[tokio::test]
async fn a_missing_database_is_reported_with_its_name() {
    for (db, user, name) in [
        (Db::postgres().await, "postgres", "PostgreSQL"),
        (Db::mysql().await, "root", "MySQL or MariaDB"),
    ] {
        let (scheme, address) = server(&db.url);
        let url = format!("{scheme}://{user}@{address}/idem_nowhere");
        let what = format!("{name} at {address} has no database `idem_nowhere`");
        fails(&url, &[&what, "correct the name at the end of the URL"]);
    }
}

#[test]
fn a_missing_sqlite_file_is_reported_and_not_created() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("app.db");
    let file = path.display();
    let what = format!("there is no file `{file}`");
    fails(&format!("sqlite:{file}"), &[&what, "?mode=rwc"]);
    assert!(!path.exists(), "it was not created by the way");
    let nowhere = directory.path().join("nowhere/app.db");
    fails(&format!("sqlite:{}?mode=rwc", nowhere.display()), &["there is no file"]);
    std::fs::write(
        &path,
        "this is a letter, and no database, and it is long enough to have a header. ".repeat(20),
    )
    .unwrap();
    fails(
        &format!("sqlite:{file}"),
        &["is not a SQLite database", "correct the path"],
    );
}
