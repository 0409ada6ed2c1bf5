//! `doctor`.

use crate::db::{Db, Kind, on_each_database};

on_each_database! {
    doctor_reports_a_freshly_migrated_table_as_healthy
    p17_commands_refuse_a_database_with_a_newer_format_version
    doctor_reports_a_wrong_primary_key_as_an_error
    doctor_reports_claims_that_are_overdue_for_pruning
}

/// `doctor` shows the version.
async fn p17_commands_refuse_a_database_with_a_newer_format_version(db: Db) {
    let db = db.migrated();
    db.insert("billing", &["evt-1"], 30).await;
    let format = || {
        let doctor = db.idem(&["doctor", "--json"]);
        let json: serde_json::Value = serde_json::from_str(&doctor.stdout).unwrap();
        assert_eq!(json["known_format"], 3);
        (json["format"].as_u64(), doctor.code)
    };
    assert_eq!(format(), (Some(3), 0));
    db.sql("INSERT INTO idem_format VALUES (99)").await;
    assert_eq!(format(), (Some(99), 1));
    for line in [
        "migrate",
        "prune --retain 7d --redelivery 4d",
        "forget billing evt-1 --yes",
        "status",
    ] {
        let arguments: Vec<&str> = line.split(' ').collect();
        db.idem(&arguments).fails(8, &["to format 99", "upgrade idem"]);
    }
    assert_eq!(db.claims().await, 1);
    db.sql("DROP TABLE idem_format").await;
    assert_eq!(format(), (None, 0));
    assert!(db.idem(&["doctor"]).done().starts_with("format: not recorded"));
}

async fn doctor_reports_a_freshly_migrated_table_as_healthy(db: Db) {
    let db = db.migrated();
    db.insert("billing", &["evt-1"], 60).await;
    let doctor = db.idem(&["doctor"]);
    assert_eq!(doctor.code, 0, "{doctor:?}");
    let json = db.idem(&["doctor", "--json"]).json();
    assert_eq!(json["is_healthy"], true);
    for finding in json["findings"].as_array().unwrap() {
        assert_ne!(finding["severity"], "error");
        assert!(doctor.stdout.contains(finding["what"].as_str().unwrap()));
        assert!(doctor.stdout.contains(finding["remedy"].as_str().unwrap()));
    }
    assert!(
        doctor.stdout.ends_with("healthy: none of these is an error\n"),
        "{doctor:?}"
    );
    // The user's program may have windows, but the command line does not know them.
    assert!(doctor.stdout.contains("note    windows: "), "{doctor:?}");
    assert!(!doctor.stdout.contains("growth"), "{doctor:?}");
    let windows = ["doctor", "--window", "mail=7d", "--redelivery", "4d"];
    let doctor = db.idem(&windows).done();
    assert!(doctor.contains("growth"), "{doctor}");
    assert!(!doctor.contains("note    windows: "), "{doctor}");
}

async fn doctor_reports_a_wrong_primary_key_as_an_error(db: Db) {
    let db = db.migrated();
    db.sql(match db.kind {
        Kind::Postgres => "ALTER TABLE processed_messages DROP CONSTRAINT processed_messages_pkey, ADD PRIMARY KEY (message_id)",
        Kind::MySql => "ALTER TABLE processed_messages DROP PRIMARY KEY, ADD PRIMARY KEY (message_id)",
        Kind::Sqlite => {
            "DROP TABLE processed_messages; CREATE TABLE processed_messages (consumer text NOT NULL, message_id text NOT NULL PRIMARY KEY, \
             processed_at text, version integer, fingerprint blob, result text)"
        }
    })
    .await;
    let doctor = db.idem(&["doctor"]);
    assert_eq!(doctor.code, 1, "{doctor:?}");
    assert_eq!(doctor.stderr, "");
    assert!(doctor.stdout.contains("error   primary-key: "), "{doctor:?}");
    assert!(
        doctor.stdout.contains("\n        -> "),
        "each with its remedy: {doctor:?}"
    );
    assert!(!doctor.stdout.contains("healthy"), "{doctor:?}");
    let json = db.idem(&["doctor", "--json"]);
    assert_eq!(json.code, 1);
    let json = json.json();
    assert_eq!(json["is_healthy"], false);
    let findings = json["findings"].as_array().unwrap();
    let finding = findings
        .iter()
        .find(|finding| finding["check"] == "primary-key")
        .unwrap();
    assert_eq!(finding["severity"], "error");
    assert_ne!(finding["remedy"].as_str().unwrap(), "");
}

async fn doctor_reports_claims_that_are_overdue_for_pruning(db: Db) {
    let db = db.migrated();
    db.insert("billing", &["evt-1"], 60).await;
    let doctor = db.idem(&["doctor", "--retain", "7d", "--redelivery", "4d"]);
    assert!(doctor.stdout.contains("prune-lag"), "{doctor:?}");
    assert!(doctor.stdout.contains("billing"), "{doctor:?}");
    let doctor = db.idem(&["doctor", "--retain", "90d", "--redelivery", "4d"]);
    assert!(!doctor.stdout.contains("prune-lag"), "{doctor:?}");
    assert_eq!(doctor.code, 0, "{doctor:?}");
}

#[tokio::test]
async fn doctor_omits_its_retention_note_when_retention_options_are_given() {
    let db = Db::sqlite().await.migrated();
    let report = db.idem(&["doctor", "--json"]).json();
    assert_eq!(report["findings"][0]["check"], "windows", "{report}");
    let mut parts = report["findings"][0]["remedy"].as_str().unwrap().split('`');
    let line = parts.find(|part| part.starts_with("idem doctor")).unwrap();
    let arguments: Vec<&str> = line.split(' ').skip(1).collect();
    assert_eq!(
        db.idem(&arguments).done(),
        "format: 3 (this program knows up to 3)\nhealthy: no findings\n"
    );
    let own = idem_tests::sites::sites("idem-cli/src", |line| line.contains("check: \""));
    assert_eq!(own.len(), 1, "each of the command line's own findings needs a walk");
}
