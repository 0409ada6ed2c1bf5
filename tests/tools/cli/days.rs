//! `days`, and the table by days in the other commands.

use serde_json::Value;

use crate::db::Db;

fn days(json: &Value) -> Vec<&str> {
    let days = json["days"].as_array().unwrap().iter();
    days.map(|day| day["day"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn daily_partitions_can_be_created_listed_and_dropped() {
    let db = Db::postgres().await.migrated();
    db.idem(&["days"]).fails(
        4,
        &["no table `processed_messages_by_day`", "idem days create --retain 7d"],
    );
    let created = db
        .idem(&["days", "create", "--retain", "3d", "--ahead", "2", "--json"])
        .json();
    let before = days(&created);
    // The first day may have ended exactly three days ago.
    assert!((6..=7).contains(&before.len()), "{created}");
    assert_eq!(created["created"], before.len());
    let again = db.idem(&["days", "create", "--retain", "3d", "--ahead", "2"]).done();
    assert!(
        again.starts_with("created nothing: all these days have already been created\n"),
        "{again}"
    );
    let list = db.idem(&["days"]).done();
    assert_eq!(list, db.idem(&["days", "list"]).done());
    for day in &before {
        let table = format!("processed_messages_{}", day.replace('-', "_"));
        assert!(list.contains(day) && list.contains(&table), "{list}");
    }
    let json = db.idem(&["days", "--json"]).json();
    let day = &json["days"][0];
    assert_eq!(day["is_attached"], true);
    assert!(day["bytes"].is_u64() && day["table"].is_string(), "{json}");

    db.idem(&["days", "drop-expired"])
        .fails(2, &["no retention window is set, so no day", "--retain 7d"]);
    let drop = ["days", "drop-expired", "--retain", "1d"];
    db.idem(&drop)
        .fails(2, &["redelivery window is not set", "--redelivery 4d"]);
    db.idem(&[&drop[..], &["--redelivery", "1d"]].concat())
        .fails(2, &["runs a second time"]);
    let drop = [&drop[..], &["--redelivery", "12h"]].concat();
    db.idem(&drop).fails(2, &["there is no terminal", "--yes"]);
    let preview = db.idem(&[&drop[..], &["--dry-run"]].concat()).done();
    assert!(
        preview.contains(before[0]) && preview.contains("nothing was changed"),
        "{preview}"
    );
    assert_eq!(days(&db.idem(&["days", "--json"]).json()), before);
    let dropped = db.idem(&[&drop[..], &["--yes", "--json"]].concat()).json();
    let gone: Vec<&str> = dropped["dropped"]
        .as_array()
        .unwrap()
        .iter()
        .map(|day| day.as_str().unwrap())
        .collect();
    assert!(!gone.is_empty() && before.starts_with(&gone), "{dropped}");
    assert_eq!(days(&dropped), before[gone.len()..]);
    let nothing = db.idem(&drop).done();
    assert_eq!(nothing, "dropped nothing: no day is past its window\n");
}

#[tokio::test]
async fn daily_partitions_are_refused_on_databases_other_than_postgres() {
    for db in [Db::mysql().await.migrated(), Db::sqlite().await.migrated()] {
        for action in [
            &["days"][..],
            &["days", "create"],
            &["days", "drop-expired", "--retain", "1d", "--redelivery", "1h"],
        ] {
            db.idem(action)
                .fails(2, &["daily partitions require PostgreSQL", "`idem prune`"]);
        }
    }
}

#[tokio::test]
async fn status_show_and_forget_work_on_claims_in_daily_partitions() {
    let db = Db::postgres().await.migrated();
    db.idem(&["days", "create", "--retain", "3d"]).done();
    db.sql(
        "INSERT INTO processed_messages_by_day (consumer, message_id, day, result) VALUES \
         ('billing', 'evt-1', (now() AT TIME ZONE 'UTC')::date - 1, '5'), ('billing', 'evt-2', (now() AT TIME ZONE 'UTC')::date, NULL)",
    )
    .await;
    // While a consumer migrates from one table to the other, its claims are in both.
    db.insert("billing", &["evt-1"], 0).await;
    let json = db.idem(&["status", "--json"]).json();
    assert_eq!(json["tables"][1]["table"], "processed_messages_by_day");
    assert_eq!(json["tables"][1]["consumers"][0]["rows"], 2);
    for effort in ["--exact", "--estimate"] {
        let status = db.idem(&["status", effort]).done();
        assert!(status.contains("processed_messages_by_day"), "{status}");
    }
    let shown = db.idem(&["show", "billing", "evt-1"]).done();
    assert_eq!(shown.matches("consumer      billing\n").count(), 2, "{shown}");
    assert!(shown.contains("(table processed_messages_by_day)"), "{shown}");
    let json = db.idem(&["show", "billing", "evt-1", "--json"]).json();
    let day = json["claims"][1]["day"].as_str().unwrap().to_owned();
    assert_eq!(json["claims"][1]["result"], "5");
    let forgotten = db.idem(&["forget", "billing", "evt-1", "--yes"]).done();
    assert!(
        forgotten.contains(&format!("of the day {day} in processed_messages_by_day")),
        "{forgotten}"
    );
    assert_eq!(db.claims().await, 0);
    assert_eq!(db.number("SELECT count(*) FROM processed_messages_by_day").await, 1);
    assert_eq!(db.idem(&["show", "billing", "evt-1"]).code, 1);
    db.idem(&["show", "billing", "evt-2"]).done();
    let pruned = db
        .idem(&[
            "prune",
            "--retain",
            "1d",
            "--window",
            "billing=1d",
            "--redelivery",
            "1h",
            "--json",
        ])
        .json();
    assert!(pruned["days_dropped"].as_u64().unwrap() >= 2, "{pruned}");
    assert!(pruned["days_created"].as_u64().unwrap() <= 1, "{pruned}");
}

/// Commands that list or create days name the missing ones.
#[tokio::test]
async fn removed_daily_partitions_are_reported_and_can_be_restored() {
    let db = Db::postgres().await.migrated();
    let create = ["days", "create", "--retain", "3d", "--ahead", "2"];
    let json = db.idem(&[&create[..], &["--json"]].concat()).json();
    let day = days(&json)[2].to_owned();
    let table = format!("processed_messages_{}", day.replace('-', "_"));
    db.sql(&format!(
        "ALTER TABLE processed_messages_by_day DETACH PARTITION {table}"
    ))
    .await;
    let remedy = format!("`idem days create --again-from {day}` brings them back");
    for command in [&create[..], &["days"]] {
        let told = db.idem(command).done();
        assert!(told.contains(&remedy), "{told}");
    }
    assert_eq!(db.idem(&["days", "--json"]).json()["removed"][0], day);
    let again = db.idem(&[&create[..], &["--again-from", &day]].concat()).done();
    assert!(again.starts_with("created 1 day\n"), "{again}");
    assert!(!again.contains("again-from"), "{again}");
    db.idem(&["days", "create", "--again-from", "yesterday"])
        .fails(2, &["--again-from"]);
}

#[tokio::test]
async fn p12_without_retain_an_empty_day_is_dropped_together_with_a_later_expired_one_and_never_by_itself() {
    let db = Db::postgres().await.migrated();
    db.idem(&["days", "create", "--retain", "40d"]).done();
    let first_day = || days(&db.idem(&["days", "--json"]).json())[0].to_owned();
    let claim = async |consumer: &str, age: u32| {
        let day = format!("(now() AT TIME ZONE 'UTC')::date - {age}");
        let values = format!("('{consumer}', 'evt-{age}', {day})");
        db.sql(&format!(
            "INSERT INTO processed_messages_by_day (consumer, message_id, day) VALUES {values}"
        ))
        .await;
    };
    let prune = ["prune", "--window", "clicks=30d", "--redelivery", "4d"];

    let oldest = first_day();
    claim("clicks", 5).await;
    db.idem(&prune).done();
    assert_eq!(first_day(), oldest);

    claim("clicks", 38).await;
    claim("clicks", 35).await;
    let before = db.idem(&["days", "--json"]).json();
    let pruned = db.idem(&[&prune[..], &["--json"]].concat()).json();
    assert_eq!(db.number("SELECT count(*) FROM processed_messages_by_day").await, 1);
    // The empty days after the last expired one are still there.
    let dropped = usize::try_from(pruned["days_dropped"].as_u64().unwrap()).unwrap();
    assert!((6..=7).contains(&dropped), "{pruned}");
    assert_eq!(first_day(), days(&before)[dropped]);

    // A consumer without a window keeps its day, and the empty ones before it.
    let oldest = first_day();
    claim("billing", 33).await;
    claim("clicks", 32).await;
    db.idem(&prune);
    assert_eq!(first_day(), oldest);
}
