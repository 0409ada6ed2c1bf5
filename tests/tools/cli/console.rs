//! `idem console`, and its summary in `idem status`.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use idem_tests::examples::Process;

use crate::db::{Db, on_each_database};
use crate::dead::program::has;
use crate::run::{command, run};

on_each_database! {
    the_console_command_prints_a_working_link
    status_lists_dead_letters_and_uncertain_effects_as_needing_attention
}

fn request(address: &str, line: &str, token: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    let mut answer = String::new();
    let headers = format!("host: {address}\r\nauthorization: Bearer {token}\r\nconnection: close");
    stream
        .write_all(format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())
        .unwrap();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

async fn the_console_command_prints_a_working_link(db: Db) {
    let db = db.with_letters();
    db.three_letters().await;
    let mut idem = command(&["console", "--listen", "127.0.0.1:0", "--read-only", "--hide-data"]);
    let mut console = Process::start(idem.env("DATABASE_URL", &db.url), "console");
    let link = console.wait_for("the link", |_| true).strip_prefix("http://").unwrap();
    let (address, token) = link.split_once("/?token=").unwrap();
    let letters = request(address, "GET /letters", token);
    has(&letters, &["200 OK", "By error", "Group "]);
    assert!(!letters.contains("no account"), "{letters}");
    assert!(!letters.contains("evt-1"), "{letters}");
    has(&request(address, "GET /letters", "wrong"), &["401"]);
    has(&request(address, "POST /letters/drop", token), &["403", "read-only"]);
    db.idem(&["console", "--listen", address])
        .fails(8, &["cannot listen", "--listen"]);
}

async fn status_lists_dead_letters_and_uncertain_effects_as_needing_attention(db: Db) {
    let db = db.with_letters();
    has(
        &db.line("status").done(),
        &[
            "nothing in the tables needs attention",
            "no process reports to this database",
        ],
    );
    db.three_letters().await;
    db.charge("evt-9", None).await;
    let parts = [
        "3 dead letters in 2 handlers",
        "idem dead groups",
        "1 effect may or may not have happened",
    ];
    has(&db.line("status").done(), &parts);
    let json = db.line("status --json").json();
    assert_eq!(
        (&json["attention"][1]["kind"], &json["attention"][1]["count"]),
        (&"letters".into(), &3.into())
    );
}

/// The refusal comes before anything connects or listens.
#[test]
fn the_console_needs_a_token_to_listen_on_a_non_loopback_address() {
    run(&["console", "--listen", "0.0.0.0:0"]).fails(2, &["other machines", "IDEM_CONSOLE_TOKEN"]);
    run(&["console", "--token", "short"]).fails(2, &["16 to 256"]);
}
