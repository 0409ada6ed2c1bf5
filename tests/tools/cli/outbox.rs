//! `idem outbox`, on what a program has published and relayed.

use std::time::{Duration, SystemTime};

use idem::{Event, Outbox};
use idem_tests::Picky;
use serde_json::json;

use crate::db::{Db, on_each_database};
use crate::dead::program::{has, with_pool};

on_each_database! {
    outbox_events_can_be_counted_listed_and_shown
    outbox_retry_and_resend_make_the_relay_send_events_again
    outbox_drop_skips_events_that_changed_state_during_the_confirmation_prompt
}

impl Db {
    /// Publishes events by topic and key. Each payload is its event's label.
    pub(crate) async fn publish(&self, events: &[(&str, &str, &str)]) {
        let events = events.iter();
        let events = events.map(|&(topic, key, label)| Event::bytes(topic, "text/plain", label).key(key));
        self.publish_all(events.collect()).await;
    }

    async fn publish_all(&self, events: Vec<Event>) {
        with_pool!(self, pool => {
            let mut transaction = pool.begin().await.unwrap();
            for event in events {
                idem::publish(&mut transaction, event).await.unwrap();
            }
            transaction.commit().await.unwrap();
        });
    }

    /// Relays what is due, makes dead letters of one topic, and returns the payloads that were sent.
    pub(crate) async fn relay(&self, refused: &'static str) -> Vec<String> {
        let publisher = Picky::refusing(refused);
        with_pool!(self, pool => {
            let relay = Outbox::new(pool).relay(&publisher).attempts(1).keep_sent(Duration::from_hours(1));
            relay.flush().await.unwrap();
        });
        publisher.payloads()
    }

    fn positions(&self, options: &str) -> Vec<i64> {
        let json = self.line(format!("outbox list --json {options}").trim()).json();
        let events = json["events"].as_array().unwrap();
        events.iter().map(|event| event["position"].as_i64().unwrap()).collect()
    }
}

async fn outbox_events_can_be_counted_listed_and_shown(db: Db) {
    db.line("outbox status").fails(4, &["`idem migrate --outbox`"]);
    db.sql(&db.line("schema --outbox").done()).await;
    has(&db.line("outbox list").done(), &["the outbox is empty"]);
    let tables = db.line("migrate --letters --outbox --json").json();
    assert_eq!(tables["side_tables"].as_array().unwrap().len(), 7, "{tables}");

    let events = [("mail", "7", "a\u{1b}[2J"), ("orders", "7", "b"), ("orders", "8", "c")];
    db.publish(&events).await;
    let tomorrow = SystemTime::now() + Duration::from_hours(24);
    db.publish_all(vec![Event::new("reminders", &1).not_before(tomorrow)])
        .await;
    assert_eq!(db.relay("mail").await, ["c"]);
    db.sql("UPDATE outbox SET published_at = published_at - 86400000 WHERE position = 2")
        .await;

    let mut status = db.line("outbox status --json").json();
    assert!(status["oldest_seconds"].take().as_u64().unwrap() >= 86_400);
    let expected = json!({"events": 3, "oldest_seconds": null, "refused": 0, "dead": 1, "held_keys": 1, "sent": 1,
        "relays": 0, "ranges_without_owner": 16, "schemas_without_relay": 0});
    assert_eq!(status, expected);
    has(
        &db.line("outbox status").done(),
        &[
            "oldest due   1d",
            "16 of the 16 ranges of ordering keys",
            "--state dead",
        ],
    );
    has(
        &db.line("outbox list --limit 2").done(),
        &["1  mail    7    dead", "no route", "2 of 3 events; `--after 2`"],
    );

    let shown = db.line("outbox show 1 --json").json();
    assert_eq!(
        json!([shown["holds_key"], shown["headers"]["content-type"], shown["payload"]]),
        json!([true, "text/plain", {"text": "a\u{1b}[2J"}])
    );
    for (options, positions) in [
        ("--after 2", &[4][..]),
        ("--key 7", &[1, 2]),
        ("1 4 --topic reminders", &[4]),
        ("--state later", &[4]),
        ("--state sent", &[1]),
        ("--since 12h", &[1, 4]),
        ("--before 12h", &[2]),
        (&format!("--id {}", shown["id"].as_str().unwrap()), &[1]),
    ] {
        assert_eq!(db.positions(options), positions, "{options}");
    }
    has(
        &db.line("outbox show 1").done(),
        &[
            "dead (retry or drop it; its ordering key is blocked)",
            "event-key: 7",
            "  a\\u{1b}[2J",
        ],
    );
    assert_eq!(db.line("outbox show 1 --sent --payload").done(), "c");
}

async fn outbox_retry_and_resend_make_the_relay_send_events_again(db: Db) {
    db.line("migrate --outbox").done();
    db.publish(&[("mail", "7", "a"), ("orders", "7", "b"), ("mail", "8", "c")])
        .await;
    assert_eq!(db.relay("mail").await, [""; 0]);
    db.line("outbox retry 2").fails(1, &["no refused event or dead letter"]);
    db.line("outbox resend --all").fails(1, &["`Relay::keep_sent`"]);
    has(
        &db.line("outbox retry --all --dry-run").done(),
        &["2 events for `mail`: dead", "nothing was changed"],
    );
    assert_eq!(db.line("outbox retry --key 7 --json").json()["changed"], 1);
    assert_eq!(db.relay("").await, ["a", "b"]);

    db.line("outbox resend --key 7").fails(2, &["`--yes`"]);
    has(
        &db.line("outbox resend --key 7 --yes").done(),
        &["applies it again", "put back 2 events"],
    );
    assert_eq!(db.relay("").await, ["a", "b"]);
    has(&db.line("outbox drop --state sent --yes").done(), &["dropped 4 events"]);
    assert_eq!(db.positions(""), [3]);
}

async fn outbox_drop_skips_events_that_changed_state_during_the_confirmation_prompt(db: Db) {
    db.line("migrate --outbox").done();
    let events = [
        ("mail", "7", "a"),
        ("mail", "8", "b"),
        ("orders", "7", "c"),
        ("mail", "9", "d"),
    ];
    db.publish(&events).await;
    db.relay("mail").await;
    db.line("outbox retry 2").done();

    // During the question, 2 becomes a dead letter again, and 4 is retried.
    let mut terminal = db.asked("outbox drop --state dead");
    has(
        &terminal.screen(),
        &["2 events for `mail`: dead", "deleted permanently"],
    );
    db.relay("mail").await;
    db.line("outbox retry 4").done();
    terminal.type_in("y\n");
    let (code, screen) = terminal.end();
    has(&screen, &["dropped 1 event", "skipped 1 event"]);
    assert_eq!((code, db.positions("")), (1, vec![2, 3, 4]));
    assert_eq!(db.relay("mail").await, ["c"], "the key goes on");

    // More than one page, and more topics than the summary names.
    let events = (0..210).map(|number| Event::new(format!("topic-{number}"), &()));
    db.publish_all(events.collect()).await;
    has(
        &db.line("outbox drop --all --yes").done(),
        &["and 201 more", "dropped 212 events"],
    );
}
