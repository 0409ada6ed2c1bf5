//! What the overview and `idem status` make of the processes' reports. The suite `replicas` tests the reports themselves.

use std::time::Instant;

use idem::DeadLetters;
use idem::internal::Member;
use idem::replicas::{Consumer, Handler, Load, Note, Part, Presence, Report, Requests, WebhookRoute};
use idem_console::Console;
use idem_tests::Fixture;
use sqlx::{PgPool, Postgres};

use crate::fronts::has;
use crate::http::Site;
use crate::run::{Answer, command};

fn member(pool: &PgPool) -> Member<Postgres> {
    let handler = |number| {
        let mut handler = Handler::default();
        handler.consumer = format!("handler-{number}");
        handler.patterns = vec![format!("orders.{number}")];
        handler
    };
    let mut consumer = Consumer::default();
    consumer.name = "orders".into();
    consumer.handlers = (0..10).map(handler).collect();
    Member::new(pool, "shop", vec![consumer])
}

fn report(change: fn(&mut Part, Note)) -> Report {
    let mut note = Note::default();
    note.reason = "<b>the cause</b>".into();
    note.seconds = 720;
    let mut part = Part::default();
    part.name = "consumer orders".into();
    change(&mut part, note);
    let mut load = Load::default();
    load.consumer = "orders".into();
    load.backlog = Some(500);
    let mut report = Report::default();
    report.program = Some("nightly-export".into());
    report.parts = vec![part];
    report.loads = vec![load];
    report
}

#[tokio::test]
async fn p20_the_overview_and_status_say_whether_processes_are_absent_stalled_or_stopped() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(3).await;
    DeadLetters::new(&pool).migrate().await.unwrap();
    let site = Site::of(Console::new(&pool)).await;
    let both_say = async |words: &[&str]| {
        for word in words {
            site.wait_for("/", word).await;
        }
        let status = command(&["status", "--url", &fixture.url]).output().unwrap();
        has(&Answer::from(status).done(), words);
    };
    both_say(&[
        "Nothing in the tables needs attention",
        "No process reports to this database",
    ])
    .await;

    let member = member(&pool);
    let stall = report(|part, note| part.stall = Some(note));
    member.report(Presence::Running, &stall).await.unwrap();
    site.wait_for("/", "&lt;b&gt;the cause")
        .await
        .has(200, &["500 messages waiting"]);
    let hidden = Site::of(Console::new(&pool).hide_data()).await;
    assert!(!hidden.wait_for("/", "stalled for").await.body.contains("the cause&lt;"));
    member.report(Presence::Running, &stall).await.unwrap();
    both_say(&["stalled for 12m", " in 1 process", "the cause", "500", "nightly-export"]).await;

    let loss = report(|part, note| part.loss = Some(note));
    member.report(Presence::Stopped, &loss).await.unwrap();
    both_say(&["The broker dropped messages", "No process runs"]).await;
    site.post("/dismiss", "").await.has(303, &[]);
    both_say(&["Nothing in the tables needs attention"]).await;
}

#[tokio::test]
async fn p20_during_a_brief_outage_the_overview_neither_asks_for_attention_nor_says_that_all_is_healthy() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(3).await;
    DeadLetters::new(&pool).migrate().await.unwrap();
    let site = Site::of(Console::new(&pool)).await;
    let member = member(&pool);

    let outage = report(|part, mut note| {
        note.is_outage = true;
        note.handler = Some("handler-3".into());
        note.seconds = 20;
        part.stall = Some(note);
    });
    member.report(Presence::Running, &outage).await.unwrap();
    let page = site.wait_for("/", "Nothing needs attention yet").await;
    assert!(!page.body.contains("is healthy"));

    member.report(Presence::Running, &report(|_, _| ())).await.unwrap();
    site.wait_for("/", "Every process that reports is healthy").await;
}

#[tokio::test]
async fn the_overview_does_not_count_dead_letters_as_applied_messages() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(3).await;
    let letters = DeadLetters::new(&pool);
    letters.migrate().await.unwrap();
    for number in 0..23 {
        let delivery = idem::Delivery::of("billing", number);
        letters.put(delivery, &idem::Received::new("{}"), "no").await.unwrap();
    }
    // All claims have to fall into the same minute.
    let claims = "INSERT INTO processed_messages (consumer, message_id) VALUES ('billing', 'a'), ('billing', 'b'); \
        UPDATE processed_messages SET processed_at = now()";
    sqlx::raw_sql(claims).execute(&pool).await.unwrap();
    let site = Site::of(Console::new(&pool)).await;
    let page = site.wait_for("/", "class=\"rate\"").await;
    page.has(200, &["2 applied, ", "23 dead letters, "]);
}

/// ```text
/// ./test.sh cargo test --workspace --all-features --test console -- --ignored --nocapture a_hundred
/// ```
#[tokio::test]
#[ignore = "a measurement"]
async fn measures_the_overviews_response_time_with_a_hundred_processes() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(5).await;
    DeadLetters::new(&pool).migrate().await.unwrap();
    let members: Vec<_> = (0..100).map(|_| member(&pool)).collect();
    let site = Site::of(Console::new(&pool)).await;
    let mut times = Vec::new();
    for _ in 0..9 {
        for member in &members {
            let stall = report(|part, note| part.stall = Some(note));
            member.report(Presence::Running, &stall).await.unwrap();
        }
        let began = Instant::now();
        site.get("/").await.has(200, &["100 running"]);
        times.push(began.elapsed());
    }
    times.sort_unstable();
    println!("the overview takes {:.0?}, and at most {:.0?}", times[4], times[8]);
}

#[tokio::test]
async fn p21_the_overview_shows_handler_declarations_and_changes_with_html_escaped() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(3).await;
    DeadLetters::new(&pool).migrate().await.unwrap();
    let records = r#"
        INSERT INTO idem_declarations (consumer, version, revision, record) VALUES ('billing', 1, 0, '{
            "owner": { "namespace": "shop", "others": ["laptop"] },
            "entries": [{ "declaration": { "function": "shop::bill", "keys": { "key": "<b>Json.id</b>" } } }]
        }');
        INSERT INTO idem_changes VALUES
            ('billing:000000000001', 'another key', 0, 1, 'ann'),
            ('billing:000000000002', 'a split', 4000000000000, NULL, NULL)"#;
    sqlx::raw_sql(records).execute(&pool).await.unwrap();
    let site = Site::of(Console::new(&pool)).await;
    for words in [
        "shop::bill(key = &lt;b&gt;Json.id&lt;/b&gt;)",
        "billing:000000000001",
        "idem accept billing:000000000002",
        "share handlers or the outbox",
    ] {
        site.wait_for("/", words).await;
    }

    let lengthen = "UPDATE idem_declarations SET record = replace(record, 'Json.id', repeat('Json.id ', 50))";
    sqlx::raw_sql(lengthen).execute(&pool).await.unwrap();
    let status = Answer::from(command(&["status", "--url", &fixture.url]).output().unwrap()).done();
    let declaration = status.lines().find(|line| line.contains("shop::bill")).unwrap();
    assert!(declaration.chars().count() <= 120, "{status}");
}

#[tokio::test]
async fn p16_the_overview_flags_rejected_webhooks_until_their_route_accepts_a_webhook() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(3).await;
    DeadLetters::new(&pool).migrate().await.unwrap();
    let site = Site::of(Console::new(&pool)).await;
    let member = member(&pool);
    let concerns_after = async |outcomes: &[(&str, u64)]| {
        let mut route = WebhookRoute::default();
        route.route = "/<b>stripe".into();
        for &(outcome, seconds) in outcomes {
            let mut requests = Requests::default();
            requests.outcome = outcome.into();
            requests.count = 100;
            requests.seconds = seconds;
            route.requests.push(requests);
        }
        let mut report = report(|_, _| {});
        report.webhooks.push(route);
        member.report(Presence::Running, &report).await.unwrap();
        let concerns = idem_console::concerns(&pool).await;
        concerns
            .iter()
            .filter(|concern| concern.kind == "refused_webhooks")
            .count()
    };
    assert_eq!(concerns_after(&[("no_signature", 5)]).await, 0);
    assert_eq!(concerns_after(&[("wrong_signature", 4000)]).await, 0);
    assert_eq!(concerns_after(&[("wrong_signature", 60), ("accepted", 5)]).await, 0);
    assert_eq!(concerns_after(&[("malformed", 60), ("accepted", 5)]).await, 1);
    assert_eq!(concerns_after(&[("wrong_signature", 5), ("accepted", 60)]).await, 1);

    let page = site.wait_for("/", "100 requests with a wrong signature").await;
    page.has(
        200,
        &["id=\"webhooks\"", "/&lt;b&gt;stripe", "wrong signature", "accepted"],
    );
    let status = command(&["status", "--url", &fixture.url]).output().unwrap();
    has(&Answer::from(status).done(), &["has refused 100 requests"]);
}

#[tokio::test]
async fn p20_the_alert_about_a_stuck_handler_leads_to_its_page_and_command_which_both_repeat_it() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(3).await;
    DeadLetters::new(&pool).migrate().await.unwrap();
    let site = Site::of(Console::new(&pool)).await;
    let member = member(&pool);
    let stuck = report(|part, _| {
        let note = serde_json::json!({ "seconds": 70, "handler": "send_mail", "consumer": "handler-3" });
        part.stall = Some(serde_json::from_value(note).unwrap());
    });
    member.report(Presence::Running, &stuck).await.unwrap();
    let update = "UPDATE idem_processes SET seen_at = seen_at + 3600000";
    sqlx::raw_sql(update).execute(&pool).await.unwrap();

    let page = site.wait_for("/", "has been stuck").await;
    let alert = page.body.split("id=\"consumers\"").next().unwrap();
    has(alert, &["/handler?name=handler-3", "lock"]);
    site.get("/handler?name=handler-3").await.has(200, &["has been stuck"]);
    assert!(!site.get("/handler?name=handler-4").await.body.contains("stuck"));

    let idem =
        |arguments: &[&str]| Answer::from(command(arguments).args(["--url", &fixture.url]).output().unwrap()).done();
    has(
        &idem(&["status"]),
        &[
            "`send_mail` (`handler-3` in commands)",
            "`idem status --handler handler-3`",
        ],
    );
    has(&idem(&["status", "--handler", "handler-3"]), &["has been stuck"]);
}

/// Reports a worker of this program, whose handler `mail` has this pattern.
async fn report_worker(pool: &PgPool, program: &str, pattern: &str, presence: Presence) {
    let mut consumer = Consumer::default();
    consumer.name = "orders".into();
    for (name, pattern) in [("book", "paid"), ("mail", pattern)] {
        let mut handler = Handler::default();
        handler.consumer = name.into();
        handler.patterns = vec![pattern.into()];
        consumer.handlers.push(handler);
    }
    let mut report = Report::default();
    report.program = Some(program.into());
    let member = Member::new(pool, "shop", vec![consumer]);
    member.report(presence, &report).await.unwrap();

    // A running one stays live however long the test takes.
    let later =
        sqlx::query("UPDATE idem_processes SET seen_at = seen_at + 3600000 WHERE id = $1 AND state = 'running'");
    later.bind(member.id()).execute(pool).await.unwrap();
}

#[tokio::test]
async fn p20_the_overview_and_status_show_each_programs_sets_of_routes_and_the_absent_programs() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(3).await;
    DeadLetters::new(&pool).migrate().await.unwrap();
    report_worker(&pool, "app", "mail.*", Presence::Stopped).await;
    sqlx::query("UPDATE idem_processes SET seen_at = seen_at - 3600000")
        .execute(&pool)
        .await
        .unwrap();
    report_worker(&pool, "app", "mail.urgent", Presence::Running).await;
    report_worker(&pool, "nightly", "<b>digest", Presence::Stopped).await;
    report_worker(&pool, "steady", "mail.steady", Presence::Running).await;

    let status = |options: &[&str]| {
        let output = command(&[&["status", "--url", &fixture.url], options].concat()).output();
        Answer::from(output.unwrap()).done()
    };
    let text = status(&[]);
    has(
        &text,
        &[
            "mail.* -> mail, paid -> book",
            "mail.urgent -> mail",
            "replaced",
            "nightly",
            "away",
        ],
    );
    assert!(!text.contains("mail.steady"), "{text}");

    let page = Site::of(Console::new(&pool)).await.wait_for("/", "Processes").await;
    page.has(200, &["mail.*", "mail.urgent", "replaced", "&lt;b&gt;digest", "away"]);
    assert!(!page.body.contains("mail.steady"));

    let json: serde_json::Value = serde_json::from_str(&status(&["--json"])).unwrap();
    let programs = json["programs"].as_array().unwrap();
    let mut listed = Vec::new();
    for program in programs {
        for set in program["route_sets"].as_array().unwrap() {
            listed.push(format!(
                "{} {} {}",
                program["program"], set["routes"][0]["pattern"], set["state"]
            ));
        }
    }
    let expected = [
        r#""app" "mail.urgent" "running""#,
        r#""app" "mail.*" "replaced""#,
        r#""nightly" "<b>digest" "away""#,
        r#""steady" "mail.steady" "running""#,
    ];
    assert_eq!(listed, expected);
}
