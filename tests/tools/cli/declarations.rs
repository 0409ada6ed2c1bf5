//! `idem accept` and `idem adopt`, and what `status`, `doctor`, `prune` and `days` make of the handlers' records.

use idem::internal::JOB;
use serde_json::json;

use crate::db::{Db, on_each_database};

on_each_database! {
    p21_prune_shortens_a_declared_retention_window_only_for_an_explicitly_named_consumer
    p21_accepting_a_handler_change_applies_its_new_retention_window
    p21_adopt_takes_over_a_copied_database_with_its_consumers_paused
    p17_resume_succeeds_if_an_adoption_has_left_nothing_paused
    status_lists_only_a_few_of_many_unresponsive_processes
    p21_accept_without_a_name_shows_the_last_refusal_and_asks
    p21_each_command_that_looks_up_a_webhooks_own_id_names_the_stored_one
    p21_send_says_what_a_bare_id_would_do_and_asks_on_a_terminal
    p18_send_adds_a_job_unless_the_type_names_a_sender
    p21_status_shows_ignored_types_route_warnings_and_wrong_paths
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
    db.insert("billing", &["older"], 100).await;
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

async fn p17_resume_succeeds_if_an_adoption_has_left_nothing_paused(db: Db) {
    record(&db).await;
    db.line("adopt staging --yes").done();

    // The copy has started. Its inbox is named after the namespace, so that has ended the pause.
    let consumers = json!([{ "name": "staging", "queue": "idem_inbox staging" }]);
    let seen = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    db.sql(&format!(
        "DELETE FROM idem_pauses; \
         INSERT INTO idem_processes VALUES (1, 1, 'staging', 'running', 0, {seen}, 0, '{consumers}', '{{}}')"
    ))
    .await;
    assert!(
        db.line("resume staging")
            .done()
            .contains("`idem adopt` did not pause it")
    );

    db.line("pause staging").done();
    db.line("resume staging").done();
    assert_eq!(db.line("resume staging").code, 1);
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

async fn p21_accept_without_a_name_shows_the_last_refusal_and_asks(db: Db) {
    record(&db).await;
    db.line("accept").fails(1, &["no start has been refused"]);
    db.sql(&format!(
        "INSERT INTO idem_changes (name, description, seen_at) \
         VALUES ('mail:000000000000', 'an older change', 1000), ('{CHANGE}', 'has another key', 2000)"
    ))
    .await;
    db.line("accept")
        .fails(2, &["has another key", &format!("idem accept {CHANGE}`")]);

    for (answer, expected_code, accepted) in [("n\n", 7, 0), ("y\n", 0, 1)] {
        let mut terminal = db.terminal(&["accept"]);
        terminal.wait_for("[y/N] ");
        terminal.type_in(answer);
        let (code, screen) = terminal.end();
        assert!(
            screen.contains("has another key") && !screen.contains("older"),
            "{screen}"
        );
        let count = db.number("SELECT count(accepted_at) FROM idem_changes").await;
        assert_eq!((code, count), (expected_code, accepted));
    }
}

async fn p21_each_command_that_looks_up_a_webhooks_own_id_names_the_stored_one(db: Db) {
    db.line("migrate --letters --inbox").done();
    db.insert("book", &["stripe:evt_1"], 0).await;
    db.line("send shop github:push {} --id github:evt_1").done();
    for line in [
        "show book evt_1",
        "forget book evt_1 --yes",
        "erase evt_1 --yes",
        "history evt_1",
        "dead list --key evt_1",
        "dead drop --key evt_1 --yes",
        "effects list --message evt_1",
        "inbox list --id evt_1",
        "inbox drop --id evt_1 --yes",
    ] {
        let (_, screen) = db.terminal(&line.split(' ').collect::<Vec<_>>()).end();
        for stored in ["stored as `stripe:evt_1`", "stored as `github:evt_1`"] {
            assert!(screen.contains(stored), "{line}: {screen}");
        }
    }
    assert_eq!(
        [db.claims().await, db.number("SELECT count(*) FROM idem_inbox").await],
        [1, 1]
    );
}

async fn p21_send_says_what_a_bare_id_would_do_and_asks_on_a_terminal(db: Db) {
    db.line("migrate --letters --inbox").done();
    db.insert("book", &["stripe:evt_1"], 0).await;
    let mut terminal = db.terminal(&["send", "shop", "stripe:invoice.paid", "{}", "--id", "evt_1"]);
    terminal.wait_for("[y/N] ");
    terminal.type_in("n\n");
    let (code, screen) = terminal.end();
    assert!(
        screen.contains("already arrived") && screen.contains("stripe:evt_1"),
        "{screen}"
    );
    assert_eq!((code, db.number("SELECT count(*) FROM idem_inbox").await), (7, 0));

    for (kind, id) in [("stripe:invoice.paid", "stripe:evt_1"), ("ObjectCreated:Put", "1")] {
        assert_eq!(db.terminal(&["send", "shop", kind, "{}", "--id", id]).end().0, 0);
    }
    // A script is warned, and keeps working.
    let sent = db.line("send shop stripe:invoice.paid {} --id evt_2");
    assert!(sent.stderr.contains("if the webhook arrives too"), "{}", sent.stderr);
    assert_eq!(db.number("SELECT count(*) FROM idem_inbox").await, 3);
}

async fn p18_send_adds_a_job_unless_the_type_names_a_sender(db: Db) {
    db.line("migrate --letters --inbox").done();
    db.line("send shop remind {} --id job").done();
    db.line("send shop stripe:paid {} --id stripe:evt_1").done();
    let mark = if db.url.starts_with("postgres") {
        format!("position('{JOB}' in headers)")
    } else {
        format!("instr(headers, '{JOB}')")
    };
    let jobs = format!("SELECT count(*) FROM idem_inbox WHERE {mark} > 0");
    assert_eq!(db.number(&jobs).await, 1);
    assert_eq!(db.number(&format!("{jobs} AND message_id = 'job'")).await, 1);
}

async fn p21_status_shows_ignored_types_route_warnings_and_wrong_paths(db: Db) {
    db.line("migrate --letters").done();
    let report = json!({
        "ignored": [{ "consumer": "shop", "kind": "github:issues.opened", "count": 3 }],
        "route_warnings": [{ "what": "messages are ignored", "remedy": "write the route" }],
        "webhooks": [{ "route": "/stripe", "requests": [{ "outcome": "wrong_path", "count": 2 }] }],
    });
    let seen = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() + 600_000;
    let row = |id| format!("({id}, 1, 'shop', 'running', 0, {seen}, 0, '[]', '{report}')");
    db.sql(&format!("INSERT INTO idem_processes VALUES {}, {}", row(1), row(2)))
        .await;

    let status = db.line("status").done();
    for part in [
        "6  github:issues.opened",
        "Messages are ignored",
        "4 requests with a wrong path",
    ] {
        assert_eq!(status.matches(part).count(), 1, "{part}: {status}");
    }
    let ignored = json!([{ "consumer": "shop", "type": "github:issues.opened", "messages": 6 }]);
    assert_eq!(db.line("status --json").json()["ignored"], ignored);
}
