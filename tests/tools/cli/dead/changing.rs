//! `replay`, `drop` and `archive`.

use idem::Delivery;
use serde_json::json;

use super::program::has;
use crate::db::{Db, on_each_database};
use crate::run::{Answer, command};

on_each_database! {
    dead_letter_commands_change_nothing_without_a_clear_selection
    replay_marks_dead_letters_for_the_replay_worker
    archived_dead_letters_can_only_be_read_or_dropped
    a_confirmed_drop_skips_dead_letters_that_arrived_after_the_prompt
    drop_skips_a_dead_letter_while_an_earlier_version_of_its_key_is_dead_lettered
}

async fn dead_letter_commands_change_nothing_without_a_clear_selection(db: Db) {
    let db = db.with_letters();
    db.three_letters().await;
    for verb in ["replay", "drop", "archive"] {
        db.line(&format!("dead {verb}"))
            .fails(2, &["no dead letters were selected", "`--all`"]);
        db.line(&format!("dead {verb} 1 --all"))
            .fails(2, &["cannot be used with"]);
        db.line(&format!("dead {verb} --consumer="))
            .fails(1, &["no dead letter matches"]);
        let preview = db.line(&format!("dead {verb} --all --dry-run")).done();
        has(
            &preview,
            &["2 dead letters of `billing`: no account ?", "3 dead letters would be"],
        );
    }
    db.line("dead drop --all").fails(2, &["`--yes`"]);
    let mut terminal = db.asked("dead archive --all");
    terminal.type_in("\n");
    assert_eq!(terminal.end().0, 7);
    assert_eq!(db.ids("--state dead"), [1, 2, 3]);
}

async fn replay_marks_dead_letters_for_the_replay_worker(db: Db) {
    let db = db.with_letters();
    db.three_letters().await;
    let marked = db.line("dead replay 1 9 --rate 500");
    has(
        &marked.stdout,
        &["marked 1 dead letter", "500 per second", "`idem::DeadLetters::worker`"],
    );
    has(&marked.stderr, &["no dead letter matches 1 of the 2 ids"]);
    assert_eq!(db.number("SELECT rate FROM idem_dead_letters WHERE id = 1").await, 500);
    assert_eq!(db.work().await, [b"{}"]);

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, b"\xffbetter\n").unwrap();
    let mut correct = command(&["dead", "replay", "2", "--payload", "-", "--json", "--url", &db.url]);
    let answer = Answer::from(correct.stdin(file.reopen().unwrap()).output().unwrap());
    assert_eq!(answer.json()["marked"], 1);
    assert_eq!(db.line("dead show 2 --payload --original").done(), "{}");
    assert_eq!(db.work().await, [b"\xffbetter\n"]);
    assert_eq!(db.ids(""), [3]);
    assert_eq!(
        db.line("show billing evt-2 --json").json()["claims"][0]["state"],
        "done"
    );
}

async fn archived_dead_letters_can_only_be_read_or_dropped(db: Db) {
    let db = db.with_letters();
    db.three_letters().await;
    has(&db.line("dead archive 3 --yes").done(), &["archived 1 dead letter"]);
    db.line("dead replay 3").fails(1, &["1 dead letter is archived"]);
    has(&db.line("dead drop --all --yes").done(), &["dropped 2 dead letters"]);
    assert_eq!(db.ids("--state archived"), [3]);
    db.line("dead drop --state archived --yes").done();
    db.line("dead show 3").fails(1, &["there is no dead letter 3"]);
    assert_eq!(db.claims().await, 3);
}

async fn a_confirmed_drop_skips_dead_letters_that_arrived_after_the_prompt(db: Db) {
    let db = db.with_letters();
    db.three_letters().await;
    let mut terminal = db.asked("dead drop --all");
    has(&terminal.screen(), &["never takes effect", "Drop 3 dead letters from"]);
    has(&terminal.screen(), &["it is skipped", "idem forget"]);
    db.give_up(Delivery::of("billing", "evt-4"), "no account 19").await;
    // Letter 4 was slow to commit, and letter 2 has failed again.
    db.sql("UPDATE idem_dead_letters SET last_at = 1 WHERE id = 4").await;
    db.sql("UPDATE idem_dead_letters SET last_at = last_at + 3600000 WHERE id = 2")
        .await;
    terminal.type_in("y\n");
    let (code, screen) = terminal.end();
    has(&screen, &["dropped 2 dead letters", "skipped 1 dead letter"]);
    assert_eq!((code, db.ids("")), (1, vec![2, 4]));
}

async fn drop_skips_a_dead_letter_while_an_earlier_version_of_its_key_is_dead_lettered(db: Db) {
    let db = db.with_letters();
    for version in [2, 1] {
        db.give_up(
            Delivery::of("stock", "item").version(version).gapless_from(1),
            "no shelf",
        )
        .await;
    }
    has(
        &db.line("dead drop 1 --yes").stdout,
        &[
            "dropped 0 dead letters",
            "1 dead letter was skipped because it is out of order",
        ],
    );
    let answer = db.line("dead archive 1 --yes --json");
    assert_eq!(
        json!([answer.code, answer.json()["discarded"], answer.json()["out_of_turn"]]),
        json!([1, 0, 1])
    );
    has(
        &db.line("dead drop --key item --yes").done(),
        &["dropped 2 dead letters"],
    );
}
