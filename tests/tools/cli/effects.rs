//! `idem effects`, on what a program has recorded.

use idem::Delivery;
use idem::effects::{Effect, Failed, Provider};
use serde_json::json;

use crate::db::{Db, on_each_database};
use crate::dead::program::{has, with_pool};

on_each_database! {
    settling_an_uncertain_external_call_marks_its_dead_letter_for_replay
    settle_refuses_an_outcome_that_the_external_calls_status_does_not_allow
    status_reports_an_http_requests_unanswered_external_call
    prune_removes_external_call_records_together_with_their_claims
}

impl Db {
    /// Runs the effect `charge` of a message, and returns its key. Without a result, the provider does not answer.
    pub(crate) async fn charge(&self, message: &str, result: Option<&str>) -> String {
        assert!(idem::effects::set_namespace("test"));
        with_pool!(self, pool => {
            let answer = result.map(str::to_owned).ok_or(Failed::unknown("no answer\u{1b}[2J"));
            let effect = Effect::new("charge", Provider::once(), &500, async |_| answer);
            let charged = Delivery::of("billing", message).effect(pool, effect).await;
            assert_eq!(charged.is_ok(), result.is_some());
        });
        self.sql("UPDATE idem_effects SET ends_at = 0").await;
        let list = self.line(&format!("effects list --message {message} --json")).json();
        list["effects"][0]["key"].as_str().unwrap().to_owned()
    }

    fn status_of(&self, key: &str) -> serde_json::Value {
        self.line(&format!("effects show {key} --json")).json()["status"].clone()
    }
}

async fn settling_an_uncertain_external_call_marks_its_dead_letter_for_replay(db: Db) {
    let db = db.with_letters();
    has(&db.line("effects list").done(), &["no effects"]);
    let key = db.charge("evt-1", None).await;
    let stranded = db.charge("evt-2", Some("ch_2")).await;
    db.give_up(Delivery::of("billing", "evt-1"), "uncertain").await;
    has(
        &db.line("effects list").done(),
        &[&format!("{key}  uncertain  billing   charge  evt-1"), "2 effects"],
    );
    has(&db.line("effects list --limit 1").done(), &["1 of 2 effects"]);
    has(
        &db.line("effects list --status stranded").done(),
        &[&stranded, "1 effect"],
    );
    has(
        &db.line("effects list --consumer mail --status too_old").done(),
        &["no effect matches"],
    );
    has(&db.line("effects list --handler nobody").done(), &["no effects"]);
    has(&db.line("dead show 1").done(), &[&format!("charge {key}: uncertain")]);

    let settle = format!("effects settle {key} --done \"ch_1\"");
    db.line(&settle).fails(2, &["`--yes`"]);
    let mut terminal = db.asked(&settle);
    has(
        &terminal.screen(),
        &["request   500", "no answer\\u{1b}[2J", "the effect never happens"],
    );
    terminal.type_in("y\n");
    assert_eq!((terminal.end().0, db.ids("--state replay")), (0, vec![1]));
    let effects = &db.line("dead show 1 --json").json()["effects"];
    assert_eq!(json!([effects[0]["result"], effects[1]]), json!(["\"ch_1\"", null]));
}

async fn settle_refuses_an_outcome_that_the_external_calls_status_does_not_allow(db: Db) {
    let db = db.with_letters();
    let uncertain = db.charge("evt-1", None).await;
    let stranded = db.charge("evt-2", Some("ch_2")).await;
    let settle = |key: &str, options: &str| db.line(&format!("effects settle {key} --yes {options}"));
    settle("ch_2", "--undone").fails(2, &["26 letters and digits"]);
    settle(&uncertain, "--done ch_1").fails(2, &["not JSON"]);
    settle(&uncertain, "--undone").fails(1, &["its status is uncertain"]);
    for options in ["--not-done", "--done 1"] {
        settle(&stranded, options).fails(1, &["its status is stranded"]);
    }
    settle(&stranded, "--done 1 --replace").done();
    has(&db.line(&format!("effects show {stranded}")).done(), &["result    1"]);
    for (key, options) in [(&uncertain, "--not-done"), (&stranded, "--undone")] {
        settle(key, options).done();
        assert_eq!(db.status_of(key), "not_done");
    }
    for options in ["--done 1", "--done 1 --replace"] {
        settle(&stranded, options).fails(1, &["stays undone"]);
    }
    assert_ne!(db.charge("evt-2", Some("ch_3")).await, stranded);
    assert_eq!(db.status_of(&stranded), "replaced");
    has(
        &db.line("effects list --status replaced").done(),
        &[&stranded, "1 effect"],
    );
}

/// `settle` explains what happens to the request afterwards.
async fn status_reports_an_http_requests_unanswered_external_call(db: Db) {
    let db = db.with_letters();
    let key = db.charge("ann", None).await;
    // This is how an endpoint leaves a call to a provider with keys.
    db.sql("UPDATE idem_effects SET max_age = 82800000, fingerprint = 'client:0 request:0 01'")
        .await;
    has(
        &db.line("status").done(),
        &["1 effect got no answer", "idem effects list --status unanswered"],
    );
    has(
        &db.line(&format!("effects show {key}")).done(),
        &["retried only if the client repeats"],
    );
    has(
        &db.line(&format!("effects settle {key} --yes --done 1")).done(),
        &["until the request is repeated"],
    );
}

async fn prune_removes_external_call_records_together_with_their_claims(db: Db) {
    let db = db.with_letters();
    let key = db.charge("evt-1", Some("ch_1")).await;
    db.sql("INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES ('billing', 'evt-1', '2001-01-01 00:00:00')").await;
    db.sql("UPDATE idem_effects SET seen_at = 0").await;
    assert_eq!(db.status_of(&key), "applied");
    has(
        &db.line("prune --window billing=7d --redelivery 4d").done(),
        &["removed 1 claim", "1 effect removed"],
    );
    db.line(&format!("effects show {key}"))
        .fails(1, &["no effect has the idempotency key"]);
}
