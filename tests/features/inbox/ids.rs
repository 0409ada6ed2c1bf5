//! Ids that are sent again, schedules, and what a wrong clock or an option must not switch off.

use std::time::{Duration, SystemTime};

use idem::inbox::{Filter, State as Waits};
use idem::operator::{Actions, InboxAction};
use idem::{Event, Policy, Pruner};
use idem_consume::inbox::Waiting;
use idem_consume::{Inbox, Service};
use idem_tests::consuming::until;
use sqlx::{AssertSqlSafe, Executor as _};

use super::Db;
use super::rows_read::rows_read;
use super::world::{Fault, Running, Script, World, book, mail, refusal};

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

fn in_days(days: u64) -> SystemTime {
    SystemTime::now() + Duration::from_hours(24 * days)
}

/// The start of the present minute, in milliseconds since 1970.
fn this_minute() -> i64 {
    let minutes = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() / 60;
    i64::try_from(minutes).unwrap() * MINUTE
}

/// The expression that ticks every day at this time's hour and minute.
fn daily(time: i64) -> String {
    format!("{} {} * * *", time % HOUR / MINUTE, time % DAY / HOUR)
}

impl World {
    async fn send_for(&self, id: &str, time: SystemTime) {
        let mut tx = idem::begin(&self.pool).await.unwrap();
        let event = Event::new("book", &()).not_before(time);
        self.inbox.send(&mut tx, id, event).await.unwrap();
        tx.commit().await.unwrap();
    }

    pub(super) async fn run_early(&self, state: Waits) {
        let actions = Actions::new(&self.pool, "tests");
        let filter = Filter::all().state(state);
        let plan = actions.plan_inbox(InboxAction::Run, &filter, 100).await.unwrap();
        actions.apply_inbox(&plan).await.unwrap();
    }

    /// A service that takes no message, so that the table shows every tick.
    fn idle_service(&self) -> Service<Db, Script> {
        let consumer = self.inbox.consumer();
        consumer.control().pause();
        self.service(consumer.on("#", book))
    }

    /// Stores how far an expression has come. An earlier release leaves `seen` at 0.
    async fn store_schedule(&self, kind: &str, cron: &str, last: i64, seen: i64) {
        let row = format!("('schedule billing {kind} {cron}', 0, {last}, {seen})");
        self.execute(&format!(
            "INSERT INTO idem_leases (name, owner, token, ends_at) VALUES {row}"
        ))
        .await;
    }

    async fn last_tick(&self, kind: &str, cron: &str) -> i64 {
        let select = format!("SELECT token FROM idem_leases WHERE name = 'schedule billing {kind} {cron}'");
        let value = sqlx::query_scalar(AssertSqlSafe(select)).fetch_optional(&self.pool);
        value.await.unwrap().unwrap_or(0)
    }

    async fn ticks_of(&self, kind: &str) -> usize {
        self.entries().await.iter().filter(|entry| entry.topic == kind).count()
    }
}

#[tokio::test]
async fn p19_a_delayed_message_can_be_rescheduled_until_a_consumer_fetches_it() {
    let world = World::new().await;
    let reschedule = async |id, time| {
        let mut tx = idem::begin(&world.pool).await.unwrap();
        let was_in_time = world.inbox.reschedule(&mut tx, id, time).await.unwrap();
        tx.commit().await.unwrap();
        was_in_time
    };
    world.send_for("later", SystemTime::now()).await;
    world.send_for("later", in_days(1)).await;
    world.send_for("sooner", in_days(1)).await;
    world.send_for("failing", SystemTime::now()).await;
    world.send("book", ["plain"]).await;
    assert!(reschedule("later", in_days(3)).await);
    assert!(reschedule("sooner", SystemTime::UNIX_EPOCH).await);
    assert!(!reschedule("plain", in_days(3)).await);

    world.script.fail("book failing", Fault::Later);
    let running = world.start();
    let later = ("later", Waits::Delayed);
    world.until_waiting(&[later, later, ("failing", Waits::Failed)]).await;
    for id in ["sooner", "failing", "unknown"] {
        assert!(!reschedule(id, in_days(3)).await, "{id}");
    }
    running.stop().await;
    assert_eq!(world.applied("").await.len(), 2);
    let entries = world.entries().await;
    assert!(entries[..2].iter().all(|entry| entry.due > Some(in_days(2))));
}

#[tokio::test]
async fn p19_send_if_new_returns_false_for_an_id_that_is_waiting_or_processed() {
    let world = World::new().await;
    let send = async |inbox: &Inbox<Db>, id: &str, consumer: &str| {
        let mut tx = idem::begin(&world.pool).await.unwrap();
        let is_new = inbox.send_if_new(&mut tx, id, Event::new("book", &()), consumer);
        let is_new = is_new.await.unwrap();
        tx.commit().await.unwrap();
        is_new
    };
    assert!(send(&world.inbox, "a|1", "books").await);
    assert!(!send(&world.inbox, "a|1", "books").await);
    assert_eq!(world.entries().await.len(), 1);
    world.finish([world.start()]).await;
    assert!(!send(&world.inbox, "a|1", "books").await);
    assert_eq!(world.entries().await, []);
    assert!(send(&Inbox::new(&world.pool, "other"), "a|1", "mails").await);
    assert!(send(&world.inbox, "a|1", "mails").await);
}

#[tokio::test]
async fn p19_a_duplicate_delayed_beyond_the_retention_window_is_still_skipped() {
    let world = World::new().await;
    world.send("book", ["a|1", "other"]).await;
    world.send_for("a|1", in_days(60)).await;
    let running = world.start();
    world.until_waiting(&[("a|1", Waits::Delayed)]).await;
    running.stop().await;
    world
        .execute("UPDATE processed_messages SET processed_at = '2020-01-01 00:00:00'")
        .await;
    assert_eq!(Pruner::new(&world.pool).run_once().await.unwrap().claims, 1);
    let report = idem::doctor(&world.pool).await.unwrap().to_string();
    assert!(!report.contains("prune-lag"), "{report}");

    world.run_early(Waits::Delayed).await;
    world.finish([world.start()]).await;
    assert_eq!(world.applied("book a").await, ["book a|1"]);
    assert_eq!(Pruner::new(&world.pool).run_once().await.unwrap().claims, 1);
}

/// An expression, its last tick, and when a process last ran it.
type Past = (String, i64, i64);

/// A type, its expressions of the past, its present ones with their latest ticks, and how many messages are due.
type Edit = (&'static str, Vec<Past>, Vec<(String, i64)>, usize);

fn edits(morning: i64, just_now: i64) -> Vec<Edit> {
    let dawn = morning - HOUR;
    let running = || (daily(dawn), dawn, just_now);
    let running_earlier_release = || (daily(dawn), dawn, 0);
    let down_since_dawn = (daily(dawn), dawn, dawn + MINUTE);
    let down_for_a_day = (daily(dawn), dawn - DAY, 0);
    let stale = || (daily(morning), morning - 9 * DAY, 0);
    let before_deploy = |seen| vec![(daily(just_now), just_now - DAY, seen)];
    let at = |time| vec![(daily(time), time)];
    let reworded = || vec![(format!("0 {}", daily(just_now)), just_now)];
    let both = [at(morning), at(dawn)].concat();
    vec![
        ("reverted", vec![stale(), running()], at(morning), 0),
        ("reverted-old", vec![stale(), running_earlier_release()], at(morning), 0),
        ("moved", vec![running()], at(morning), 0),
        ("moved-old", vec![running_earlier_release()], at(morning), 0),
        ("moved-while-down", vec![down_since_dawn], at(morning), 1),
        ("across", before_deploy(just_now - MINUTE), reworded(), 1),
        ("across-old", before_deploy(0), reworded(), 1),
        ("kept", vec![stale()], at(morning), 1),
        ("both-kept", vec![stale(), down_for_a_day], both, 2),
        ("rolled-back", vec![stale(), running()], at(dawn), 0),
    ]
}

#[tokio::test]
async fn p17_an_edited_cron_schedule_catches_up_only_on_ticks_missed_during_the_deploy() {
    let world = World::new().await;
    let now = this_minute();
    let morning = now - 11 * HOUR;
    let cases = edits(morning, now - MINUTE);
    let mut service = world.idle_service();
    for (kind, past, present, _) in &cases {
        for (cron, last, seen) in past {
            world.store_schedule(kind, cron, *last, *seen).await;
        }
        for (cron, _) in present {
            service = service.schedule(*kind, cron);
        }
    }
    let running = Running::start(service);
    for (kind, _, present, expected) in &cases {
        for (cron, tick) in present {
            // Once its row has passed the latest tick, that tick has been sent or left out.
            until(kind, async || world.last_tick(kind, cron).await >= *tick).await;
        }
        assert_eq!(world.ticks_of(kind).await, *expected, "{kind}");
    }
    // An earlier release only reads the row of its own expression.
    let is_passed = async || world.last_tick("rolled-back", &daily(morning)).await == morning;
    until("the former expression to pass its tick", is_passed).await;
    running.stop().await;
    assert_eq!(world.ticks_of("rolled-back").await, 0);
}

#[tokio::test]
async fn p19_after_downtime_a_schedule_sends_its_missed_ticks_up_to_its_limit_and_logs_the_rest() {
    let log = tempfile::NamedTempFile::new().unwrap();
    // With only one subscriber, another test's thread could disable the event for all.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(log.reopen().unwrap());
    let _logging = tracing::subscriber::set_default(subscriber.finish());

    let world = World::new().await;
    let latest = this_minute() - HOUR;
    let cron = daily(latest);
    for (kind, days) in [("all", 1200), ("some", 9), ("plain", 9)] {
        let last = latest - days * DAY;
        world.store_schedule(kind, &cron, last, last).await;
    }
    let service = || {
        let service = world.idle_service().schedule("plain", &cron);
        let service = service.schedule_with_backfill("all", &cron, 2000);
        let service = service.schedule_with_backfill("some", &cron, 3);
        service.schedule_with_backfill("new", &cron, 3)
    };
    let replicas = [(); 2].map(|()| Running::start(service()));
    for (kind, expected) in [("all", 1200), ("some", 3), ("plain", 1), ("new", 0)] {
        until(kind, async || world.last_tick(kind, &cron).await >= latest).await;
        assert_eq!(world.ticks_of(kind).await, expected, "{kind}");
    }
    let read_log = || std::fs::read_to_string(log.path()).unwrap();
    until("the log", async || read_log().matches("has missed ticks").count() >= 2).await;
    for running in replicas {
        running.stop().await;
    }

    let entries = world.entries().await;
    let ids = |kind| Vec::from_iter(entries.iter().filter_map(|entry| entry.id.strip_prefix(kind)));
    assert!(ids("all@").is_sorted());
    assert_eq!(ids("some@"), ids("all@")[1197..]);
    let log = read_log();
    assert_eq!(log.matches("has missed ticks").count(), 2, "{log}");
    assert!(log.contains("missed=6") && log.contains("missed=8"), "{log}");
    assert!(!log.contains("faster than its handler"), "{log}");

    let error = refusal(world.idle_service().schedule_with_backfill("none", &cron, 0)).await;
    assert!(error.contains("from 1 to 10000"), "{error}");
}

/// With `schedule_unless_busy`, they are skipped instead.
#[tokio::test]
async fn p16_the_health_check_reports_cron_ticks_that_pile_up_behind_a_failing_handler() {
    const CRON: &str = "* * * * * *";
    let world = World::new().await;
    world.script.fail("", Fault::Later);
    let routes = world.inbox.consumer().on("piling", book).on("skipping", mail);
    let service = world.service(routes).schedule("piling", CRON);
    let running = Running::start(service.schedule_unless_busy("skipping", CRON));
    let waits = || {
        let parts = running.monitor.health().parts.into_iter();
        let schedules = parts.filter(|part| part.name.starts_with("schedule"));
        schedules.filter_map(|part| Some(part.wait?.reason)).collect::<Vec<_>>()
    };
    until("both reports", async || waits().len() == 2).await;
    assert!(waits()[0].contains("pile up") && waits()[1].contains("skipped"));
    let reported_at = world.last_tick("skipping", CRON).await;
    let has_ticked = async || world.last_tick("skipping", CRON).await > reported_at;
    until("another tick", has_ticked).await;
    assert!(world.ticks_of("piling").await > 1);
    assert_eq!(world.ticks_of("skipping").await, 1);

    world.script.fix();
    world.run_early(Waits::Failed).await;
    world.until_applied("mail skipping", 2).await;
    until("the end of the reports", async || waits().is_empty()).await;
    running.stop().await;
}

#[tokio::test]
async fn p16_a_schedule_whose_last_tick_is_in_the_future_is_unhealthy_until_it_is_reset() {
    const CRON: &str = "* * * * * *";
    let world = World::new().await;
    let next_year = this_minute() + 365 * DAY;
    world.store_schedule("night", CRON, next_year, next_year).await;
    let running = Running::start(world.idle_service().schedule("night", CRON));
    running.until_health_says("clock has gone back").await;
    let health = running.monitor.health().to_string();
    world.execute(health.split('`').nth(1).unwrap()).await;
    until("a tick", async || world.ticks_of("night").await > 0).await;
    running.stop().await;
}

#[tokio::test]
async fn p19_messages_queued_while_the_database_clock_was_ahead_are_reported_and_run_in_order_on_request() {
    let world = World::new().await;
    world.send("book", ["k/0", "k/1"]).await;
    let fast = format!("UPDATE idem_inbox SET due_at = due_at + {DAY}, waits_from = waits_from + {DAY}");
    world.execute(&fast).await;
    world.send("book", ["k/2"]).await;
    let states: Vec<Waits> = world.entries().await.iter().map(|entry| entry.state).collect();
    assert_eq!(states, [Waits::Postdated, Waits::Postdated, Waits::Ready]);
    let running = world.start();
    running.until_health_says("while the database's clock was ahead").await;
    world.run_early(Waits::Postdated).await;
    world.finish([running]).await;
    assert_eq!(world.applied("").await, ["book k/0", "book k/1", "book k/2"]);
}

/// Only MySQL lets a session set its own time.
#[super::only_on(mysql)]
#[tokio::test]
async fn p18_clock_skew_between_the_process_and_the_database_is_reported() {
    let mut world = World::new().await;
    let options = world.fixture.options(5).after_connect(|conn, _| {
        Box::pin(async { conn.execute("SET timestamp = UNIX_TIMESTAMP() - 7200").await.map(drop) })
    });
    world.pool = options.connect(&world.fixture.url).await.unwrap();
    world.inbox = Inbox::new(&world.pool, "billing");
    let running = world.start();
    until("the start", async || running.monitor.health().is_healthy()).await;
    let findings = running.monitor.health().findings.join("\n");
    assert!(
        findings.contains("the clocks of this process and the database"),
        "{findings}"
    );
    running.stop().await;
}

#[tokio::test]
async fn p18_a_row_not_found_error_is_still_retried_under_a_custom_retry_policy() {
    let hour = Duration::from_hours(1);
    let policy = Policy::new().immediate(0).backoff(hour, hour);
    let world = World::new().await;
    world.script.fail("book", Fault::Needs("SELECT 1 FROM applied"));
    let before = world.inbox.consumer().policy(&policy);
    let after = idem_consume::Consumer::new("billing", world.inbox.broker(), idem_consume::Id::Event);
    let after = after.policy(&policy).wait_in_inbox(Waiting::new());
    for (id, consumer) in [("a", before), ("b", after)] {
        world.send("book", [id]).await;
        let running = Running::start(world.service(consumer.on("book", book)));
        let is_settled = async || {
            let entries = world.entries().await;
            entries.iter().all(|entry| entry.state == Waits::Failed)
        };
        until("the failure", is_settled).await;
        running.stop().await;
        assert_eq!(world.letters().await, [""; 0]);
    }
    assert_eq!(world.entries().await.len(), 2);
}

/// Doubles the inbox's rows this many times.
async fn multiply(world: &World, doublings: u32) {
    const COLUMNS: &str = "version, queue, handler, message_id, topic, kind, list, is_started, is_redelivered, state, attempt, \
        due_at, sent_at, waits_from, size, headers, payload";
    for _ in 0..doublings {
        let double = format!("INSERT INTO idem_inbox ({COLUMNS}) SELECT {COLUMNS} FROM idem_inbox");
        world.execute(&double).await;
    }
}

/// The limit does not depend on the database, and this one is the quickest to fill.
#[super::only_on(sqlite)]
#[tokio::test]
async fn p18_setting_a_custom_inbox_lease_does_not_limit_the_size_of_the_inbox() {
    let world = World::new().await;
    world.send_for("filler", in_days(1)).await;
    world
        .execute("UPDATE idem_inbox SET handler = 'mails', kind = 'copy', list = 'copy'")
        .await;
    multiply(&world, 17).await;
    world.script.fail("book", Fault::Later);
    let routes = world.routes(Waiting::new().lease(Duration::from_secs(30)));
    let running = Running::start(world.service(routes));
    // Copies are taken after they have been counted.
    world.execute("UPDATE idem_inbox SET due_at = 0 WHERE id = 1").await;
    let is_taken = async || {
        Filter::all()
            .positions([1])
            .list(&world.pool, 1)
            .await
            .unwrap()
            .is_empty()
    };
    until("the first copy", is_taken).await;
    world.send("book", ["a"]).await;
    let is_full = || {
        running
            .monitor
            .health()
            .findings
            .join("\n")
            .contains("the inbox is full")
    };
    let is_stored = async || {
        Filter::all()
            .id("a")
            .handler("books")
            .list(&world.pool, 1)
            .await
            .unwrap()
            .len()
            == 1
    };
    until("a copy", async || is_full() || is_stored().await).await;
    assert!(!is_full());
    running.stop().await;
}

#[tokio::test]
async fn counting_with_a_limit_finds_due_messages_without_scanning_all_delayed_messages() {
    let mut world = World::new().await;
    // On PostgreSQL, the counters include other sessions, which report their reads late.
    world.pool = world.fixture.pool(1).await;
    world.send_for("reminder", in_days(1)).await;
    multiply(&world, 13).await;
    world.send("book", ["a", "b", "c"]).await;
    world
        .execute("UPDATE idem_inbox SET handler = 'mails', due_at = NULL WHERE message_id = 'b'")
        .await;
    world
        .execute("UPDATE idem_inbox SET queue = 'other' WHERE message_id = 'c'")
        .await;
    let pool = world.pool.clone();
    let before = rows_read(&pool, "idem_inbox").await;
    let filter = Filter::all().reading_at_most(50);
    let groups = filter.groups(&pool).await.unwrap();
    let ready = filter.state(Waits::Ready).list(&pool, 10).await.unwrap();
    let read = rows_read(&pool, "idem_inbox").await - before;
    assert!(read < 2000, "{read} rows were read");
    let groups: Vec<_> = groups
        .iter()
        .map(|group| (&*group.queue, group.state, group.messages, group.may_be_more))
        .collect();
    let expected = [
        ("billing", Waits::Delayed, 50, true),
        ("billing", Waits::Ready, 1, false),
        ("billing", Waits::Behind, 1, false),
        ("other", Waits::Ready, 1, false),
    ];
    assert_eq!(groups, expected);
    assert_eq!(ready.iter().map(|entry| &entry.id).collect::<Vec<_>>(), ["a", "c"]);
}
