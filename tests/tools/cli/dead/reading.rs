//! The tables, and `list`, `groups` and `show`.

use idem::{Delivery, Received};
use serde_json::json;

use super::program::has;
use crate::db::{Db, on_each_database};
use crate::run::command;

on_each_database! {
    tables_from_the_printed_schema_can_store_dead_letters
    dead_letters_can_be_filtered_and_paginated
    control_bytes_in_a_dead_letter_are_escaped_on_a_terminal_but_not_in_a_pipe
}

async fn tables_from_the_printed_schema_can_store_dead_letters(db: Db) {
    let db = db.migrated();
    db.line("dead list").fails(4, &["`idem migrate --letters`"]);
    db.sql(&db.line("schema --letters").done()).await;
    assert_eq!(db.line("dead groups").done(), "no dead letters\n");
    db.three_letters().await;
    assert_eq!(db.number("SELECT count(*) FROM idem_leases").await, 0);
    let json = db.line("migrate --letters --json").json();
    assert_eq!(
        json["side_tables"],
        json!(["idem_attempts", "idem_dead_letters", "idem_leases", "idem_effects"])
    );
    assert_eq!(db.ids(""), [1, 2, 3]);
}

async fn dead_letters_can_be_filtered_and_paginated(db: Db) {
    let db = db.with_letters();
    db.three_letters().await;
    db.sql("UPDATE idem_dead_letters SET last_at = 1700000000050 WHERE id = 2")
        .await;
    let groups = db.line("dead groups --json").json();
    let largest = &groups["groups"][0];
    assert_eq!(
        json!([groups["total"], largest["letters"], largest["error"]]),
        json!([3, 2, "no account ?"])
    );
    assert_eq!(
        db.ids(&format!("--group {}", largest["group"].as_str().unwrap())),
        [1, 2]
    );
    for (options, ids) in [
        ("3 1 9", &[1, 3][..]),
        ("--consumer mail", &[3]),
        ("--handler mail", &[3]),
        ("--key evt-1", &[1, 3]),
        ("--key evt-1 --consumer billing", &[1]),
        ("--key \\'OR''='", &[]),
        ("--state replay", &[]),
        ("--since 1d", &[1, 3]),
        ("--before 1d", &[2]),
        ("--since 2023-11-14T22:13:20.050Z --before 2023-11-15", &[2]),
        ("--before 2023-11-14T22:13:20.050Z", &[]),
        ("--limit 1 --after 1", &[2]),
    ] {
        assert_eq!(db.ids(options), ids, "{options}");
    }
    assert_eq!(
        db.line("dead show 2 --json").json()["last_at"],
        "2023-11-14T22:13:20.050Z"
    );
    has(
        &db.line("dead list --limit 2").done(),
        &["2 of 3 dead letters; `--after 2`"],
    );
    assert!(db.line("dead list --limit 3 --json").json()["next_after"].is_null());
    has(
        &db.line("dead list --consumer mial").done(),
        &["no dead letter matches", "`billing`, `mail`"],
    );
    db.line("dead list --since yesterday").fails(2, &["write an age"]);
}

async fn control_bytes_in_a_dead_letter_are_escaped_on_a_terminal_but_not_in_a_pipe(db: Db) {
    const TEXT: &str = "a\u{9b}J\u{202e}b\x1bc";
    let db = db.with_letters();
    let payload = [TEXT.as_bytes(), &[0xff; 2000], b"\0\r"].concat();
    let received = Received::new(payload.clone()).header(TEXT, TEXT);
    db.give_up_all(vec![(Delivery::of("billing", TEXT), received, TEXT.to_owned())])
        .await;
    let piped = command(&["dead", "show", "1", "--payload", "--url", &db.url]).output();
    assert_eq!(piped.unwrap().stdout, payload);
    for line in [
        "list",
        "groups",
        "show 1",
        "show 1 --payload",
        "show 1 --json",
        "replay 1",
        "archive 1 --yes",
    ] {
        let arguments: Vec<&str> = ["dead"].into_iter().chain(line.split(' ')).collect();
        let (code, screen) = db.terminal(&arguments).end();
        assert!(code == 0 && screen.contains("202e"), "{line}: {screen:?}");
        assert!(
            !screen.contains(['\u{9b}', '\u{202e}', '\u{fffd}']) && !screen.contains("\x1bc"),
            "{line}: {screen:?}"
        );
    }
    has(
        &db.line("dead show 1").done(),
        &["\\xff", "--payload` writes all of it"],
    );
    let json = db.line("dead show 1 --json").json();
    assert_eq!(json["headers"], json!([{"name": TEXT, "value": {"text": TEXT}}]));
    assert!(json["payload"]["hex"].as_str().unwrap().ends_with("ff000d"));
}
