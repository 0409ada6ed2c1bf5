//! What the tools say agrees with the tables: their texts know of pauses, their counts match the lists that they link to, and
//! a timeline dates each failure.

use idem::failures::Filter;
use idem::replicas::Presence;
use idem::{DeadLetters, Delivery, Received};
use idem_console::Console;

use super::Db;
use super::repairs::{add_messages, charge, let_timeouts_pass};
use crate::fronts::has;
use crate::http::Site;
use crate::pauses::report;
use crate::store::Store;

async fn open() -> (Store<Db>, Site) {
    let store = Store::<Db>::new().await;
    report(&store, "shop", &["shop"], Presence::Running).await;
    let console = Site::of(Console::new(&store.pool)).await;
    (store, console)
}

#[tokio::test]
async fn p16_running_a_paused_handlers_messages_promises_no_poll() {
    let (store, console) = open().await;
    add_messages(&store, "evt", 2, "billing").await;
    let delay = "UPDATE idem_inbox SET due_at = due_at + 3600000, state = 'failed'";
    store.execute(delay).await;
    let run = "inbox run --handler billing --dry-run";
    has(&store.idem(run).done(), &["next poll"]);

    store.idem("pause --handler billing").done();
    let question = console.get("/inbox/run?handler=billing").await;
    for text in [&store.idem(run).done(), &question.body] {
        has(text, &["until you resume"]);
        assert!(!text.contains("next poll"), "{text}");
    }
    let ran = console.post("/inbox/run", &question.form()).await;
    let notice = console.get(ran.header("location")).await;
    assert!(!notice.has(200, &["Made 2 messages due"]).body.contains("next poll"));
}

#[tokio::test]
async fn p16_a_paused_handlers_marked_letters_do_not_ask_for_a_replayer() {
    let (store, console) = open().await;
    store.give_up("a", b"{}", "no").await;
    store.idem("dead replay --all").done();
    has(&store.idem("status").stdout, &["no replayer"]);

    store.idem("pause --handler billing").done();
    let letter = console.get("/letters/1").await;
    letter.has(200, &["until you resume"]);
    let list = console.get("/letters").await;
    for text in [&letter.body, &list.body, &store.idem("status").stdout] {
        assert!(!text.contains("replayer"), "{text}");
    }

    // Another handler's letters still need one.
    let other = Delivery::of("mail", "b");
    store.letters.put(other, &Received::new("{}"), "no").await.unwrap();
    store.idem("dead replay --handler mail").done();
    has(&store.idem("status").stdout, &["no replayer"]);
}

#[tokio::test]
async fn p16_a_dropped_messages_call_is_not_said_to_be_repeated() {
    let (store, console) = open().await;
    add_messages(&store, "evt", 2, "billing").await;
    for message in ["evt-0", "evt-1", "letter"] {
        charge(&store, message, 500).await;
    }
    store.give_up("letter", b"{}", "503").await;
    store.idem("dead drop --all --yes").done();
    store.idem("inbox drop --id evt-0 --yes").done();

    let repeated = ["1 unanswered call will be repeated"];
    has(&store.idem("pause --handler billing").done(), &repeated);
    let resumed = console.post("/resume", "service=shop&handler=billing").await;
    console.get(resumed.header("location")).await.has(200, &repeated);
}

#[tokio::test]
async fn p16_the_overviews_counts_link_to_lists_of_as_many_rows() {
    let (store, console) = open().await;
    add_messages(&store, "evt", 1, "billing").await;
    for message in ["evt-0", "lost"] {
        charge(&store, message, 500).await;
    }
    let_timeouts_pass(&store).await;
    let_timeouts_pass(&store).await;
    for key in ["marked", "dead"] {
        store.give_up(key, b"{}", "no").await;
    }
    store.letters.replay(&Filter::all().ids([1])).await.unwrap();

    let overview = console.wait_for("/", "1 effect got no answer").await;
    overview.has(200, &["1 dead letter in"]);
    let effects = console.get(&overview.link("Settle effects")).await;
    assert!(!effects.has(200, &[">lost<"]).body.contains(">evt-0<"));
    let letters = console.get(&overview.link("Review dead letters")).await;
    assert!(!letters.has(200, &["/letters/2\""]).body.contains("/letters/1\""));
}

#[tokio::test]
async fn p16_a_timeline_dates_the_first_failure_of_a_letter_that_waits_or_was_replayed_or_dropped() {
    /// 2020-09-13 12:26:40 UTC.
    const LONG_AGO: i64 = 1_600_000_000_000;
    let (store, console) = open().await;
    for key in ["replayed", "dropped", "waiting"] {
        store.give_up(key, b"{}", "no").await;
    }
    let backdate = format!(
        "UPDATE idem_dead_letters SET first_at = {LONG_AGO}; \
         UPDATE processed_messages SET result = '!:given_up:1:{LONG_AGO}'"
    );
    store.execute(&backdate).await;

    store.idem("dead replay 1").done();
    let worker = DeadLetters::worker(&store.pool).on("billing", |letter| async move {
        let delivery = Delivery::of("billing", "replayed");
        delivery
            .once(letter.source(), async |_| Ok::<_, idem::Error>(()))
            .await
            .map(drop)
    });
    worker.run_once().await.unwrap();
    store.idem("dead drop 2 --yes").done();
    assert_eq!(store.states().await, ["3 dead"]);

    for key in ["replayed", "dropped", "waiting"] {
        let page = console.get(&format!("/message?id={key}")).await;
        page.has(200, &["first failed", "2020-09-13 12:26:40"]);
        assert_eq!(page.body.matches("first failed").count(), 1, "{page:?}");
    }
    assert_eq!(
        store.idem("history --json").json()["records"].as_array().unwrap().len(),
        2
    );
}
