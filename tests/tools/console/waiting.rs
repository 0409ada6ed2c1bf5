//! What the overview, the inbox's page, `idem` and the health routes say about waiting messages.

use std::process::Stdio;
use std::time::{Duration, SystemTime};

use idem::error::Marked;
use idem::inbox::{Filter, State};
use idem::{Event, Tx, idempotent};
use idem_console::{Access, Concern, Console};
use idem_consume::service::MessageId;
use idem_consume::{Inbox, Service};
use sqlx::{PgPool, Postgres};

use crate::fronts::has;
use crate::http::{Site, TOKEN};
use crate::run::run;
use crate::store::Store;
use crate::until;

#[idempotent(key = "id", consumer = "postcards", attempts = 5, retain = "forever")]
async fn post(tx: &mut Tx<'_, Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(&mut **tx).await?;
    // With the delay, the copy that has met the outage is not taken again while a test looks at it.
    let outage = Marked::outage("no answer for ann@example.org");
    Err(outage.retry_after(Duration::from_hours(1)).into())
}

async fn store() -> Store<Postgres> {
    let store = Store::<Postgres>::new().await;
    Inbox::new(&store.pool, "post").migrate().await.unwrap();
    store
}

async fn send(store: &Store<Postgres>, id: &str, event: Event) {
    let mut tx = store.pool.begin().await.unwrap();
    Inbox::new(&store.pool, "post").send(&mut tx, id, event).await.unwrap();
    tx.commit().await.unwrap();
}

fn tomorrow() -> Event {
    Event::new("card", &()).not_before(SystemTime::now() + Duration::from_hours(24))
}

/// Runs a service whose only handler meets an outage, and visits its admin port and its console.
async fn during_an_outage(store: &Store<Postgres>, console: Console<Postgres>, visit: impl AsyncFnOnce(Site, Site)) {
    for number in 0..6 {
        let event = Event::new("card", &()).key(number % 3);
        send(store, &format!("card-{number}"), event).await;
    }
    let service = Service::new(&store.pool, "test")
        .consume(Inbox::new(&store.pool, "post").consumer().on("card", post))
        .waive("durability")
        // Services that name the same address share a server, and another test has `127.0.0.1:0`.
        .admin("localhost:0")
        .console(console, Access::token(TOKEN).unwrap());
    let monitor = service.monitor();
    let visit = async {
        let copies = Filter::all().handler("postcards");
        until("six copies, and no message", async || {
            let all = Filter::all().list(&store.pool, 100).await.unwrap();
            let has_message = all
                .iter()
                .any(|entry| entry.handler.is_none() && entry.state != State::Delayed);
            !has_message && copies.list(&store.pool, 100).await.unwrap().len() == 6
        })
        .await;
        until("the stall", async || monitor.health().to_string().contains("outage")).await;
        let origin = format!("http://{}", monitor.admin_address().unwrap());
        visit(Site::at(origin.clone()), Site::at(origin + "/console")).await;
    };
    Box::pin(service.run_until(visit)).await.unwrap();
}

#[tokio::test]
async fn p20_an_outage_is_reported_as_one_problem_with_the_same_counts_on_every_page() {
    let store = store().await;
    for id in ["delayed", "orphan-1", "orphan-2"] {
        send(&store, id, tomorrow()).await;
    }
    let orphans = "UPDATE idem_inbox SET handler = 'removed', state = 'ready', due_at = 1, waits_from = 1 WHERE id > 1";
    store.execute(orphans).await;
    during_an_outage(&store, Console::new(&store.pool), async |_, console| {
        // The process has reported its stall by then.
        console.wait_for("/", "waits for an outage to end").await;
        let overview = console.wait_for("/", "An outage is delaying").await;
        overview.has(
            200,
            &["An outage is delaying 6 messages", "8 messages waiting", "1 delayed"],
        );
        assert!(!overview.body.contains("has been stalled"), "{overview:?}");
        let handlers = console.wait_for("/", " to retry").await;
        handlers.has(
            200,
            &["<li class=\"rate\"><strong><a href=\"/console/handler?name=postcards\">"],
        );

        let inbox = console.get("/inbox").await;
        inbox.has(200, &["8 waiting · 1 delayed"]);
        for page in ["/inbox?handler=removed", "/message?id=orphan-1"] {
            console.get(page).await.has(200, &["no process has this handler"]);
        }
        let status = store.idem("status --json").json();
        let concerns = status["attention"].as_array().unwrap().iter();
        let kinds = concerns.map(|concern| concern["kind"].as_str().unwrap());
        let kinds: Vec<&str> = kinds.filter(|kind| *kind != "doctor").collect();
        assert_eq!(kinds, ["unhandled", "inbox_outage"]);
        assert_eq!(status["consumers"][0]["backlog"], 8);
        for line in ["inbox status", "inbox list"] {
            has(&store.idem(line).done(), &["ready (no process)"]);
        }
        store.idem("pause post --handler postcards").done();
        has(&store.idem("inbox status").done(), &["(paused)"]);
        console.get("/inbox").await.has(200, &[">paused<"]);
    })
    .await;
}

/// Two of the switches apply to a whole process, so the next test runs this one in processes of their own.
#[tokio::test]
async fn the_health_route_and_console_hide_message_data_according_to_the_hiding_option() {
    let Ok(switch) = std::env::var("IDEM_TEST_HIDE") else {
        return;
    };
    let store = store().await;
    let mut console = Console::new(&store.pool);
    match switch.as_str() {
        "all" => idem::observe::hide_data(),
        "keys" => idem::observe::hide_keys(),
        "console" => console = console.hide_data(),
        _ => {}
    }
    during_an_outage(&store, console, async |admin, console| {
        let health = admin.get("/healthz").await;
        health.has(503, &[]);
        assert!(!health.body.contains("ann@"), "{health:?}");
        let inbox = console.get("/inbox").await;
        let shows_data = ["none", "keys"].contains(&switch.as_str());
        assert_eq!(inbox.body.contains("ann@"), shows_data, "{inbox:?}");
    })
    .await;
}

#[test]
fn logs_hide_message_data_under_the_global_options_but_not_under_the_consoles_option() {
    // The processes run side by side, because each waits ten seconds for its stall.
    let cases = [("none", true), ("all", false), ("keys", false), ("console", true)];
    let children = cases.map(|(switch, is_logged)| {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        let command = command.args([
            "--exact",
            "waiting::the_health_route_and_console_hide_message_data_according_to_the_hiding_option",
        ]);
        let command = command
            .env("IDEM_TEST_HIDE", switch)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        (switch, is_logged, command.spawn().unwrap())
    });
    for (switch, is_logged, child) in children {
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "{switch}: {output:?}");
        let log = String::from_utf8(output.stderr).unwrap();
        assert_eq!(log.contains("ann@"), is_logged, "{switch}: {log}");
    }
}

/// They also work when the count of those messages fails.
#[tokio::test]
async fn pages_do_not_scan_all_delayed_messages() {
    const COLUMNS: &str = "version, queue, handler, message_id, topic, kind, list, is_started, is_redelivered, state, attempt, \
        due_at, sent_at, waits_from, size, headers, payload";
    let store = store().await;
    send(&store, "due", Event::new("card", &())).await;
    send(&store, "reminder", tomorrow()).await;
    // Reading a row beyond this id fails, as under a statement timeout.
    let fail_after =
        |id: u32| format!("CREATE OR REPLACE VIEW idem_inbox AS SELECT * FROM stored WHERE is_readable(id, {id})");
    let fill = format!(
        "INSERT INTO idem_inbox ({COLUMNS}) SELECT {COLUMNS} FROM idem_inbox, generate_series(1, 30000) WHERE id = 2; \
         ALTER TABLE idem_inbox RENAME TO stored; ANALYZE stored; \
         CREATE FUNCTION is_readable(id bigint, last bigint) RETURNS boolean LANGUAGE sql AS 'SELECT 1 / (id <= last)::int IS NOT NULL'; \
         {}",
        fail_after(11_000)
    );
    store.execute(&fill).await;
    // The planner would sort so small a table, and reads a large one in the index's order.
    let url = format!("{}&options[enable_sort]=off", store.url());
    let pool = PgPool::connect(&url).await.unwrap();
    let site = Site::of(Console::new(&pool)).await;
    site.get("/inbox").await.has(200, &["1 waiting · 10,000+ delayed"]);
    site.get("/inbox?inbox=post&state=ready").await.has(200, &["id=due"]);
    site.get("/inbox/drop?state=ready").await.has(200, &["Drop 1 message"]);
    assert_eq!(idem_console::concerns(&pool).await, []);

    store.execute(&fail_after(1000)).await;
    site.get("/inbox").await.has(200, &["could not be counted", "id=due"]);
    store.idem("status").done();
    store.execute(&fail_after(100_000)).await;
    has(&store.idem("inbox status").done(), &["30,001"]);
}

#[tokio::test]
async fn status_falls_back_to_an_estimate_if_its_count_query_is_cancelled() {
    let store = store().await;
    // The first query that reads a claim is cancelled.
    let slow = "INSERT INTO processed_messages (consumer, message_id) VALUES ('billing', 'a'); \
        CREATE SEQUENCE reads; \
        CREATE FUNCTION substr(key text, first int, length int) RETURNS text LANGUAGE plpgsql AS $$ BEGIN \
          IF nextval('reads') = 1 THEN RAISE query_canceled; END IF; \
          RETURN pg_catalog.substr(key, first, length); END $$";
    store.execute(slow).await;
    let path = format!("[search_path]={}", store.name());
    let url = store.url().replace(&path, &format!("{path},pg_catalog"));
    let status = run(&["status", "--json", "--url", &url]).json();
    assert_eq!(status["tables"][0]["is_estimate"], true);
}

#[tokio::test]
async fn p16_status_flags_a_message_queued_while_the_clock_was_ahead_until_an_operator_runs_it() {
    let store = store().await;
    send(&store, "card", tomorrow()).await;
    store.execute("UPDATE idem_inbox SET state = 'ready'").await;
    has(
        &store.idem("status").done(),
        &["clock has gone back", "idem inbox run --state postdated"],
    );
    store.idem("inbox run --state postdated --yes").done();
    assert_eq!(idem_console::concerns(&store.pool).await, []);
}

#[idempotent(key = "id", consumer = "stamps", attempts = 5, retain = "forever")]
async fn stamp(_: &mut Tx<'_, Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    if id.starts_with("endless") {
        std::future::pending::<()>().await;
    }
    Ok(())
}

/// Runs a service with both handlers until something of this kind needs attention. Returns all that does, and whether
/// the service was healthy then.
async fn until_concern(store: &Store<Postgres>, kind: &str, text: &str) -> (Vec<Concern>, bool) {
    let consumer = Inbox::new(&store.pool, "post").consumer();
    let consumer = consumer.stall_after(Duration::from_secs(2));
    let service = Service::new(&store.pool, "test")
        .consume(consumer.on("card", post).on("stamp", stamp))
        .waive("durability")
        .grace(Duration::from_secs(1));
    let monitor = service.monitor();
    let mut seen = (Vec::new(), false);
    let watch = until(kind, async || {
        seen = (idem_console::concerns(&store.pool).await, monitor.health().is_healthy());
        let is_wanted = |concern: &Concern| concern.kind == kind && concern.what.contains(text);
        seen.0.iter().any(is_wanted)
    });
    Box::pin(service.run_until(watch)).await.unwrap();
    seen
}

#[tokio::test]
async fn p22_a_long_call_needs_attention_under_its_handlers_name_but_leaves_the_service_healthy() {
    let store = store().await;
    send(&store, "endless-1", Event::new("stamp", &())).await;
    let (concerns, is_healthy) = until_concern(&store, "long_call", "`stamp`").await;
    assert!(is_healthy && concerns.len() == 1, "{concerns:?}");
    assert!(
        concerns[0].cause.as_ref().unwrap().contains("endless-1"),
        "{concerns:?}"
    );
    assert!(concerns[0].next_step.contains("`timeout`"), "{concerns:?}");
}

#[tokio::test]
async fn p22_a_stuck_handler_is_one_problem_under_its_own_name() {
    let store = store().await;
    for number in 0..20 {
        send(&store, &format!("endless-{number}"), Event::new("stamp", &())).await;
    }
    let (concerns, is_healthy) = until_concern(&store, "stalled", "The handler `stamp`").await;
    assert!(!is_healthy && concerns.len() == 1, "{concerns:?}");
    assert!(!concerns[0].next_step.contains("rarely helps"), "{concerns:?}");
}

#[tokio::test]
async fn p22_an_outage_that_holds_up_another_handler_names_both_and_on_lagging() {
    let store = store().await;
    send(&store, "card", Event::new("card", &()).key("ann")).await;
    send(&store, "stamp", Event::new("stamp", &()).key("ann")).await;
    for number in 0..4 {
        send(&store, &format!("card-{number}"), Event::new("card", &())).await;
    }
    let (concerns, _) = until_concern(&store, "inbox_outage", "`postcards`, which holds up `stamps`").await;
    assert!(
        concerns
            .iter()
            .any(|concern| concern.next_step.contains("`on_lagging`")),
        "{concerns:?}"
    );
}
