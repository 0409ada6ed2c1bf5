//! Letters whose messages have called a provider, and letters without a key.

use idem::{DeadLetters, Delivery, Received};

use super::program::{has, with_pool};
use crate::db::{Db, on_each_database};

on_each_database! {
    a_dead_letter_without_a_key_is_found_by_its_message_id
    drop_lists_the_unresolved_external_calls_of_the_dropped_dead_letters
    prune_keeps_a_dead_letter_until_its_external_call_is_resolved
    settle_reports_which_dead_letters_it_marked_for_replay
}

impl Db {
    /// Stores a letter as the loop `orders` does.
    pub(super) async fn put_without_key(&self, id: &str) {
        let received = Received::new("{}").header("idem-id", id);
        with_pool!(self, pool => DeadLetters::new(pool).put_without_key("orders", &received, "no").await.unwrap());
    }
}

async fn a_dead_letter_without_a_key_is_found_by_its_message_id(db: Db) {
    let db = db.with_letters();
    db.put_without_key("evt-10").await;
    db.put_without_key("evt-1").await;
    assert_eq!(db.ids("--key evt-1"), [2]);
    has(&db.line("dead list").done(), &["(id) evt-10"]);
    assert_eq!(db.line("dead show 2 --json").json()["message_id"], "evt-1");
    for consumer in ["orders", "billing"] {
        let shown = db.line(&format!("show {consumer} evt-1"));
        has(&shown.stderr, &["dead letter of `orders`", "`idem dead show 2`"]);
    }
}

async fn drop_lists_the_unresolved_external_calls_of_the_dropped_dead_letters(db: Db) {
    let db = db.with_letters();
    let stranded = db.charge("evt-1", Some("ch_1")).await;
    let uncertain = db.charge("evt-2", None).await;
    let other = db.charge("evt-3", Some("ch_3")).await;
    db.give_up(Delivery::of("billing", "evt-1"), "no stock").await;
    db.put_without_key("evt-2").await;
    db.give_up(Delivery::of("mail", "evt-3"), "mailbox is full").await;
    has(&db.line("dead show 2").done(), &[&uncertain]);
    let lines = [&format!("{stranded}: stranded"), &format!("{uncertain}: uncertain")].map(String::clone);
    let named = [&lines[0], &lines[1], "`idem effects settle`"];
    let mut terminal = db.asked("dead archive --all");
    has(&terminal.screen(), &named);
    terminal.type_in("\n");
    terminal.end();
    assert_eq!(
        db.line("dead drop 1 --dry-run --json").json()["effects"][0]["key"],
        stranded
    );
    let dropped = db.line("dead drop --all --yes").done();
    has(&dropped, &named);
    assert!(!dropped.contains(&other), "{dropped}");
}

async fn prune_keeps_a_dead_letter_until_its_external_call_is_resolved(db: Db) {
    let db = db.with_letters();
    let key = db.charge("evt-1", Some("ch_1")).await;
    db.three_letters().await;
    db.sql("UPDATE idem_dead_letters SET last_at = 0").await;
    let prune = "prune --letter-window billing=30d";
    has(&db.line(&format!("{prune} --dry-run")).done(), &["1 dead letter"]);
    db.line(prune).done();
    assert_eq!(db.ids(""), [1, 3]);
    db.line(&format!("effects settle {key} --undone --yes")).done();
    db.line(prune).done();
    assert_eq!(db.ids(""), [3]);
}

async fn settle_reports_which_dead_letters_it_marked_for_replay(db: Db) {
    let db = db.with_letters();
    db.give_up(Delivery::of("mail", "evt-9"), "mailbox is full").await;
    let mut keys = Vec::new();
    for message in ["evt-1", "evt-2", "evt-3"] {
        keys.push(db.charge(message, None).await);
    }
    db.give_up(Delivery::of("billing", "evt-1"), "uncertain").await;
    db.put_without_key("evt-2").await;
    let said = ["letter 2 is marked", "letter 3 is not marked", "no dead letter"];
    for (key, said) in keys.iter().zip(said) {
        has(
            &db.line(&format!("effects settle {key} --done 1 --yes")).done(),
            &[said],
        );
    }
    assert_eq!(db.ids("--state replay"), [2]);
}
