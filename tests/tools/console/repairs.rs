//! Repairs after a bad release, through both tools: each changes exactly what it has shown.

use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use idem::effects::{Call, Effect, EffectKey, Failed, Provider, Settled, Status};
use idem::failures::Filter;
use idem::inbox::Queue;
use idem::operator::{Actions, Settlement};
use idem::replicas::{self, Presence};
use idem::{Claimed, Delivery, Event};
use idem_console::Console;
use serde_json::json;

use super::Db;
use super::rows_read::rows_read;
use crate::fronts::has;
use crate::http::Site;
use crate::pauses::{report, report_consumers};
use crate::run::Answer;
use crate::store::Store;

const PAYMENTS: Provider = Provider::keyed(Duration::from_hours(24)).timeout(Duration::from_mins(10));

/// Delivers a message whose release computes this amount, while the provider answers 503. Returns the key of its call.
pub(super) async fn charge(store: &Store<Db>, message: &str, amount: u32) -> EffectKey {
    let sent = Mutex::new(None);
    let effect = Effect::new("charge", PAYMENTS, &amount, async |call: Call<u32>| {
        *sent.lock().unwrap() = Some(call.key);
        Err::<String, _>(Failed::unknown(format!("503 for {message}")))
    });
    let delivery = Delivery::of("billing", message);
    delivery.effect(&store.pool, effect).await.unwrap_err();
    sent.into_inner().unwrap().unwrap()
}

pub(super) async fn let_timeouts_pass(store: &Store<Db>) {
    let update = "UPDATE idem_effects SET ends_at = ends_at - 600000, first_at = first_at - 600000";
    store.execute(update).await;
}

async fn status(store: &Store<Db>, key: EffectKey) -> Status {
    store.ledger.show(&key).await.unwrap().unwrap().status
}

async fn process(store: &Store<Db>, delivery: Delivery<'_>) -> bool {
    match delivery.claim(&store.pool).await {
        Ok(Claimed::Fresh(claim)) => claim.commit().await.is_ok(),
        _ => false,
    }
}

/// Adds messages to the inbox `shop`. With a handler, they are copies for it.
pub(super) async fn add_messages(store: &Store<Db>, prefix: &str, count: u32, handler: &str) {
    let queue = Queue::new(&store.pool, "shop");
    queue.migrate().await.unwrap();
    let jobs = (0..count).map(|number| (format!("{prefix}-{number}"), Event::new("paid", &())));
    let mut tx = idem::begin(&store.pool).await.unwrap();
    queue.send_all(&mut tx, jobs).await.unwrap();
    tx.commit().await.unwrap();
    let update = format!("UPDATE idem_inbox SET handler = '{handler}' WHERE message_id LIKE '{prefix}-%'");
    store.execute(&update).await;
}

/// Makes the message `id` of the inbox look as if `billing` retried it under this key.
async fn note_retry(store: &Store<Db>, id: &str, key: &str) {
    let insert = format!(
        "INSERT INTO idem_attempts (consumer, message_id, version, failures, first_at, last_at) \
           VALUES ('billing', '{key}', '-', 1, 1, 1); \
         INSERT INTO idem_errors (consumer, message_id, version, received_id, failed_at, due_at, error) \
           VALUES ('billing', '{key}', '-', '{id}', 1, 1, '')"
    );
    store.execute(&insert).await;
}

fn run(store: &Store<Db>, arguments: &[&str]) -> Answer {
    let mut command = crate::run::command(arguments);
    command.args(["--url", &store.url()]).output().unwrap().into()
}

#[tokio::test]
async fn p13_an_unanswered_call_is_settled_as_not_done_only_at_rest_and_is_then_built_afresh() {
    let store = Store::<Db>::new().await;
    report(&store, "shop", &["orders"], Presence::Running).await;
    let console = Site::of(Console::new(&store.pool)).await;
    let first = charge(&store, "inv-1", 50_000).await;
    let second = charge(&store, "inv-2", 50_000).await;
    let settle = format!("effects settle {first} --not-done --yes");
    let question = format!("/effects/{second}/settle?as=not+done");

    store.idem(&settle).fails(1, &["first pause the handler"]);
    console.get(&question).await.has(409, &["pause the handler"]);
    has(
        &store.idem("pause --handler billing").done(),
        &["2 unanswered calls will be repeated"],
    );
    store.idem(&settle).fails(1, &["the provider's timeout"]);
    console.get(&question).await.has(409, &["timeout"]);

    let_timeouts_pass(&store).await;
    store.idem(&settle).done();
    let resumed = console.post("/resume", "service=shop&handler=billing").await;
    let notice = console.get(resumed.header("location")).await;
    notice.has(200, &["1 unanswered call will be repeated"]);
    console.get(&question).await.has(409, &["pause the handler"]);
    store.idem("pause orders").done();
    let form = console.get(&question).await.has(200, &["happens twice"]).form();
    console
        .post(&format!("/effects/{second}/settle"), &form)
        .await
        .has(303, &[]);

    for (message, old) in [("inv-1", first), ("inv-2", second)] {
        let new = charge(&store, message, 500).await;
        let new = store.ledger.show(&new).await.unwrap().unwrap();
        assert_eq!((&*new.request, status(&store, old).await), ("500", Status::Replaced));
        let settled = store.ledger.show(&old).await.unwrap().unwrap();
        assert!(new.first_at >= settled.first_at, "{new:?} is dated before {settled:?}");
        assert!(new.first_at + Duration::from_mins(5) > SystemTime::now(), "{new:?}");
    }
}

#[tokio::test]
async fn p13_an_http_requests_call_is_not_settled_as_not_done_while_it_may_be_under_way() {
    let store = Store::<Db>::new().await;
    let console = Site::of(Console::new(&store.pool)).await;
    let key = charge(&store, "inv-1", 500).await;
    let as_for_a_request = "UPDATE idem_effects SET fingerprint = 'request:digest'";
    store.execute(as_for_a_request).await;

    let settle = format!("effects settle {key} --not-done --yes");
    let refusal = ["the provider's timeout", "for another 10 minutes"];
    store.idem(&settle).fails(1, &refusal);
    let question = console.get(&format!("/effects/{key}/settle?as=not+done")).await;
    question.has(409, &refusal[1..]);
    assert_eq!(status(&store, key).await, Status::Unanswered);

    // Nothing redelivers a request, so its handler needs no pause.
    let_timeouts_pass(&store).await;
    store.idem(&settle).done();
    assert_eq!(status(&store, key).await, Status::NotDone);
}

#[tokio::test]
async fn p13_settling_many_calls_takes_only_those_of_dead_or_dropped_messages_while_the_handler_runs() {
    let store = Store::<Db>::new().await;
    add_messages(&store, "evt", 2, "billing").await;
    let mut keys = Vec::new();
    for (id, key) in [("evt-0", "dropped"), ("evt-1", "waiting"), ("evt-2", "dead")] {
        keys.push(charge(&store, key, 50_000).await);
        note_retry(&store, id, key).await;
    }
    store.give_up("dead", b"{}", "503").await;
    has(&store.idem("inbox list").done(), &["evt-0 (key dropped)"]);
    has(
        &store.idem("inbox drop --id evt-0 --dry-run").done(),
        &["evt-0 (key dropped) for billing"],
    );
    store.idem("inbox drop --id evt-0 --yes").done();
    assert!(!store.idem("show billing dropped").stderr.contains("being retried"));
    assert!(store.idem("show billing waiting").stderr.contains("being retried"));
    let_timeouts_pass(&store).await;

    let many = "effects settle --not-done --handler billing";
    store.idem(many).fails(2, &["--status"]);
    store.idem(&format!("{many} --status unanswered")).fails(2, &["--yes"]);
    let answer = store.idem(&format!("{many} --status unanswered --yes"));
    assert_eq!(answer.code, 1, "{answer:?}");
    let skipped = format!("skipped {}", keys[1]);
    let parts = [
        "503 for dropped",
        "503 for dead",
        "happens twice",
        "settled 2 calls",
        &skipped,
    ];
    has(&answer.stdout, &parts);
    for (key, expected) in keys
        .into_iter()
        .zip([Status::NotDone, Status::Unanswered, Status::NotDone])
    {
        assert_eq!(status(&store, key).await, expected);
    }
}

#[tokio::test]
async fn p23_settling_a_call_does_not_read_other_messages_dead_letters() {
    let store = Store::<Db>::new().await;
    let key = charge(&store, "inv-1", 500).await;
    store.give_up("inv-1", b"{}", "503").await;
    let_timeouts_pass(&store).await;
    let letter = |number: u32| {
        let consumer = if number.is_multiple_of(2) { "billing" } else { "mail" };
        format!("('{consumer}', 'other-{number}', 'dead', 1, 1, '', '', '', '')")
    };
    let letters: Vec<String> = (0..5000).map(letter).collect();
    let columns = "consumer, message_id, state, first_at, last_at, error_group, error, headers, payload";
    let insert = format!(
        "INSERT INTO idem_dead_letters ({columns}) VALUES {}",
        letters.join(", ")
    );
    store.execute(&insert).await;

    let pool = store.pool_of_one().await;
    let actions = Actions::new(&pool, "tests");
    let before = rows_read(&pool, "idem_dead_letters").await;
    let plan = actions.plan_settlement(key).await.unwrap();
    actions.apply_settlement(&plan, &Settlement::NotDone).await.unwrap();
    let read = rows_read(&pool, "idem_dead_letters").await - before;
    assert!(read < 1000, "{read} rows were read");
    assert_eq!(plan.letters.len(), 1);
    assert_eq!(store.states().await[..2], ["1 replay", "2 dead"]);
}

#[tokio::test]
async fn forgetting_a_period_removes_only_the_handlers_processed_claims_in_it() {
    let store = Store::<Db>::new().await;
    idem::migrate(&store.pool).await.unwrap();
    let keys: Vec<String> = (0..450).map(|number| format!("lost-{number}")).collect();
    let rows: Vec<String> = keys.iter().map(|key| format!("('billing', '{key}')")).collect();
    let insert = "INSERT INTO processed_messages (consumer, message_id) VALUES";
    let others = "('billing', '|order'), ('mail', 'lost-0'), ('billing', 'before'), ('billing', 'after')";
    store.execute(&format!("{insert} {}, {others}", rows.join(", "))).await;
    store.give_up("dropped", b"{}", "no").await;
    store.letters.discard(&Filter::all()).await.unwrap();
    store.give_up("dead", b"{}", "no").await;
    // The days are far enough apart for any time zone.
    let dates = "UPDATE processed_messages SET processed_at = '2026-03-10 12:00:00'; \
        UPDATE processed_messages SET processed_at = '2026-03-05 12:00:00' WHERE message_id = 'before'; \
        UPDATE processed_messages SET processed_at = '2026-03-15 12:00:00' WHERE message_id = 'after'";
    store.execute(dates).await;

    let forget = "forget billing --since 2026-03-08 --until 2026-03-12";
    store.idem("forget billing --since 2026-03-08").fails(2, &["--until"]);
    store
        .idem("forget billing --since 2h --until 2037-01-01 --yes")
        .fails(2, &["in the past"]);
    store.idem(forget).fails(2, &["--yes"]);
    let listed = store.idem(&format!("{forget} --dry-run")).done();
    let parts = [
        "lost-449 lost-45",
        "450 claims",
        "processed correctly",
        "2 claims of dead or dropped",
        "1 claim of business",
    ];
    has(&listed, &parts);

    assert_eq!(store.idem(&format!("{forget} --yes --json")).json()["removed"], 450);
    let with_option = "forget --handler billing --since 2026-03-08 --until 2026-03-12 --business --yes --json";
    assert_eq!(store.idem(with_option).json()["keys"], json!(["|order"]));
    for key in ["before", "after", "dead", "dropped"] {
        assert!(!process(&store, Delivery::of("billing", key)).await, "{key}");
    }
    assert!(!process(&store, Delivery::of("mail", "lost-0")).await);
    assert!(process(&store, Delivery::of("billing", "lost-0")).await);

    assert!(process(&store, Delivery::of("stock", "sku").version(3)).await);
    store
        .idem("forget stock --since 1h --until 0s --yes")
        .fails(1, &["has a `version`"]);
}

#[tokio::test]
async fn forgetting_a_period_removes_claims_whatever_characters_their_keys_have() {
    let store = Store::<Db>::new().await;
    idem::migrate(&store.pool).await.unwrap();
    let keys = ["zoë", "it's", "back\\slash", "🧾 1"];
    for key in keys {
        assert!(process(&store, Delivery::of("billing", key)).await, "{key}");
    }
    let backdate = "UPDATE processed_messages SET processed_at = '2026-03-10 12:00:00'";
    store.execute(backdate).await;
    let forget = "forget billing --since 2026-03-08 --until now --yes --json";
    assert_eq!(store.idem(forget).json()["removed"], 4);
    for key in keys {
        assert!(process(&store, Delivery::of("billing", key)).await, "{key}");
    }
}

#[tokio::test]
async fn the_lists_of_waiting_messages_and_of_effects_continue_after_their_last_row() {
    let store = Store::<Db>::new().await;
    add_messages(&store, "evt", 3, "billing").await;
    for message in ["a", "b", "c"] {
        charge(&store, message, 500).await;
    }
    for (command, rows) in [("inbox", "messages"), ("effects", "effects")] {
        let page = |options: &str| store.idem(&format!("{command} list --json {options}")).json();
        let first = page("--limit 2");
        let next = first["next_after"].to_string().replace('"', "");
        let second = page(&format!("--limit 2 --after {next}"));
        assert_eq!(second[rows], json!([page("--limit 3")[rows][2]]));
        assert!(second["next_after"].is_null(), "{second}");
    }
    store
        .idem("inbox drop --id none --yes")
        .fails(1, &["no waiting message matches"]);
}

#[tokio::test]
async fn the_group_without_a_handler_is_listed_and_dropped_without_other_handlers_copies() {
    let store = Store::<Db>::new().await;
    add_messages(&store, "order", 10, "shipping").await;
    add_messages(&store, "noise", 58, "").await;
    let console = Site::of(Console::new(&store.pool)).await;
    let inbox = console.get("/inbox").await;

    let first_page = console.get(&inbox.link("58 messages in ")).await;
    assert!(!first_page.has(200, &[">noise-49<"]).body.contains(">order-"));
    let second_page = console.get(&first_page.link("Next page")).await;
    assert!(!second_page.has(200, &[">noise-57<"]).body.contains(">noise-49<"));

    // The group without a handler comes first.
    let question = console.get(&inbox.link("Drop…")).await;
    let form = question.has(200, &["Drop 58 messages?", ">noise-0<"]).form();
    console.post("/inbox/drop", &form).await.has(303, &[]);
    assert_eq!(store.idem("inbox status --json").json()["groups"][0]["messages"], 10);
}

#[tokio::test]
async fn each_link_of_a_handler_to_the_inbox_lists_the_messages_that_it_counts() {
    let store = Store::<Db>::new().await;
    add_messages(&store, "noise", 10, "").await;
    add_messages(&store, "order", 8, "").await;
    add_messages(&store, "parcel", 10, "shipping").await;
    add_messages(&store, "retry", 3, "billing").await;
    let retype = "UPDATE idem_inbox SET topic = 'viewed' WHERE message_id LIKE 'noise-%'";
    store.execute(retype).await;

    let mut handler = replicas::Handler::default();
    handler.consumer = "billing".into();
    handler.patterns = vec!["paid".into()];
    let mut inbox = replicas::Consumer::default();
    inbox.name = "shop".into();
    inbox.queue = "idem_inbox shop".into();
    inbox.handlers = vec![handler];
    report_consumers(&store, "shop", vec![inbox], Presence::Running).await;

    let console = Site::of(Console::new(&store.pool)).await;
    let page = console.get("/handler?name=billing").await;
    for (count, prefix) in [(8, ">order-"), (3, ">retry-")] {
        let list = console.get(&page.link(&format!("{count} messages in the inbox"))).await;
        let times = |text: &str| list.body.matches(text).count();
        assert_eq!((times(prefix), times("/inbox/drop?position=")), (count, count));
    }
}

#[tokio::test]
async fn a_drop_of_dead_letters_names_those_that_it_leaves_out() {
    let store = Store::<Db>::new().await;
    for key in ["a", "b", "c"] {
        store.give_up(key, b"{}", "no").await;
    }
    store.letters.replay(&Filter::all().ids([2])).await.unwrap();
    let console = Site::of(Console::new(&store.pool)).await;
    let question = console.wait_for("/letters/drop?all=1", "Drop 2 dead letters?").await;
    question.has(200, &["leaves out 1 dead letter marked for replay", ">#2<"]);
}

#[tokio::test]
async fn the_overview_counts_a_handlers_dead_letters_and_not_its_claims() {
    let store = Store::<Db>::new().await;
    store.give_up("dropped", b"{}", "no").await;
    store.letters.discard(&Filter::all()).await.unwrap();
    for _ in 0..4 {
        let received = idem::Received::new("{");
        store.letters.put_without_key("orders", &received, "no").await.unwrap();
    }
    let console = Site::of(Console::new(&store.pool)).await;
    let overview = console.wait_for("/", "class=\"failed\">4 dead letters").await;
    assert!(
        !overview.body.contains("class=\"failed\">1 dead letter"),
        "{overview:?}"
    );
}

#[tokio::test]
async fn an_effect_is_not_called_stranded_during_its_replay_or_not_done_after_its_refund() {
    let store = Store::<Db>::new().await;
    let key = store.charge("charge", "inv-1", Some("ch_1")).await;
    store.give_up("inv-1", b"{}", "no").await;
    store.letters.replay(&Filter::all()).await.unwrap();
    let console = Site::of(Console::new(&store.pool)).await;
    let page = format!("/effects/{key}");
    console.get(&page).await.has(200, &[">in flight<"]);
    assert_eq!(store.ledger.needing_attention().await.unwrap(), []);

    assert_eq!(store.ledger.settle_undone(&key).await.unwrap(), Settled::Now);
    console.get(&page).await.has(200, &[">undone<"]);
}

#[tokio::test]
async fn erase_and_send_refuse_keys_that_come_with_a_files_stray_characters() {
    let store = Store::<Db>::new().await;
    idem::migrate(&store.pool).await.unwrap();
    let insert = "INSERT INTO processed_messages (consumer, message_id, result) \
        VALUES ('billing', 'a', '1'), ('billing', 'b', '2'), ('billing', 'c', '3')";
    store.execute(insert).await;
    let answer = run(&store, &["erase", "\u{feff}a\r", "b\r", "c", "--yes"]);
    assert_eq!(answer.code, 1, "{answer:?}");
    has(
        &answer.stdout,
        &["erased 1 stored result", "again with `a`", "again with `b`"],
    );
    let rest = store.idem("erase a b unknown --yes").done();
    has(&rest, &["erased 2 stored results", "stored under `unknown`"]);

    Queue::new(&store.pool, "shop").migrate().await.unwrap();
    for id in ["\u{feff}evt-1", "evt-1 ", "evt-1\r"] {
        let sent = run(&store, &["send", "shop", "--id", id, "paid", "{}"]);
        sent.fails(2, &["`--id evt-1`"]);
    }
}

#[tokio::test]
async fn a_table_called_outbox_that_is_not_idems_is_named_as_the_cause() {
    let store = Store::<Db>::new().await;
    let replace = "DROP TABLE outbox; DROP TABLE idem_outbox_blocks; DROP TABLE idem_outbox_sent; \
        CREATE TABLE outbox (id integer, payload text)";
    store.execute(replace).await;
    let error = store.outbox.migrate().await.unwrap_err();
    has(
        &idem::internal::describe(&error),
        &["is not idem's", "a schema of its own"],
    );
    store.idem("migrate --outbox").fails(4, &["a schema of its own"]);
}
