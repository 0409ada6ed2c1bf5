//! Timers that are due in large numbers, that are locked, or whose earlier messages are still in the outbox.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

use idem::inbox::{Filter, State as Waits};
use idem::internal::{NewRow, Wait, lane};
use idem::operator::{Actions, InboxAction};
use idem::{Event, Outbox};
use idem_consume::Service;
use idem_consume::inbox::Waiting;
use idem_consume::service::RouteBy;
use idem_tests::consuming::{setting, until};

use super::Db;
use super::timers::tomorrow;
use super::world::{Fault, Running, Script, World, book, end, mail, numbered};

impl World {
    /// Sends a timer `KEY/timer` for each key, which is not due yet.
    pub(super) async fn set_timers(&self, kind: &str, keys: &[String]) {
        let timer = |key| {
            (
                format!("{key}/timer"),
                Event::new(kind, &()).key(key).not_before(tomorrow()),
            )
        };
        let mut tx = idem::begin(&self.pool).await.unwrap();
        self.inbox.send_all(&mut tx, keys.iter().map(timer)).await.unwrap();
        tx.commit().await.unwrap();
    }

    /// Makes all timers due at once, or those whose ids match this pattern.
    pub(super) async fn fall_due(&self, ids: &str) {
        // Times in the same millisecond have no order.
        tokio::time::sleep(Duration::from_millis(5)).await;
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis();
        self.fall_due_at(ids, now).await;
    }

    /// Like `fall_due`, for a time in milliseconds since 1970.
    pub(super) async fn fall_due_at(&self, ids: &str, time: u128) {
        let update = format!(
            "UPDATE idem_inbox SET due_at = {time}, sent_at = {time}, waits_from = {time}, not_before = {time} \
             WHERE state = 'delayed' AND message_id LIKE '{ids}'"
        );
        self.execute(&update).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    async fn count(&self, condition: &str) -> usize {
        let select = sqlx::AssertSqlSafe(format!("SELECT count(*) FROM idem_inbox WHERE {condition}"));
        let count: i64 = sqlx::query_scalar(select).fetch_one(&self.pool).await.unwrap();
        count.try_into().unwrap()
    }

    pub(super) async fn publish(&self, events: impl IntoIterator<Item = Event>) {
        self.assign_tenant();
        Outbox::new(&self.pool).migrate().await.unwrap();
        let mut tx = idem::begin(&self.pool).await.unwrap();
        for event in events {
            idem::publish(&mut tx, event).await.unwrap();
        }
        tx.commit().await.unwrap();
    }
}

#[tokio::test]
async fn p19_a_timer_behind_its_handlers_backlog_runs_before_the_later_messages_of_its_key() {
    let world = World::new().await;
    let keys = numbered("k", 1000);
    world.set_timers("book", &keys).await;
    world.set_timer("k998/deadline", tomorrow()).await;
    world.fall_due("%/timer").await;
    let service = world.with_payments().on("mail", mail);
    let running = Running::start(service.rate_of(book, 20, Duration::from_secs(1)));
    world.until_applied("book", 20).await;

    world.fall_due("k998/deadline").await;
    world.send("mail", ["k999/later", "other/later"]).await;
    world.until_applied("mail other", 1).await;
    running.stop().await;
    world
        .finish([Running::start(world.with_payments().on("mail", mail))])
        .await;

    let applied = world.applied("").await;
    let of_key = |key: &str| Vec::from_iter(applied.iter().filter(|line| line.contains(key)));
    assert_eq!(of_key(" k998/"), ["book k998/timer", "end k998/deadline"]);
    assert_eq!(of_key(" k999/"), ["book k999/timer", "mail k999/later"]);
}

#[tokio::test]
async fn p19_many_timers_of_one_key_run_in_the_order_of_their_times_on_two_replicas() {
    let world = World::new().await;
    let start = SystemTime::now() + Duration::from_hours(1);
    // The later a timer is sent, the earlier it is due.
    let timer = |number: u64| {
        let event = Event::new("end", &())
            .key(number % 150)
            .not_before(start + Duration::from_millis(number));
        (format!("{}/{number:03}", number % 150), event)
    };
    let mut tx = idem::begin(&world.pool).await.unwrap();
    world.inbox.send_all(&mut tx, (0..600).rev().map(timer)).await.unwrap();
    tx.commit().await.unwrap();
    let two_hours_pass = "UPDATE idem_inbox SET due_at = due_at - 7200000, waits_from = waits_from - 7200000, \
        not_before = not_before - 7200000";
    world.execute(two_hours_pass).await;

    world
        .finish([(); 2].map(|()| Running::start(world.with_payments())))
        .await;
    let applied = world.applied("").await;
    assert_eq!(applied.len(), 600);
    for key in 0..150 {
        let own = applied.iter().filter(|line| line.starts_with(&format!("end {key}/")));
        assert!(own.clone().is_sorted(), "{:?}", Vec::from_iter(own));
    }
}

/// Another replica's slow insert locks a timer in the same way.
#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p19_a_timer_that_an_open_cancel_has_locked_holds_up_its_own_key_and_no_other() {
    let world = World::new().await;
    for id in ["k/second", "k/first", "other/second", "other/first"] {
        world.set_timer(id, tomorrow()).await;
    }
    world.fall_due("%/first").await;
    world.fall_due("%/second").await;
    let mut cancelling = world.fixture.pool(1).await.begin().await.unwrap();
    assert!(world.inbox.cancel(&mut cancelling, "k/first").await.unwrap());
    world.send("book", ["k/later", "other/later"]).await;

    let running = Running::start(world.with_payments());
    world.until_applied("", 3).await;
    world.send("book", ["other/last"]).await;
    world.until_applied("book other/last", 1).await;
    assert_eq!(world.applied("").await.len(), 4);

    cancelling.rollback().await.unwrap();
    world.finish([running]).await;
    let applied = world.applied("").await;
    assert_eq!(applied[4..].len(), 3);
    assert_eq!(world.applied("end k/").await, ["end k/first", "end k/second"]);
    assert_eq!(applied[4], "end k/first");
}

#[tokio::test]
async fn p19_after_downtime_a_payment_that_is_still_in_the_outbox_goes_before_its_deadline() {
    let world = World::new().await;
    world.start_paused(|| world.with_payments(), "books").await.stop().await;
    let keys = numbered("k", 20);
    world.set_timers("end", &keys).await;
    world
        .publish(keys.iter().map(|key| Event::new("book", &()).key(key)))
        .await;
    world.fall_due("%").await;

    let running = Running::start(world.with_payments());
    until("the timers to start or be held", async || {
        let entries = world.entries().await;
        let held = entries
            .iter()
            .filter(|entry| entry.id.ends_with("timer") && entry.held_up_by.is_some());
        held.count() + world.script.count("end") >= 20
    })
    .await;
    assert_eq!(world.script.count("end"), 0);
    world.resume("books").await;
    world.finish([running]).await;
    assert_eq!(world.applied("end").await.len(), 20);
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p22_a_locked_outbox_holds_up_timers_and_their_keys_but_no_other_message() {
    let world = World::new().await;
    let running = Running::start(world.with_payments());
    until("the start", async || running.monitor.health().is_healthy()).await;
    let lock = if world.fixture.url.starts_with("postgres") {
        "BEGIN; LOCK TABLE outbox"
    } else {
        "LOCK TABLES outbox WRITE"
    };
    let mut locker = world.fixture.pool(1).await.acquire().await.unwrap();
    sqlx::raw_sql(lock).execute(&mut *locker).await.unwrap();

    world.set_timer("k/timer", tomorrow()).await;
    world.fall_due("%").await;
    world.send("book", ["k/later", "other/0"]).await;
    world.until_applied("book other", 1).await;
    until("the alarm", async || !running.monitor.health().is_healthy()).await;
    assert_eq!(world.script.count("end"), 0);
    locker.close().await.unwrap();
    world.finish([running]).await;
    assert_eq!(world.applied("").await, ["book other/0", "end k/timer", "book k/later"]);
}

#[tokio::test]
async fn p19_a_timer_waits_for_no_event_that_is_dead_not_due_or_bound_elsewhere() {
    struct Down;

    impl idem::outbox::Publisher for Down {
        async fn publish(&self, event: &idem::outbox::Outgoing) -> Result<(), idem::outbox::PublishError> {
            match event.topic() {
                "refused" => Err(idem::outbox::PublishError::refused("never")),
                _ => Err(idem::outbox::PublishError::unavailable("the broker is down")),
            }
        }
    }

    let world = World::new().await;
    let keys = ["dead", "future", "elsewhere"].map(str::to_owned);
    world.set_timers("end", &keys).await;
    let event = |topic, key| Event::new(topic, &()).key(key);
    world.publish([event("book", "dead"), event("book", "dead")]).await;
    let give_up = "INSERT INTO idem_outbox_blocks (position, key_hash, holds, error) \
        SELECT position, key_hash, key_hash, 'refused' FROM outbox ORDER BY position LIMIT 1";
    world.execute(give_up).await;
    world
        .publish([
            event("book", "future").not_before(tomorrow()),
            event("audit", "elsewhere"),
        ])
        .await;
    world.fall_due("%").await;

    let running = Running::start(world.with_payments().publish_to(world.inbox.topics_or(&["book"], Down)));
    world.until_applied("end", 3).await;
    assert_eq!(world.script.count("book"), 0);
    running.stop().await;
}

#[tokio::test]
async fn p19_a_held_timer_has_no_due_time_and_dropping_its_message_wakes_it() {
    let world = World::new().await;
    world.script.fail("book", Fault::Later);
    world.send("book", ["k/0"]).await;
    world.set_timer("k/timer", SystemTime::now()).await;
    let running = Running::start(world.with_payments());
    world.until_held_up("k/timer", "books").await;
    running.stop().await;
    let timer = Filter::all().id("k/timer");
    assert_eq!(timer.list(&world.pool, 1).await.unwrap()[0].due, None);

    let actions = Actions::new(&world.pool, "tests");
    let failed = Filter::all().state(Waits::Failed);
    let plan = actions.plan_inbox(InboxAction::Drop, &failed, 1).await.unwrap();
    actions.apply_inbox(&plan).await.unwrap();
    world.until_waiting(&[("k/timer", Waits::Ready)]).await;
}

#[tokio::test]
async fn p19_held_timers_whose_wake_up_was_lost_run_all_the_same() {
    let world = World::new().await;
    let keys = numbered("k", 450);
    let running = world.start_paused(|| world.with_payments(), "books").await;
    world.send("book", keys.iter().map(|key| format!("{key}/0"))).await;
    world.set_timers("end", &keys).await;
    world.fall_due("%").await;
    until("the timers to be held", async || {
        world.count("awaited_row IS NOT NULL").await == 450
    })
    .await;

    world.execute("DELETE FROM idem_inbox WHERE handler = 'books'").await;
    world.until_applied("end", 450).await;
    running.stop().await;
}

/// The handler's query only finds a row while some timer is as its sender has left it.
const BEFORE_THE_LAST_TIMER: Fault = Fault::Needs("SELECT 1 FROM idem_inbox WHERE state = 'delayed' LIMIT 1");

#[tokio::test]
async fn p22_a_message_for_another_handler_does_not_wait_for_thousands_of_due_timers() {
    let world = World::new().await;
    world.script.fail("mail", BEFORE_THE_LAST_TIMER);
    world.set_timers("end", &numbered("k", 5000)).await;
    world.fall_due("%").await;
    world.send("mail", ["other/0"]).await;
    let service = world.with_payments().on("mail", mail);
    let running = Running::start(service.rate_of(end, 20, Duration::from_secs(1)));
    world.until_applied("mail", 1).await;
    running.stop().await;
}

impl World {
    /// Starts a service in which a message for the paused handler `books` waits for each key, and sets their timers.
    async fn pause_before_timers(&self, service: impl Fn() -> Service<Db, Script>, keys: &[String]) -> Running {
        let running = self.start_paused(service, "books").await;
        let wait = Wait {
            state: Waits::Ready,
            is_row_missing: false,
            after: Duration::ZERO,
            attempt: 1,
            error: None,
            held_up_by: None,
            holds_key: true,
        };
        // Store the copies directly, which is much faster.
        let copy = |key: &String| {
            let content = (&b"{}"[..], &[][..], SystemTime::now());
            let lane = lane("billing", "books", key.as_bytes());
            NewRow::copy(
                "books",
                [&format!("{key}/0"), "book"],
                content,
                Some(lane),
                wait.clone(),
            )
        };
        self.inbox.store(keys.iter().map(copy).collect()).await.unwrap();
        self.set_timers("end", keys).await;
        running
    }

    async fn until_held(&self, timers: usize) {
        until("the timers to be held", async || {
            self.count("held_up_by IS NOT NULL AND handler = ''").await == timers
        })
        .await;
    }
}

#[tokio::test]
async fn p22_a_message_for_another_handler_does_not_wait_until_thousands_of_timers_are_held() {
    let world = World::new().await;
    world.script.fail("mail", BEFORE_THE_LAST_TIMER);
    let service = || world.with_payments().on("mail", mail);
    let first = world.pause_before_timers(service, &numbered("k", 4000)).await;
    first.stop().await;
    world.fall_due("%/timer").await;
    world.send("mail", ["other/0"]).await;

    let running = Running::start(service());
    world.until_applied("mail", 1).await;
    running.stop().await;
}

#[tokio::test]
async fn p23_a_timer_is_not_read_again_while_it_is_held() {
    let world = World::new().await;
    let reads = Arc::new(AtomicUsize::new(0));
    let service = || {
        let reads = Arc::clone(&reads);
        let by = RouteBy::with(move |message| {
            reads.fetch_add(1, Relaxed);
            Ok(message.topic().unwrap_or_default().to_owned())
        });
        let routes = world.consumer(Waiting::new().lease(Duration::from_secs(1)));
        world.service(routes.on("book", book).on("end", end).by(by))
    };
    let running = world.start_paused(service, "books").await;
    let keys = numbered("k", 20);
    world.send("book", keys.iter().map(|key| format!("{key}/0"))).await;
    world.set_timers("end", &keys).await;
    world.fall_due("%/timer").await;
    world.until_held(20).await;

    let before = reads.load(Relaxed);
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(reads.load(Relaxed), before);
    running.stop().await;
}

/// A process checks all held timers in each lease, and not a page of them.
#[tokio::test]
async fn p19_a_timer_whose_wake_up_was_lost_among_thousands_runs_within_a_lease() {
    const LEASE: Duration = Duration::from_secs(30);
    let world = World::new().await;
    let service = || {
        let routes = world.consumer(Waiting::new().lease(LEASE));
        world.service(routes.on("book", book).on("end", end))
    };
    let running = world.pause_before_timers(service, &numbered("k", 4000)).await;
    world.fall_due("%/timer").await;
    world.until_held(4000).await;

    world
        .execute("DELETE FROM idem_inbox WHERE message_id = 'k3999/0'")
        .await;
    world.until_applied("end k3999", 1).await;
    assert_eq!(world.script.count("end"), 1);
    running.stop().await;
}

/// Prints how long other messages wait behind `IDEM_TIMERS` timers that are due at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn burst() {
    let count = usize::try_from(setting("IDEM_TIMERS", 100_000)).unwrap();
    for is_held in [false, true] {
        let world = World::new().await;
        let keys = numbered("k", count);
        let service = || {
            world
                .with_payments()
                .on("mail", mail)
                .rate_of(end, 20, Duration::from_secs(1))
        };
        let running = world.pause_before_timers(service, &keys).await;
        if !is_held {
            world.execute("DELETE FROM idem_inbox WHERE handler = 'books'").await;
        }
        let midnight = SystemTime::now() + Duration::from_secs(10);
        let at = midnight.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis();
        let update = format!(
            "UPDATE idem_inbox SET due_at = {at}, waits_from = {at}, not_before = {at} WHERE state = 'delayed'"
        );
        world.execute(&update).await;
        tokio::time::sleep(midnight.duration_since(SystemTime::now()).unwrap() + Duration::from_millis(50)).await;

        let began = Instant::now();
        world.send("mail", ["keyed/0"]).await;
        let mut waits = Vec::new();
        while world.script.count("mail keyed") == 0 {
            let id = format!("plain-{}", waits.len());
            let sent = Instant::now();
            world.send("mail", [&id]).await;
            until("the message", async || world.script.count(&format!("mail {id}")) > 0).await;
            waits.push(sent.elapsed());
        }
        let longest = waits.iter().max().copied().unwrap_or_default();
        println!(
            "held: {is_held}; without a key: at most {longest:.2?}; with one: {:.2?}",
            began.elapsed()
        );
        running.stop().await;
    }

    let world = World::new().await;
    let running = Running::start(world.with_payments());
    let mut delays = Vec::new();
    for number in 0..21 {
        let time = SystemTime::now() + Duration::from_millis(700 + 37 * number);
        let id = format!("k{number}/timer");
        world.set_timer(&id, time).await;
        while world.script.count(&format!("end {id}")) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        delays.push(time.elapsed().unwrap_or_default());
    }
    delays.sort();
    println!("a lone timer starts after a median of {:.2?}", delays[10]);
    running.stop().await;
}
