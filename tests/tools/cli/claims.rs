//! `show` and `forget`.

use serde_json::json;

use crate::db::{Db, Kind, on_each_database};
use crate::run::run;

on_each_database! {
    show_prints_every_stored_field_of_a_claim
    forget_lets_the_next_delivery_of_the_message_run_again
    show_suggests_similar_claims_when_the_key_is_not_found
    forget_without_a_terminal_requires_the_yes_flag
    show_and_forget_match_keys_byte_for_byte
    forget_times_out_when_another_session_locks_the_claim
}

async fn full(db: &Db) {
    db.insert("billing", &["evt-1", "|order-1", "shop|4711"], 1).await;
    let fingerprint = match db.kind {
        Kind::Postgres => "'\\xdeadbeef'",
        _ => "x'deadbeef'",
    };
    let sql = format!(
        "UPDATE processed_messages SET version = 7, fingerprint = {fingerprint}, result = '{{\"credits\":5}}' WHERE message_id = 'evt-1'"
    );
    db.sql(&sql).await;
}

async fn show_prints_every_stored_field_of_a_claim(db: Db) {
    let db = db.migrated();
    full(&db).await;
    let shown = db.idem(&["show", "billing", "evt-1"]).done();
    for part in [
        "consumer      billing\n",
        "key           evt-1\n",
        "UTC (1d",
        "version       7\n",
        "fingerprint   deadbeef\n",
        "result        {\"credits\":5}\n",
    ] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    let json = db.idem(&["show", "billing", "evt-1", "--json"]).json();
    assert_eq!((&json["consumer"], &json["key"]), (&json!("billing"), &json!("evt-1")));
    for line in [
        "show --handler billing evt-1 --json",
        "show evt-1 --handler billing --json",
    ] {
        assert_eq!(db.line(line).json()["claims"][0]["version"], 7, "{line}");
    }
    db.line("forget --handler billing mail evt-1 --yes")
        .fails(2, &["--handler"]);
    let claim = &json["claims"][0];
    assert_eq!(claim["table"], "processed_messages");
    assert_eq!(claim["version"], 7);
    assert_eq!(claim["fingerprint"], "deadbeef");
    assert_eq!(claim["result"], "{\"credits\":5}");
    assert!(
        (86_400..86_500).contains(&claim["age_seconds"].as_i64().unwrap()),
        "{json}"
    );
    assert!(claim["processed_at"].as_str().unwrap().ends_with('Z'));
    // A composite key in its stored form, and a business key in both forms.
    db.idem(&["show", "billing", "shop|4711"]).done();
    for arguments in [
        &["show", "billing", "|order-1"][..],
        &["show", "billing", "order-1", "--business"],
    ] {
        let shown = db.idem(arguments).done();
        assert!(shown.contains("business key  order-1\n"), "{shown}");
        assert!(!shown.contains("version"), "{shown}");
    }
}

async fn forget_lets_the_next_delivery_of_the_message_run_again(db: Db) {
    let db = db.migrated();
    full(&db).await;
    let forgotten = db.idem(&["forget", "billing", "evt-1", "--yes"]).done();
    for part in [
        "removed the claim of `billing` for the key `evt-1`, processed at ",
        "The next delivery of this message to `billing` runs again.",
        "not undone",
        "version of an aggregate",
        "stored result is removed",
        "has business keys",
        "--business",
    ] {
        assert!(forgotten.contains(part), "{part}: {forgotten}");
    }
    assert_eq!(db.claims().await, 2);
    let json = db
        .idem(&["forget", "billing", "order-1", "--business", "--yes", "--json"])
        .json();
    assert_eq!((&json["removed"], &json["key"]), (&json!(1), &json!("|order-1")));
    assert_eq!(json["claims"][0]["key"], "|order-1");
    let forgotten = db.idem(&["forget", "billing", "shop|4711", "-y"]).done();
    assert!(
        !forgotten.contains("business keys"),
        "there is none any more: {forgotten}"
    );
    assert_eq!(db.claims().await, 0);
}

async fn show_suggests_similar_claims_when_the_key_is_not_found(db: Db) {
    let db = db.migrated();
    let empty = db.idem(&["show", "billing", "evt-1"]);
    empty.fails(1, &["no claim: ", "is it the right database?"]);
    full(&db).await;
    db.insert("mail", &["a\\|b", "evt-9"], 0).await;
    for (consumer, key, hint) in [
        ("biling", "x", "did you mean `billing`?"),
        ("biling", "evt-1", "the consumer `billing` has this key: `evt-1`"),
        ("billing", "order-1", "as a business key (--business): `|order-1`"),
        ("billing", "|evt-1", "not as a business key: `evt-1`"),
        ("mail", "a|b", "`a\\|b`"),
        ("billing", " evt-1 ", "without the surrounding whitespace"),
        ("billing", "EVT-1", "in lower case: `evt-1`"),
        ("billing", "evt-9", "the consumer `mail` has this key"),
    ] {
        for command in [&["show", consumer, key][..], &["forget", consumer, key, "--yes"]] {
            let answer = db.idem(command);
            answer.fails(1, &["no claim: the consumer", "or its claim was pruned", hint]);
        }
    }
    // If a URL is given instead of the consumer, its password is not repeated.
    let answer = db.idem(&["show", "postgres://u:geheim@h/db", "evt-1"]);
    answer.fails(1, &["`postgres://u:***@h/db` has no claims"]);
    let json = db.idem(&["show", "billing", "nothing-like-it", "--json"]);
    assert_eq!(json.code, 1);
    assert_eq!(
        json.json(),
        json!({"consumer": "billing", "key": "nothing-like-it", "claims": []})
    );
    let json = db.idem(&["forget", "billing", "nothing-like-it", "--json", "--yes"]);
    assert_eq!(json.code, 1);
    assert_eq!(json.json()["removed"], 0);
    assert_eq!(db.claims().await, 5);
}

async fn forget_without_a_terminal_requires_the_yes_flag(db: Db) {
    let db = db.migrated();
    full(&db).await;
    let answer = db.idem(&["forget", "billing", "evt-1"]);
    answer.fails(2, &["there is no terminal", "add `--yes`; nothing was removed"]);
    assert_eq!(db.claims().await, 3);
}

async fn show_and_forget_match_keys_byte_for_byte(db: Db) {
    let db = db.migrated();
    db.insert("billing", &["a", "A", "a ", "á", "a%"], 0).await;
    for key in ["a", "A", "a ", "á", "a%"] {
        db.idem(&["show", "billing", key]).done();
    }
    for key in ["Á", "%", "a_"] {
        assert_eq!(db.idem(&["show", "billing", key]).code, 1, "{key}");
    }
    db.idem(&["forget", "billing", "a", "--yes"]).done();
    assert_eq!(db.claims().await, 4);
    for key in ["A", "a ", "á", "a%"] {
        db.idem(&["show", "billing", key]).done();
    }
}

async fn forget_times_out_when_another_session_locks_the_claim(db: Db) {
    let db = db.migrated();
    full(&db).await;
    let held = db.hold("billing", "evt-1").await;
    // Reading does not wait for the lock.
    db.idem(&["show", "billing", "evt-1"]).done();
    db.idem(&["status"]).done();
    let answer = db.idem(&["forget", "billing", "evt-1", "--yes"]);
    answer.fails(6, &["another session holds", "nothing was changed; try again"]);
    held.release().await;
    db.idem(&["forget", "billing", "evt-1", "--yes"]).done();
}

/// MySQL would also give up by itself, after 50 seconds. A trigger shows the limit under which the claim is removed.
#[tokio::test]
async fn forget_uses_a_five_second_lock_timeout_on_mysql() {
    let db = Db::mysql().await.migrated();
    db.insert("billing", &["evt-1"], 1).await;
    db.sql(
        "CREATE TABLE waits (seconds bigint); CREATE TRIGGER note BEFORE DELETE ON processed_messages \
         FOR EACH ROW INSERT INTO waits VALUES (@@innodb_lock_wait_timeout)",
    )
    .await;
    db.idem(&["forget", "billing", "evt-1", "--yes"]).done();
    assert_eq!(db.number("SELECT seconds FROM waits").await, 5);
}

/// The URL may come from a program that sets its own time zone.
#[tokio::test]
async fn times_are_shown_in_utc_whatever_the_urls_time_zone() {
    let db = Db::mysql().await.migrated();
    db.insert("billing", &["evt-1"], 1).await;
    let show = ["show", "billing", "evt-1", "--json"];
    let separator = if db.url.contains('?') { '&' } else { '?' };
    let url = format!("{}{separator}timezone=-05:00", db.url);
    let elsewhere = run(&[&show[..], &["--url", &url]].concat()).json();
    assert_eq!(
        elsewhere["claims"][0]["processed_at"],
        db.idem(&show).json()["claims"][0]["processed_at"]
    );
}
