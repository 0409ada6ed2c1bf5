//! The claims of letters in `show`, `status` and `forget`.

use idem::Delivery;
use serde_json::json;

use super::program::has;
use crate::db::{Db, on_each_database};

on_each_database! {
    show_describes_dead_lettered_and_discarded_claims_in_words
    the_table_in_status_adds_up_to_the_dead_letters_that_need_attention
    forget_refuses_a_claim_until_its_dead_letter_is_dropped
    forget_refuses_a_claim_that_is_dead_lettered_during_the_prompt
}

async fn show_describes_dead_lettered_and_discarded_claims_in_words(db: Db) {
    let db = db.with_letters();
    db.three_letters().await;
    db.give_up(Delivery::of("billing", "loose").version(7), "no").await;
    db.give_up(Delivery::of("billing", "strict").version(1).gapless_from(1), "no")
        .await;
    db.line("dead drop 2 --yes").done();
    for (key, state, words) in [
        ("evt-1", "given_up", "dead-lettered after 5 attempts"),
        // The values line up behind the long label "dead-lettered at".
        ("evt-1", "given_up", "consumer         billing"),
        ("evt-2", "discarded", "discarded after 5 attempts"),
        ("loose", "given_up", "version 7 dead-lettered"),
        ("strict", "given_up", "next version  1 or later"),
    ] {
        let shown = db.idem(&["show", "billing", key]).done();
        has(&shown, &[words]);
        for wrong in ["922337203685", "!", "result", "processed at", "\nversion"] {
            assert!(!shown.contains(wrong), "{shown}");
        }
        let claim = &db.idem(&["show", "billing", key, "--json"]).json()["claims"][0];
        assert_eq!(
            json!([claim["state"], claim["version"], claim["result"]]),
            json!([state, null, null])
        );
    }
    db.insert("billing", &["lookalike"], 0).await;
    db.sql("UPDATE processed_messages SET result = '\"!:given_up:1:1\"' WHERE message_id = 'lookalike'")
        .await;
    let billing = &db.line("status --json").json()["tables"][0]["consumers"][0];
    assert_eq!(
        ["rows", "versions", "given_up", "discarded"].map(|name| billing[name].clone()),
        [5, 2, 3, 1]
    );
    has(
        &db.line("status").done(),
        &["dead-lettered  discarded", "`idem dead groups`"],
    );
    assert_eq!(db.line("forget billing lookalike --yes --json").json()["removed"], 1);
}

async fn the_table_in_status_adds_up_to_the_dead_letters_that_need_attention(db: Db) {
    let db = db.with_letters();
    db.three_letters().await;
    db.put_without_key("unreadable").await;
    // These two letters share one claim.
    for version in [7, 8] {
        db.give_up(Delivery::of("mail", "list").version(version), "no").await;
    }
    let status = db.line("status").done();
    let words = status.split_whitespace().collect::<Vec<_>>().join(" ");
    has(&words, &["6 dead letters", "billing 2 0 0 mail 3 0 0 orders 1 0 0"]);
}

async fn forget_refuses_a_claim_until_its_dead_letter_is_dropped(db: Db) {
    let db = db.with_letters();
    db.give_up(Delivery::of("billing", "it's;$(x)"), "no").await;
    let forget = "forget billing it's;$(x) --yes";
    db.line(forget).fails(
        1,
        &[
            r"`idem dead list --handler=billing --key='it'\''s;$(x)'`",
            "idem dead drop ID",
        ],
    );
    assert_eq!(db.claims().await, 1);
    db.line("dead drop 1 --yes").done();
    let forgotten = db.line(forget).done();
    has(&forgotten, &["discarded at", "a late copy"]);
    assert!(!forgotten.contains("stored result"), "{forgotten}");
    assert_eq!(db.claims().await, 0);
}

async fn forget_refuses_a_claim_that_is_dead_lettered_during_the_prompt(db: Db) {
    let db = db.with_letters();
    db.insert("stock", &["item"], 0).await;
    db.sql("UPDATE processed_messages SET version = 1").await;
    let mut terminal = db.asked("forget stock item");
    db.give_up(Delivery::of("stock", "item").version(2), "no shelf").await;
    terminal.type_in("y\n");
    let (code, screen) = terminal.end();
    has(&screen, &["was dead-lettered"]);
    assert_eq!((code, db.claims().await), (1, 1));
}
