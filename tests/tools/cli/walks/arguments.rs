//! Arguments that are wrong or missing.

use super::PRUNE;
use super::operator::{Operator, quoted};
use crate::db::{Db, Kind};
use crate::run::Terminal;

pub(super) async fn prune(operator: &mut Operator, db: &Db) {
    operator.gets_there(
        "prune",
        &["no retention window is set, so nothing", "there is no table"],
    );
    db.insert("billing", &["evt-1"], 30).await;
    operator.gets_there(
        "prune --window billing=7d --archive claims.csv",
        &["claims.csv", "redelivery window is not set"],
    );
    assert_eq!(db.claims().await, 0);
    let line = "forget --handler billing evt-1 --since 2h --until 1h";
    operator.fails(line, 2, "either a key", "`--since` and `--until`");
    std::fs::remove_file(operator.file("claims.jsonl.gz")).unwrap();

    for (window, what, remedy) in [("3d", "kept for 3d", "longer than 4d"), ("0d", "0d", "write `7d`")] {
        operator.fails(&PRUNE.replace("7d", window), 2, what, remedy);
        operator.succeeds(PRUNE);
    }

    db.insert("billing", &["evt-1"], 30).await;
    let line = "prune --retain 7d --redelivery 4d --window biling=60d";
    let message = operator.fails(line, 2, "`biling` has no claims", "if you mean that one");
    operator.succeeds(&line.replace("biling", quoted(&message).next().unwrap()));
    assert_eq!(db.claims().await, 1);
}

pub(super) fn days(operator: &mut Operator, db: &Db) {
    if db.kind != Kind::Postgres {
        let reasons = [
            "daily partitions require PostgreSQL",
            "no retention window is set, so nothing",
            "there is no table",
        ];
        operator.gets_there("days", &reasons);
        return;
    }
    let reasons = ["no table `processed_messages`", "no table `processed_messages_by_day`"];
    operator.gets_there("days", &reasons);
    for (line, reason) in [
        ("days drop-expired --yes", "no retention window is set, so no day"),
        ("days drop-expired --retain 10d", "redelivery window is not set"),
    ] {
        operator.gets_there(line, &[reason]);
    }
    operator.fails(
        "days drop-expired --retain 3d --redelivery 4d",
        2,
        "kept for 3d",
        "longer than 4d",
    );
    operator.succeeds("days drop-expired --retain 10d --redelivery 4d");

    let line = "days drop-expired --retain 1d --redelivery 12h --connect-timeout 2m";
    let words: Vec<&str> = line.split(' ').collect();
    let mut terminal = Terminal::start(&words, &[("DATABASE_URL", &db.url), ("IDEM_DEBUG", "1")]);
    terminal.wait_for("[y/N]");
    terminal.type_in("n\n");
    let (code, screen) = terminal.end();
    assert_eq!(code, 7, "{screen}");
    operator.saw(&screen);
    let dropped = operator.gets_there(line, &["there is no terminal"]);
    assert!(dropped.starts_with("dropped "), "{dropped}");
}
