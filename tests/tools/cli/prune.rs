//! `prune`.

use std::time::Duration;

use idem_tests::examples::{PATIENCE, text};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::db::{Db, on_each_database};
use crate::run::{Answer, command};

on_each_database! {
    prune_removes_only_claims_older_than_the_retention_window
    p7_retain_skips_and_names_the_consumers_without_a_record
    a_prune_dry_run_changes_nothing
    prune_applies_separate_retention_windows_for_consumers_and_business_keys
    prune_archives_the_claims_that_it_removes
    prune_removes_nothing_if_a_consumers_name_is_misspelled
    prune_accepts_a_similar_name_whose_window_is_the_default
    prune_stops_if_the_archive_cannot_be_written
    prune_exits_as_busy_while_another_pruner_runs
    ctrl_c_stops_prune_after_the_current_chunk
}

const WEEK: [&str; 4] = ["prune", "--window=billing=7d", "--window=mail=7d", "--redelivery=4d"];

async fn filled(db: Db) -> Db {
    let db = db.migrated();
    db.insert("billing", &["old-1", "old-2", "old-3", "|order"], 30).await;
    db.insert("billing", &["new-1"], 3).await;
    db.insert("mail", &["old-1"], 8).await;
    db
}

async fn prune_removes_only_claims_older_than_the_retention_window(db: Db) {
    let db = filled(db).await;
    let pruned = db.idem(&WEEK).done();
    assert!(pruned.starts_with("removed 4 claims in "), "{pruned}");
    assert_eq!(db.claims().await, 2);
    db.idem(&["show", "billing", "new-1"]).done();
    db.idem(&["show", "billing", "order", "--business"]).done();
    let again = db.idem(&WEEK).done();
    assert_eq!(again, "removed nothing: no claim is past its window\n");
}

/// Their handlers may say `retain = "forever"`.
async fn p7_retain_skips_and_names_the_consumers_without_a_record(db: Db) {
    let db = filled(db).await;
    let line = "prune --retain 7d --redelivery 4d";
    let advice = "`billing`, `mail`. If a service has recorded them, grant this user SELECT on `idem_declarations`. \
        Otherwise look up each handler's `retain`, and pass it, as in `--window billing=7d` or `--window billing=forever`";
    assert!(db.line(&format!("{line} --dry-run")).done().contains(advice));
    let skipped = db.line(line);
    assert!(skipped.code == 1 && skipped.stdout.contains(advice), "{skipped:?}");
    assert_eq!(db.claims().await, 6);

    assert_eq!(db.line(&format!("{line} --window mail=7d")).code, 1);
    assert_eq!(db.claims().await, 5);
    db.line(&format!("{line} --window billing=forever")).done();
    assert_eq!(db.claims().await, 5);
}

async fn a_prune_dry_run_changes_nothing(db: Db) {
    let db = filled(db).await;
    let dry = [&WEEK[..], &["--dry-run"]].concat();
    let due = db.idem(&dry).done();
    assert!(
        due.ends_with("4 claims would be removed; nothing was changed (--dry-run)\n"),
        "{due}"
    );
    let mut json = db.idem(&[&dry[..], &["--json"]].concat()).json();
    for consumer in json["consumers"].as_array_mut().unwrap() {
        assert!(consumer["oldest"].take().as_str().unwrap().ends_with('Z'));
    }
    assert_eq!(
        json,
        json!({"dry_run": true, "letters": 0, "claims": 4, "business_keys": 0, "without_window": [], "consumers": [
            {"consumer": "billing", "claims": 3, "business_keys": 0, "oldest": null},
            {"consumer": "mail", "claims": 1, "business_keys": 0, "oldest": null},
        ]})
    );
    assert_eq!(db.claims().await, 6);
    let nothing = db.idem(&["prune", "--retain", "forever", "--dry-run"]).done();
    assert_eq!(nothing, "nothing is past its window; nothing would be removed\n");
}

async fn prune_applies_separate_retention_windows_for_consumers_and_business_keys(db: Db) {
    let db = filled(db).await;
    let pruned = db.idem(&[
        "prune",
        "--window",
        "billing=7d",
        "--business-window",
        "billing=20d",
        "--redelivery",
        "billing=4d",
    ]);
    let pruned = pruned.done();
    assert!(
        pruned.starts_with("removed 4 claims (1 business key among them) in "),
        "{pruned}"
    );
    assert!(
        pruned
            .contains("note: these consumers have no window, so their claims are kept: `mail`; add `--window mail=7d`"),
        "{pruned}"
    );
    assert_eq!(db.claims().await, 2);
    let json = db.idem(&["prune", "--window", "mail=forever", "--json"]);
    assert_eq!(
        json.json(),
        json!({"claims": 0, "business_keys": 0, "chunks": 0, "archived": 0, "days_created": 0, "days_dropped": 0,
            "letters": 0, "attempts": 0, "effects": 0, "finished": 0,
            "refused": 0, "is_busy": false, "is_interrupted": false, "without_window": ["billing"], "below_record": []})
    );
    assert_eq!(json.stderr, "");
}

/// A typo in a name must not remove what the right name would have kept.
async fn prune_removes_nothing_if_a_consumers_name_is_misspelled(db: Db) {
    let db = filled(db).await;
    let slip = ["--window", "mial=forever"];
    let answer = db.idem(&[&["prune", "--retain=7d", "--redelivery=4d"][..], &slip].concat());
    answer.fails(2, &["`mial` has no claims, but `mail`", "write `mail`"]);
    assert_eq!(db.claims().await, 6);
    let other = ["--window", "reporting=forever", "--dry-run"];
    let noted = db.idem(&[&["prune", "--retain=7d", "--redelivery=4d"][..], &other].concat());
    assert!(
        noted.stderr.contains("note: the consumer `reporting` has no claims"),
        "{}",
        noted.stderr
    );
}

/// A consumer without a record needs such an option, and may have no claims left.
async fn prune_accepts_a_similar_name_whose_window_is_the_default(db: Db) {
    let db = filled(db).await;
    let answer = db.idem(&[
        "prune",
        "--retain=7d",
        "--redelivery=4d",
        "--window=mail2=7d",
        "--dry-run",
    ]);
    assert!(
        answer.stderr.contains("note: the consumer `mail2` has no claims"),
        "{}",
        answer.stderr
    );
}

async fn prune_archives_the_claims_that_it_removes(db: Db) {
    let db = filled(db).await;
    let directory = TempDir::new().unwrap();
    let lines = |path: &std::path::Path| -> Vec<Value> {
        let mut cat = std::process::Command::new("gzip");
        let output = cat.args(["-cdf"]).arg(path).output().unwrap();
        let lines = text(&output.stdout).lines();
        lines.map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let plain = directory.path().join("claims.jsonl");
    let archive = [&WEEK[..], &["--archive", plain.to_str().unwrap()]].concat();
    let pruned = db.idem(&archive).done();
    assert!(pruned.ends_with(", 4 archived\n"), "{pruned}");
    let archived = lines(&plain);
    assert_eq!(archived.len(), 4, "{archived:?}");
    assert!(
        archived
            .iter()
            .any(|claim| claim["consumer"] == "mail" && claim["message_id"] == "old-1")
    );

    let compressed = directory.path().join("claims.jsonl.gz");
    db.insert("billing", &["old-4"], 30).await;
    let archive = [&WEEK[..], &["--archive", compressed.to_str().unwrap()]].concat();
    db.idem(&archive).done();
    let bytes = std::fs::read(&compressed).unwrap();
    assert_eq!(bytes[..2], [0x1f, 0x8b], "it is compressed");
    assert_eq!(lines(&compressed)[0]["message_id"], "old-4");

    db.insert("billing", &["old-5"], 30).await;
    db.idem(&[&WEEK[..], &["--archive-table"]].concat()).done();
    let count = "SELECT count(*) FROM processed_messages_archive WHERE message_id = 'old-5'";
    assert_eq!(db.number(count).await, 1);
}

async fn prune_stops_if_the_archive_cannot_be_written(db: Db) {
    let db = filled(db).await;
    let answer = db.idem(&[&WEEK[..], &["--archive", "/dev/null/claims.jsonl"]].concat());
    answer.fails(
        8,
        &[
            "the archive /dev/null/claims.jsonl cannot be written",
            "still in the table",
        ],
    );
    assert_eq!(db.claims().await, 6);
}

/// Slow enough for a test to watch, even on a busy machine: on PostgreSQL there are only about twelve chunks.
const SLOW: [&str; 4] = ["--chunk", "1", "--pause", "600ms"];

async fn wait_for_claims_below(db: &Db, number: i64) {
    let start = std::time::Instant::now();
    while db.claims().await >= number {
        assert!(start.elapsed() < PATIENCE);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The rows need their own pages, because PostgreSQL takes whole pages.
async fn many(db: &Db) {
    for page in 0..12 {
        let keys: Vec<String> = (0..12).map(|key| format!("{page}-{key}-{}", "x".repeat(600))).collect();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        db.insert("billing", &keys, 30).await;
    }
}

async fn prune_exits_as_busy_while_another_pruner_runs(db: Db) {
    let db = filled(db).await;
    let other = db.hold_as_a_pruner().await;
    let answer = db.idem(&WEEK);
    if db.kind == crate::db::Kind::Sqlite {
        // There is only one writer at a time, and a pruner looks like any other.
        answer.fails(
            6,
            &["another session holds a lock that this command needs", "try again"],
        );
    } else {
        assert_eq!(answer.code, 6, "{answer:?}");
        assert_eq!(
            answer.stdout,
            "another pruner is running on this table; this one removed nothing\n"
        );
        let json = db.idem(&[&WEEK[..], &["--json"]].concat());
        assert_eq!(json.code, 6, "{json:?}");
        assert_eq!(json.json()["is_busy"], true);
    }
    assert_eq!(db.claims().await, 6);
    other.release().await;
    db.idem(&WEEK).done();
    assert_eq!(db.claims().await, 2);
}

async fn ctrl_c_stops_prune_after_the_current_chunk(db: Db) {
    let db = db.migrated();
    many(&db).await;
    let mut prune = command(&[&WEEK[..], &SLOW, &["--json"]].concat());
    prune.env("DATABASE_URL", &db.url);
    let piped = std::process::Stdio::piped;
    let child = prune.stdout(piped()).stderr(piped()).spawn().unwrap();
    wait_for_claims_below(&db, 144).await;
    let pid = child.id().to_string();
    let kill = std::process::Command::new("kill").args(["-s", "INT", &pid]).status();
    assert!(kill.unwrap().success());
    let answer = Answer::from(child.wait_with_output().unwrap());
    assert_eq!(answer.code, 130, "{answer:?}");
    assert!(answer.stderr.contains("stopping after this chunk"), "{answer:?}");
    let json = answer.json();
    assert_eq!(json["is_interrupted"], true);
    let removed = json["claims"].as_i64().unwrap();
    assert!(removed > 0 && db.claims().await == 144 - removed, "{json}");
}
