//! What the pages show and change, on one database.

use std::sync::Mutex;

use idem::effects::Status;
use idem::error::Marked;
use idem::operator::{Operator, Table};
use idem::{DeadLetters, Delivery, Received, Tx, idempotent, outbox};
use idem_console::Console;
use idem_tests::Fixture;

use super::Db;
use crate::http::Site;
use crate::store::{Store, event};

async fn open() -> (Store<Db>, Site) {
    let store = Store::<Db>::new().await;
    let site = Site::of(Console::new(&store.pool)).await;
    (store, site)
}

#[tokio::test]
async fn a_drop_skips_dead_letters_that_changed_after_the_confirmation_page() {
    let (store, site) = open().await;
    for key in ["a", "b", "c"] {
        store.give_up(key, b"{}", "no account 17").await;
    }
    store.charge("charge", "z", None).await;
    store.give_up("z", b"\xff\x00A", "mailbox is full").await;
    site.get("/letters").await.has(200, &["no account ?", "2 groups"]);
    site.get("/letters?limit=2&after=2")
        .await
        .has(200, &["/letters/3", "/letters/4", "First page"]);
    site.get("/letters/4")
        .await
        .has(200, &["ff 00 41", "Effects of this message"]);
    site.wait_for("/letters/drop?id=4", "does not undo 1 effect").await;
    let group = store.letters.show(1).await.unwrap().unwrap().letter.group;
    let form = site.ask(&format!("/letters/drop?group={group}"), 3).await;

    store.give_up("late", b"{}", "no account 18").await;
    store
        .letters
        .replay(&idem::failures::Filter::all().ids([2]))
        .await
        .unwrap();
    let job = site.post("/letters/drop", &form).await;
    site.wait_for(job.header("location"), "Drop finished")
        .await
        .has(200, &["Skipped because changed"]);
    assert_eq!(store.states().await, ["2 replay", "4 dead", "5 dead"]);
    crate::until("the log", async || site.log().len() == 2).await;
    assert_eq!(site.log()[1], "token: dropped 2 dead letters (tried ids: 1, 3)");

    let too_few = site.ask("/letters/drop?all=1", 2).await.replace("count=2", "count=1");
    site.post("/letters/drop", &too_few)
        .await
        .has(409, &["More dead letters match"]);
    assert_eq!(store.states().await.len(), 3);
}

#[tokio::test]
async fn the_replay_page_shows_progress_and_warns_if_no_replay_worker_runs() {
    let (store, site) = open().await;
    for payload in ["good", "bad", "good"] {
        let received = Received::new(payload);
        store
            .letters
            .put_without_key("mail", &received, "unreadable")
            .await
            .unwrap();
    }
    site.wait_for("/", "3 dead letters").await;
    let form = site.ask("/letters/replay?consumer=mail", 3).await;
    let job = site.post("/letters/replay", &format!("{form}&rate=500")).await;
    let job = job.header("location");
    site.wait_for(job, "No replayer")
        .await
        .has(200, &["0 of 3 dead letters", "500 a second"]);
    site.get("/letters")
        .await
        .has(200, &["no replayer has started on any yet"]);
    site.wait_for("/", "3 dead letters marked for replay, but no replayer")
        .await;

    let worker = DeadLetters::worker(&store.pool).on("mail", |letter| async move {
        anyhow::ensure!(letter.payload() == b"good", "still unreadable");
        Ok(())
    });
    worker.run_once().await.unwrap();
    let figures = ["<dt>Replayed</dt><dd>2</dd>", "<dt>Failed again</dt><dd>1</dd>"];
    site.wait_for(job, "Replay finished").await.has(200, &figures);
    assert_eq!(store.states().await, ["2 dead"]);
}

#[tokio::test]
async fn a_payload_correction_is_refused_if_it_is_invalid_or_outdated() {
    let (store, site) = open().await;
    store.give_up("a", b"{\"cents\":\"1\"}", "not a number").await;
    store.give_up("b", b"\x00\x01", "not JSON").await;
    let json = site.get("/letters/1/correct").await.form();
    let invalid = site
        .post("/letters/1/correct", &format!("{json}&step=replay&payload=%7B"))
        .await;
    invalid.has(422, &["not valid JSON"]);
    let valid = format!("{json}&step=replay&payload=[1,%0D%0A2]");
    site.post("/letters/1/correct", &valid).await.has(303, &[]);
    site.post("/letters/1/correct", &valid).await.has(409, &["has changed"]);
    let binary = site.get("/letters/2/correct").await.has(200, &["00 01"]).form();
    site.post("/letters/2/correct", &format!("{binary}&step=replay&payload=00 ff"))
        .await;

    for (id, payload) in [(1, &b"[1,\n2]"[..]), (2, b"\x00\xff")] {
        assert_eq!(
            store.letters.show(id).await.unwrap().unwrap().received.payload(),
            payload
        );
    }
    assert_eq!(
        site.get("/letters/1/payload?original=1").await.body,
        "{\"cents\":\"1\"}"
    );
}

#[tokio::test]
async fn an_external_call_can_only_be_settled_as_its_status_allows() {
    let (store, site) = open().await;
    let uncertain = store.charge("charge", "a", None).await;
    let stranded = store.charge("charge", "b", Some("ch_2")).await;
    store.give_up("a", b"{}", "uncertain").await;
    store.give_up("b", b"{}", "the body failed").await;
    let overview = site.wait_for("/", "1 effect may or may not have happened").await;
    overview.has(200, &["1 effect happened, but"]);
    site.get("/effects?limit=1").await.has(200, &["Next page"]);
    site.get("/effects?status=stranded")
        .await
        .has(200, &[&stranded.to_string()]);
    let [first, second] = [uncertain, stranded].map(|key| format!("/effects/{key}/settle"));
    site.get(&format!("{first}?as=undone")).await.has(409, &[]);
    let question = site.get(&format!("{first}?as=not+done")).await;
    let not_done = question.has(200, &["happens twice"]).form();
    let undone = site.get(&format!("{second}?as=undone")).await.form();
    site.post(&second, &undone.replace("undone", "not done"))
        .await
        .has(409, &[]);

    site.post(&first, &not_done).await.has(303, &[]);
    site.post(&second, &undone).await.has(303, &[]);
    let late = format!("{}&result=1", not_done.replace("not done", "done"));
    site.post(&first, &late).await.has(409, &["has changed"]);
    assert_eq!(
        store.ledger.show(&uncertain).await.unwrap().unwrap().status,
        Status::NotDone
    );
    assert!(store.ledger.show(&stranded).await.unwrap().unwrap().is_undone());
    assert_eq!(store.states().await, ["1 replay", "2 dead"]);
    assert_eq!(site.log().len(), 2);
}

#[tokio::test]
async fn an_external_call_cannot_be_marked_undone_while_its_dead_letter_is_replayed() {
    let (store, site) = open().await;
    let settle = format!("/effects/{}/settle", store.charge("charge", "a", Some("ch_1")).await);
    store.give_up("a", b"{}", "the body failed").await;
    let form = site.get(&format!("{settle}?as=undone")).await.form();
    store.letters.replay(&idem::failures::Filter::all()).await.unwrap();
    site.post(&settle, &form).await.has(409, &[]);
    site.get(&format!("{settle}?as=undone")).await.has(409, &[]);
    assert_eq!(site.log().len(), 0);
}

/// Sent events can be resent.
#[tokio::test]
async fn dropping_outbox_events_skips_events_changed_since_the_confirmation_page() {
    let (store, site) = open().await;
    let events = [
        ("mail", "7", "a"),
        ("orders", "7", "b"),
        ("mail", "8", "c"),
        ("orders", "9", "d"),
    ];
    store
        .publish(events.map(|(topic, key, payload)| event(topic, key, payload)))
        .await;
    assert_eq!(store.relay("mail").await, ["d"]);
    site.get("/outbox").await.has(200, &["1 event behind it", "3 events"]);
    site.get("/outbox/1").await.has(200, &["no route"]);
    let question = site.get("/outbox/drop?state=dead").await;
    let form = question.has(200, &["Drop 2 events"]).form();

    site.post("/outbox/retry", "position=3").await.has(303, &[]);
    let dropped = site.post("/outbox/drop", &form).await;
    site.get(dropped.header("location"))
        .await
        .has(200, &["Dropped 1 event. Skipped 1 event"]);
    let form = site.get("/outbox/resend?key=9").await.form();
    site.post("/outbox/resend", &form).await.has(303, &[]);
    let mut sent = store.relay("").await;
    sent.sort();
    assert_eq!(sent, ["b", "c", "d"]);
    assert_eq!(site.log().len(), 3);
}

static PUBLISHED: Mutex<Vec<String>> = Mutex::new(Vec::new());

#[idempotent(key = "id", consumer = "shipping", attempts = 5)]
async fn ship(tx: &mut Tx<'_, Db>, id: &str) -> anyhow::Result<()> {
    if id == "failing" {
        return Err(Marked::transient("out of stock").into());
    }
    let shipped = tx.publish(event("orders.shipped", "k", id))?;
    tx.publish(event("orders.labelled", "k", id).id_from(id))?;
    PUBLISHED.lock().unwrap().push(shipped.to_string());
    Ok(())
}

#[tokio::test]
async fn a_messages_timeline_links_to_the_events_that_it_published() {
    let (store, site) = open().await;
    for id in ["order-1", "order-2"] {
        let received = Received::new("{}");
        assert!(ship(received.on(&store.pool), id).await.unwrap().is_processed());
    }
    let [first, second] = <[String; 2]>::try_from(PUBLISHED.lock().unwrap().clone()).unwrap();
    let claim = Delivery::of("revenue", &first);
    let outcome = claim.once(&store.pool, async |_| Ok::<_, idem::Error>(())).await;
    assert!(outcome.unwrap().is_processed());
    store.give_up("order-1", b"{}", "no account").await;

    let link = format!("/message?id={first}");
    let steps = [
        "processed it",
        "dead letter #1",
        "orders.shipped",
        "orders.labelled",
        &link,
    ];
    let page = site.get("/message?id=order-1").await;
    page.has(200, &steps).has(200, &["does not use <code>keep_sent</code>"]);
    assert_eq!(page.body.matches("Published").count(), 2, "{page:?}");
    assert!(!page.body.contains(&second));
    store.relay("").await;
    assert_eq!(store.outbox.count(&outbox::Filter::all()).await.unwrap(), 0);
    site.get("/message?id=order-1").await.has(200, &steps);
    site.get(&link)
        .await
        .has(200, &["Began as the event", "revenue", "/message?id=order-1"]);
    site.get("/message?id=nobody").await.has(200, &["Nothing is stored"]);

    let received = Received::new("{}");
    ship(received.on(&store.pool), "failing").await.unwrap_err();
    site.get("/message?id=failing").await.has(200, &["failed 1 time"]);
    let rates = Operator::new(&store.pool).rates(Table::Plain, 10, 30).await.unwrap();
    let sums: Vec<_> = rates
        .iter()
        .map(|rate| (&*rate.consumer, rate.claims[25..].iter().sum::<u64>()))
        .collect();
    assert_eq!(sums, [("billing", 1), ("revenue", 1), ("shipping", 2)]);
}

#[tokio::test]
async fn pages_explain_a_missing_table_or_an_unavailable_database() {
    let fixture = Fixture::<Db>::new().await;
    let pool = fixture.pool(2).await;
    let site = Site::of(Console::new(&pool)).await;
    site.wait_for("/", "The claims table is missing").await;
    site.get("/message?id=a").await.has(503, &["idem migrate"]);
    site.get("/letters").await.has(503, &["idem migrate --letters"]);
    site.get("/effects").await.has(503, &["idem migrate --letters"]);
    site.get("/outbox").await.has(503, &["idem migrate --outbox"]);
    pool.close().await;
    site.get("/letters").await.has(503, &["The database is unavailable"]);
    site.wait_for("/", "The database is unavailable").await;
}
