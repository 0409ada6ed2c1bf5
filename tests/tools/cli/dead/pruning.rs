//! `--letter-window`.

use idem::Delivery;

use super::program::has;
use crate::db::{Db, on_each_database};

on_each_database! {
    prune_removes_exactly_the_dead_letters_that_its_dry_run_counts
}

async fn prune_removes_exactly_the_dead_letters_that_its_dry_run_counts(db: Db) {
    const PRUNE: &str = "prune --letter-window billing=30d";
    let db = db.migrated();
    assert_eq!(db.line(&format!("{PRUNE} --dry-run --json")).json()["letters"], 0);
    let db = db.with_letters();
    db.three_letters().await;
    for key in ["marked", "young"] {
        db.give_up(Delivery::of("billing", key), "no").await;
    }
    db.line("dead archive 2 --yes").done();
    db.line("dead replay 4").done();
    db.sql("UPDATE idem_dead_letters SET last_at = 1 WHERE id < 5").await;
    db.sql(
        "INSERT INTO idem_attempts (consumer, message_id, version, first_at, last_at) VALUES ('mail', 'a', '-', 1, 1)",
    )
    .await;
    has(
        &db.line(&format!("{PRUNE} --dry-run")).done(),
        &["2 dead letters would be removed"],
    );
    has(
        &db.line("prune --letter-window biling=30d --dry-run").stderr,
        &["meant for `billing`?"],
    );
    db.line("doctor --letter-window 30d").fails(2, &["no default window"]);
    has(
        &db.line("doctor --letter-window billing=30d").done(),
        &["2 dead letters (first id 1) that should have been"],
    );
    assert!(!db.line("doctor").done().contains("letter-window"));
    assert_eq!(db.ids(""), [1, 3, 4, 5]);
    has(
        &db.line(PRUNE).done(),
        &["2 dead letters dropped, 1 attempt counter removed"],
    );
    assert_eq!(db.ids(""), [3, 4, 5]);
    assert_eq!(db.line("prune --letter-window mail=1d --json").json()["letters"], 1);
    db.line("doctor --letter-window billing=30d").done();
}
