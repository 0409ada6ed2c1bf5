//! `idem accept` and `idem adopt`, and what `status`, `doctor`, `prune` and `days` make of the handlers' records.

use serde_json::json;

use crate::db::{Db, on_each_database};

on_each_database! {
    p21_prune_shortens_a_declared_retention_window_only_for_an_explicitly_named_consumer
    p21_accepting_a_handler_change_applies_its_new_retention_window
    p21_adopt_takes_over_a_copied_database_with_its_consumers_paused
    status_lists_only_a_few_of_many_unresponsive_processes
}

const CHANGE: &str = "billing:0123456789ab";

/// Records that `production` keeps the claims of `billing` for 90 days, and has asked for 9.
async fn record(db: &Db) {
    db.line("migrate --letters").done();
    let route = json!({ "address": { "service": "production", "name": "orders", "queue": "nats orders" }, "patterns": ["paid"] });
    let declaration = json!({ "function": "shop::bill", "keys": { "key": "Json.id" }, "route": route });
    let record = json!({
        "owner": { "namespace": "production", "is_confirmed": true },
        "entries": [{ "namespace": "production", "declaration": declaration }],
        "shortening": { "change": CHANGE, "windows": { "retain": 9 * 86_400_000 } },
    });
    db.sql(&format!(
        "INSERT INTO idem_declarations (consumer, version, revision, retain, record) \
         VALUES ('billing', 1, 0, 7776000000, '{record}')"
    ))
    .await;
    db.insert("billing", &["old"], 40).await;
}

async fn p21_prune_shortens_a_declared_retention_window_only_for_an_explicitly_named_consumer(db: Db) {
    record(&db).await;
    db.insert("unrecorded", &["old"], 40).await;
    assert_eq!(
        db.line("prune --retain 30d --redelivery 1d --dry-run --json").json()["claims"],
        1
    );
    assert_eq!(db.line("prune --retain 30d --redelivery 1d --json").json()["claims"], 1);
    let named = db.line("prune --window billing=30d --redelivery 1d").done();
    assert!(
        named.contains("warning: the window for `billing` is shorter"),
        "{named}"
    );
    assert_eq!(db.claims().await, 0);
}

/// `status`, `doctor` and `history` show the change.
async fn p21_accepting_a_handler_change_applies_its_new_retention_window(db: Db) {
    db.line("migrate").done();
    db.idem(&["accept", CHANGE])
        .fails(1, &["`idem_declarations`", "idem migrate --letters"]);
    record(&db).await;
    db.line("accept billing").fails(2, &["is not the name of a change"]);
    assert!(db.idem(&["accept", CHANGE]).done().contains("accepted"));
    assert_eq!(
        db.idem(&["accept", CHANGE, "--json"]).json()["changes"][0]["changed"],
        false
    );

    let status = db.line("status --json").json();
    assert_eq!(status["declarations"][0]["retain"], "9d");
    assert_eq!(status["declarations"][0]["owner"]["namespace"], "production");
    for command in ["status", "doctor", "history"] {
        let text = db.line(command).done();
        assert!(text.contains(CHANGE), "{text}");
    }
    assert!(db.line("status").done().contains("shop::bill(key = Json.id)"));
    assert_eq!(db.line("prune --retain 30d --redelivery 1d --json").json()["claims"], 1);
}

/// It asks for confirmation first.
async fn p21_adopt_takes_over_a_copied_database_with_its_consumers_paused(db: Db) {
    record(&db).await;
    db.line("adopt staging").fails(2, &["--yes"]);
    db.line("adopt staging --from nobody --yes")
        .fails(1, &["`nobody` has recorded nothing", "production"]);
    assert!(db.line("adopt staging --dry-run").done().contains("start paused"));
    assert_eq!(db.line("status --json").json()["pauses"], json!([]));

    assert_eq!(db.line("adopt staging --yes --json").json()["from"], "production");
    let status = db.line("status --json").json();
    assert_eq!(status["declarations"][0]["owner"]["namespace"], "staging");
    assert_eq!(status["pauses"][0]["service"], "staging");
    db.line("resume orders").done();
}

async fn status_lists_only_a_few_of_many_unresponsive_processes(db: Db) {
    db.line("migrate --letters").done();
    let seen = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() - 20_000;
    let rows: Vec<String> = (0..300)
        .map(|id| format!("({id}, 1, 'shop', 'running', 0, {seen}, 0, '[]', '{{}}')"))
        .collect();
    db.sql(&format!("INSERT INTO idem_processes VALUES {}", rows.join(", ")))
        .await;
    let status = db.line("status").done();
    assert!(status.lines().count() < 30, "{status}");
    assert!(status.contains("and 295 more silent processes"), "{status}");
}

#[tokio::test]
async fn p21_drop_expired_keeps_partitions_within_a_declared_retention_window() {
    let db = Db::postgres().await;
    record(&db).await;
    db.line("days create --retain 41d").done();
    db.sql("INSERT INTO processed_messages_by_day (consumer, message_id, day) VALUES ('billing', 'old', current_date - 39)")
        .await;
    db.line("days drop-expired --retain 30d --redelivery 1d --yes").done();
    assert_eq!(db.number("SELECT count(*) FROM processed_messages_by_day").await, 1);
}
