//! Files that cannot be written.

use std::fs::{self, File};

use super::PRUNE;
use super::operator::Operator;
use crate::db::Db;
use crate::run::Answer;

pub(super) async fn walk(operator: &mut Operator) {
    let db = Db::sqlite().await;
    operator.on(&db.url).run("migrate").done();
    let into = |file: &str| format!("{PRUNE} --archive {file}");
    fs::write(operator.file("letter.jsonl"), "Dear reader,\n").unwrap();
    let busy = File::create(operator.file("busy.jsonl")).unwrap();
    busy.lock().unwrap();
    for (file, what, remedy) in [
        (
            "nowhere/claims.jsonl",
            "cannot be written",
            "name a file that you may write to",
        ),
        (
            "letter.jsonl",
            "does not look like a claims archive",
            "choose another file",
        ),
        (
            "busy.jsonl",
            "another pruner is writing",
            "give each pruner its own file",
        ),
    ] {
        db.insert("billing", &["evt-1"], 30).await;
        let message = operator.fails(&into(file), 8, what, remedy);
        assert!(!message.contains("free some space"), "{message}");
        assert!(operator.succeeds(&into("own.jsonl.gz")).contains("1 archived"));
    }

    let own = operator.file("own.jsonl.gz");
    let mut bytes = fs::read(&own).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&own, bytes).unwrap();
    db.insert("billing", &["evt-1"], 30).await;
    let message = operator.fails(&into("own.jsonl.gz"), 8, "is damaged", "Move the file away");
    assert!(message.contains("hint: pass another file"), "{message}");
    fs::rename(own, operator.file("damaged.jsonl.gz")).unwrap();
    assert!(operator.succeeds(&into("own.jsonl.gz")).contains("1 archived"));

    let full = File::options().write(true).open("/dev/full").unwrap();
    let answer = Answer::from(operator.command(PRUNE).stdout(full).output().unwrap());
    answer.fails(8, &["the output could not be written"]);
    operator.saw(&answer.stderr);
    operator.succeeds(PRUNE);
}
