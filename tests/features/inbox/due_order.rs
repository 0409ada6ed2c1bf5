//! A key's messages run in the order in which they became due, whether they are jobs, events or timers.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use idem::inbox::{Filter, State as Waits};
use idem::outbox::{Outgoing, PublishError, Publisher};
use idem::{Event, Tx, idempotent};
use idem_consume::service::{Json, MessageId, State};
use idem_consume::testing::InMemory;
use idem_consume::{Inbox, Service};
use idem_tests::consuming::until;
use tokio::time::sleep;

use super::Db;
use super::timers::tomorrow;
use super::world::{Fault, Running, Script, World, book, numbered};

const KEYS: usize = 20;

/// Records the name in its payload, since an event's id does not tell its key.
#[idempotent(key = "id", consumer = "steps", attempts = 5, redelivery = "1d", retain = "30d")]
async fn step(
    tx: &mut Tx<'_, Db>,
    id: MessageId,
    Json(name): Json<String>,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    script.perform(tx, name).await
}

/// A publisher that keeps the events of some topics in the outbox, until the test lets them into the inbox.
#[derive(Clone)]
struct Valve {
    inbox: Inbox<Db>,
    closed: Arc<Mutex<Vec<&'static str>>>,
}

impl Valve {
    fn closed_for(world: &World, topics: &[&'static str]) -> Self {
        Self {
            inbox: world.inbox.clone(),
            closed: Arc::new(Mutex::new(topics.to_vec())),
        }
    }

    fn open_for(&self, topic: &str) {
        self.closed.lock().unwrap().retain(|closed| *closed != topic);
    }
}

impl Publisher for Valve {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        while self.closed.lock().unwrap().contains(&event.topic()) {
            sleep(Duration::from_millis(10)).await;
        }
        self.inbox.publish(event).await
    }

    fn inbox(&self) -> Option<&str> {
        Some(self.inbox.name())
    }
}

/// For each key, a message of this type that records `KEY NAME`.
fn for_each_key(kind: &str, name: &str) -> Vec<(String, Event)> {
    let message = |key: String| {
        let name = format!("{key} {name}");
        let event = Event::new(kind, &name).key(key);
        (name, event)
    };
    numbered("k", KEYS).into_iter().map(message).collect()
}

fn timers(time: SystemTime) -> Vec<(String, Event)> {
    let delay = |(id, event): (String, Event)| (id, event.not_before(time));
    for_each_key("timer", "timer").into_iter().map(delay).collect()
}

/// Lets the clock move on, because messages of the same millisecond have no order by time.
async fn tick() {
    sleep(Duration::from_millis(5)).await;
}

impl World {
    fn with_steps(&self) -> Service<Db, Script> {
        self.short_form().on("#", step)
    }

    async fn send_messages(&self, messages: Vec<(String, Event)>) {
        let mut tx = idem::begin(&self.pool).await.unwrap();
        self.inbox.send_all(&mut tx, messages).await.unwrap();
        tx.commit().await.unwrap();
        tick().await;
    }

    async fn publish_for_each_key(&self, kind: &str) {
        let events = for_each_key(kind, kind).into_iter();
        self.publish(events.map(|(_, event)| event)).await;
        tick().await;
    }

    async fn move_timers(&self, time: SystemTime) {
        for (id, _) in timers(time) {
            self.move_timer(&id, time).await;
        }
        tick().await;
    }

    /// Gives the service time to find the timers that are due, and returns once each has either run or been held.
    async fn until_timers_are_found(&self) {
        let began = std::time::Instant::now();
        until("the timers to be found", async || {
            let entries = self.entries().await;
            let mut timers = entries.iter().filter(|entry| entry.topic == "timer");
            timers.all(|timer| timer.state == Waits::Behind) || began.elapsed() > Duration::from_secs(3)
        })
        .await;
    }

    async fn assert_each_key_ran(&self, running: Running, names: &[&str]) {
        self.until_applied("", KEYS * names.len()).await;
        self.finish([running]).await;
        for key in numbered("k", KEYS) {
            let expected: Vec<String> = names.iter().map(|name| format!("{key} {name}")).collect();
            assert_eq!(self.applied(&format!("{key} ")).await, expected);
        }
    }

    /// Creates the service's tables and records, as an earlier run has done before any downtime.
    async fn go_down(&self) {
        let running = Running::start(self.with_steps());
        until("the start", async || running.monitor.health().is_healthy()).await;
        running.stop().await;
    }
}

#[tokio::test]
async fn p19_after_downtime_a_deadline_runs_after_its_payments_and_before_a_later_job() {
    let world = World::new().await;
    world.send_messages(timers(tomorrow())).await;
    for name in ["first", "second", "third"] {
        world.send_messages(for_each_key("paid", name)).await;
    }
    world.move_timers(SystemTime::now()).await;
    world.send_messages(for_each_key("job", "job")).await;

    let running = Running::start(world.with_steps());
    let expected = ["first", "second", "third", "timer", "job"];
    world.assert_each_key_ran(running, &expected).await;
}

#[tokio::test]
async fn p19_a_deadline_that_waits_for_a_payment_in_the_outbox_keeps_a_later_job_behind_it() {
    let world = World::new().await;
    world.go_down().await;
    world.send_messages(timers(tomorrow())).await;
    world.publish_for_each_key("paid").await;
    world.move_timers(SystemTime::now()).await;
    world.send_messages(for_each_key("job", "job")).await;

    let valve = Valve::closed_for(&world, &["paid"]);
    let running = Running::start(world.with_steps().publish_to(valve.clone()));
    world.until_timers_are_found().await;
    valve.open_for("paid");
    world.assert_each_key_ran(running, &["paid", "timer", "job"]).await;
}

#[tokio::test]
async fn p19_a_deadline_that_is_extended_while_it_waits_for_the_outbox_waits_for_a_payment_before_its_new_time() {
    let world = World::new().await;
    world.go_down().await;
    world.send_messages(timers(tomorrow())).await;
    world.publish_for_each_key("ordered").await;
    world.move_timers(SystemTime::now()).await;
    let valve = Valve::closed_for(&world, &["ordered", "paid"]);
    let running = Running::start(world.with_steps().publish_to(valve.clone()));
    world.until_timers_are_found().await;

    world.move_timers(tomorrow()).await;
    world.publish_for_each_key("paid").await;
    world.move_timers(SystemTime::now()).await;
    valve.open_for("ordered");
    world.until_applied("", KEYS).await;
    world.until_timers_are_found().await;
    valve.open_for("paid");
    world.assert_each_key_ran(running, &["ordered", "paid", "timer"]).await;
}

#[tokio::test]
async fn p19_a_deadline_whose_time_has_passed_when_it_is_sent_waits_for_a_payment_in_the_outbox() {
    let world = World::new().await;
    world.go_down().await;
    world.publish_for_each_key("paid").await;
    world.send_messages(timers(SystemTime::UNIX_EPOCH)).await;

    let valve = Valve::closed_for(&world, &["paid"]);
    let running = Running::start(world.with_steps().publish_to(valve.clone()));
    world.until_timers_are_found().await;
    valve.open_for("paid");
    world.assert_each_key_ran(running, &["paid", "timer"]).await;
}

#[tokio::test]
async fn p19_a_timer_that_commits_after_its_time_runs_before_the_job_of_the_next_transaction() {
    let world = World::new().await;
    let running = Running::start(world.with_steps());
    until("the start", async || running.monitor.health().is_healthy()).await;
    let mut tx = idem::begin(&world.pool).await.unwrap();
    let soon = SystemTime::now() + Duration::from_millis(100);
    world.inbox.send_all(&mut tx, timers(soon)).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    tx.commit().await.unwrap();
    world.send_messages(for_each_key("job", "job")).await;
    world.assert_each_key_ran(running, &["timer", "job"]).await;
}

#[tokio::test]
async fn p19_timers_that_an_operator_runs_now_come_after_the_jobs_that_were_sent_before() {
    let world = World::new().await;
    world.send_messages(timers(tomorrow())).await;
    world.send_messages(for_each_key("job", "before")).await;
    world.run_early(Waits::Delayed).await;
    tick().await;
    world.send_messages(for_each_key("job", "after")).await;

    let running = Running::start(world.with_steps());
    world.assert_each_key_ran(running, &["before", "timer", "after"]).await;
}

#[tokio::test]
async fn p16_health_names_the_relay_while_a_timer_holds_its_key_for_an_unsent_event() {
    let world = World::new().await;
    world.publish_for_each_key("paid").await;
    world.send_messages(timers(SystemTime::UNIX_EPOCH)).await;
    let valve = Valve::closed_for(&world, &["paid"]);
    let routes = world.inbox.consumer().stall_after(Duration::from_secs(1));
    let running = Running::start(world.service(routes.on("#", step)).publish_to(valve.clone()));
    until("the report", async || {
        let mut waits = running.monitor.health().parts.into_iter().filter_map(|part| part.wait);
        waits.any(|wait| wait.reason.contains("the relay has yet to send"))
    })
    .await;

    valve.open_for("paid");
    world.assert_each_key_ran(running, &["paid", "timer"]).await;
}

#[tokio::test]
async fn p16_health_names_the_clock_for_a_postdated_job_behind_many_reminders() {
    let world = World::new().await;
    world.set_timers("book", &numbered("reminded-", 1200)).await;
    world.send("book", ["k/0"]).await;
    let two_days_ahead = "UPDATE idem_inbox SET due_at = due_at + 172800000, waits_from = waits_from + 172800000 \
        WHERE message_id = 'k/0'";
    world.execute(two_days_ahead).await;
    world.send("book", ["k/1"]).await;

    let running = Running::start(world.short_form().on("book", book));
    running.until_health_says("while the database's clock was ahead").await;
    world.run_early(Waits::Postdated).await;
    world.until_applied("book k/", 2).await;
    assert_eq!(world.applied("").await, ["book k/0", "book k/1"]);
    running.stop().await;
}

/// A world whose payments come from a broker, and whose timers are in the service's own inbox.
async fn with_broker() -> World {
    let mut world = World::new().await;
    world.broker = Some(InMemory::new());
    world
}

impl World {
    async fn until_copied(&self, id: &str) {
        until("the copy", async || {
            !Filter::all().id(id).list(&self.pool, 1).await.unwrap().is_empty()
        })
        .await;
        tick().await;
    }
}

#[tokio::test]
async fn p19_a_deadline_waits_for_the_retry_of_a_payment_from_a_broker_which_can_still_cancel_it() {
    let world = with_broker().await;
    world.script.fail("pay", Fault::Later);
    world.set_timer("k/timer", tomorrow()).await;
    let running = Running::start(world.with_payments());
    world.send("pay", ["k/paid"]).await;
    world.until_copied("k/paid").await;
    world.move_timer("k/timer", SystemTime::now()).await;
    world.set_timer("other/timer", SystemTime::now()).await;
    world.until_applied("end other", 1).await;

    world.recover().await;
    world.finish([running]).await;
    let expected = ["end other/timer", "pay k/paid", "cancelled k"];
    assert_eq!(world.applied("").await, expected);
}

#[tokio::test]
async fn p19_a_deadline_runs_once_a_paused_handler_has_processed_the_earlier_message_from_a_broker() {
    let world = with_broker().await;
    let first = Running::start(world.with_payments());
    until("the start", async || first.monitor.health().is_healthy()).await;
    first.stop().await;
    let process = &idem::replicas::Replicas::read(&world.pool).await.unwrap().processes[0];
    let orders = process.consumers.iter().find(|consumer| consumer.name == "orders");
    let orders = process.address(orders.unwrap());
    let actions = idem::operator::Actions::new(&world.pool, "tests");
    actions.pause(&orders, Some("books"), "").await.unwrap();

    let running = Running::start(world.with_payments());
    world.send("book", ["k/0"]).await;
    world.until_copied("k/0").await;
    world.set_timer("k/timer", SystemTime::now()).await;
    world.set_timer("other/timer", SystemTime::now()).await;
    world.until_applied("end other", 1).await;

    actions.resume(&orders, Some("books")).await.unwrap();
    world.finish([running]).await;
    assert_eq!(world.applied("").await, ["end other/timer", "book k/0", "end k/timer"]);
}

#[tokio::test]
async fn p19_a_deadline_does_not_wait_for_a_message_that_a_broker_has_delivered_after_its_time() {
    let world = with_broker().await;
    world.script.fail("pay", Fault::Later);
    let running = Running::start(world.with_payments());
    world.set_timer("k/timer", tomorrow()).await;
    let before_the_payment = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() - 1000;
    world.send("pay", ["k/paid"]).await;
    world.until_copied("k/paid").await;

    world.fall_due_at("k/timer", before_the_payment).await;
    world.until_applied("end k/timer", 1).await;
    running.stop().await;
}
