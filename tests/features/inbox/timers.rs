//! Timers: delayed messages with an ordering key. The key `k` has the timer `k/timer`, which the handler `pay` cancels.

use std::time::{Duration, SystemTime};

use idem::inbox::{Filter, State as Waits};
use idem::{Event, Tx, idempotent};
use idem_consume::inbox::Waiting;
use idem_consume::service::{MessageId, State};
use idem_consume::{Inbox, Service};
use idem_tests::consuming::until;

use super::Db;
use super::world::{Fault, Running, Script, World, book, end, mail, numbered};

#[idempotent(key = "id", consumer = "payments", attempts = 50, redelivery = "1d", retain = "30d")]
async fn pay(
    tx: &mut Tx<'_, Db>,
    MessageId(id): MessageId,
    State(script): State<Script>,
    inbox: Inbox<Db>,
) -> anyhow::Result<()> {
    script.perform(tx, format!("pay {id}")).await?;
    let (key, _) = id.split_once('/').unwrap();
    if inbox.cancel(tx, &format!("{key}/timer")).await? {
        script.perform(tx, format!("cancelled {key}")).await?;
    }
    Ok(())
}

pub(super) fn tomorrow() -> SystemTime {
    SystemTime::now() + Duration::from_hours(24)
}

impl World {
    pub(super) fn with_payments(&self) -> Service<Db, Script> {
        self.short_form().on("book", book).on("end", end).on("pay", pay)
    }

    /// Sends a timer of the type `end`. What precedes the `/` in its id is its key.
    pub(super) async fn set_timer(&self, id: &str, time: SystemTime) {
        let (key, _) = id.split_once('/').unwrap();
        let timer = Event::new("end", &()).key(key).not_before(time);
        let mut tx = idem::begin(&self.pool).await.unwrap();
        self.inbox.send(&mut tx, id, timer).await.unwrap();
        tx.commit().await.unwrap();
    }

    pub(super) async fn move_timer(&self, id: &str, time: SystemTime) {
        let mut tx = idem::begin(&self.pool).await.unwrap();
        assert!(self.inbox.reschedule(&mut tx, id, time).await.unwrap(), "{id}");
        tx.commit().await.unwrap();
    }

    /// Sets a timer for each of 20 keys, sends their payments, and then lets the timers become due.
    async fn pay_in_time(&self) {
        for key in numbered("k", 20) {
            self.set_timer(&format!("{key}/timer"), tomorrow()).await;
            self.send("pay", [format!("{key}/paid")]).await;
            self.move_timer(&format!("{key}/timer"), SystemTime::now()).await;
        }
    }
}

#[tokio::test]
async fn p19_after_downtime_a_message_that_arrived_in_time_cancels_its_deadline() {
    let world = World::new().await;
    world.pay_in_time().await;
    world.set_timer("unpaid/timer", SystemTime::now()).await;
    let services = [(); 2].map(|()| Running::start(world.with_payments()));
    world.finish(services).await;
    assert_eq!(world.applied("end").await, ["end unpaid/timer"]);
    assert_eq!(world.applied("cancelled").await.len(), 20);
}

#[tokio::test]
async fn p19_a_deadline_waits_for_a_paused_handler_which_can_still_cancel_it() {
    let world = World::new().await;
    let running = world.start_paused(|| world.with_payments(), "payments").await;
    world.pay_in_time().await;
    for key in numbered("k", 20) {
        world.until_held_up(&format!("{key}/timer"), "payments").await;
    }
    world.resume("payments").await;
    world.finish([running]).await;
    assert_eq!(world.applied("end").await, [""; 0]);
    assert_eq!(world.applied("cancelled").await.len(), 20);
}

#[tokio::test]
async fn p19_timers_run_in_the_order_of_their_times_and_later_messages_wait_for_them() {
    let world = World::new().await;
    world.script.fail("book k/0", Fault::Later);
    world.set_timer("k/second", tomorrow()).await;
    world.set_timer("k/first", tomorrow()).await;
    world.send("book", ["k/0"]).await;
    world.move_timer("k/first", SystemTime::now()).await;
    tokio::time::sleep(Duration::from_millis(5)).await;
    world.move_timer("k/second", SystemTime::now()).await;
    let running = Running::start(world.service(world.three_handlers()));
    world.until_held_up("k/first", "books").await;
    world.send("mail", ["k/1", "other/0"]).await;
    world.until_applied("mail other", 1).await;

    world.recover().await;
    world.finish([running]).await;
    let expected = ["mail other/0", "book k/0", "end k/first", "end k/second", "mail k/1"];
    assert_eq!(world.applied("").await, expected);
}

#[tokio::test]
async fn p19_a_timer_that_is_found_late_still_runs_before_what_was_sent_after_its_time() {
    let world = World::new().await;
    for key in numbered("k", 10) {
        world.send("book", [format!("{key}/0")]).await;
        world.set_timer(&format!("{key}/1"), tomorrow()).await;
        world.set_timer(&format!("{key}/2"), tomorrow()).await;
        world.move_timer(&format!("{key}/1"), SystemTime::now()).await;
        world.move_timer(&format!("{key}/2"), SystemTime::now()).await;
        // A message of the timer's own millisecond would count as in time.
        tokio::time::sleep(Duration::from_millis(5)).await;
        world.send("book", [format!("{key}/3")]).await;
    }
    world.finish([Running::start(world.with_payments())]).await;
    for key in numbered("k", 10) {
        let mut applied = world.applied("").await;
        applied.retain(|line| line.contains(&format!(" {key}/")));
        let expected = [("book", 0), ("end", 1), ("end", 2), ("book", 3)];
        assert_eq!(applied, expected.map(|(handler, id)| format!("{handler} {key}/{id}")));
    }
}

#[tokio::test]
async fn p19_a_message_whose_time_has_passed_keeps_its_place_among_those_that_are_sent_with_it() {
    let world = World::new().await;
    let now = || Event::new("book", &()).key("k");
    let overdue = Event::new("end", &()).key("k").not_before(SystemTime::UNIX_EPOCH);
    let mut tx = idem::begin(&world.pool).await.unwrap();
    let messages = [("k/0", now()), ("k/1", overdue), ("k/2", now())];
    world.inbox.send_all(&mut tx, messages).await.unwrap();
    tx.commit().await.unwrap();
    world.finish([Running::start(world.with_payments())]).await;
    assert_eq!(world.applied("").await, ["book k/0", "end k/1", "book k/2"]);
}

#[tokio::test]
async fn p22_a_timer_for_a_paused_handler_that_gets_every_message_holds_up_no_other_handler() {
    for first in ["book", "viewed"] {
        let world = World::new().await;
        let audit = || world.service(world.consumer(Waiting::new()).on("book", book).on("#", mail));
        let running = world.start_paused(audit, "mails").await;
        world.send(first, ["k/0"]).await;
        world.set_timer("k/timer", SystemTime::now()).await;
        world.send("book", ["k/1"]).await;
        world.until_applied("book k/1", 1).await;

        world.resume("mails").await;
        world.finish([running]).await;
        assert_eq!(world.applied("mail").await, ["mail k/0", "mail k/timer", "mail k/1"]);
    }
}

#[tokio::test]
async fn p19_a_paused_handler_that_alone_gets_a_message_and_its_deadline_can_still_cancel_that() {
    let world = World::new().await;
    let saga = || world.short_form().on("book", book).on("pay", pay).on("end", pay);
    let running = world.start_paused(saga, "payments").await;
    world.send("pay", ["k/paid"]).await;
    world.set_timer("k/timer", SystemTime::now()).await;
    world.until_held_up("k/timer", "payments").await;

    world.resume("payments").await;
    world.finish([running]).await;
    assert_eq!(world.applied("").await, ["pay k/paid", "cancelled k"]);
}

/// On SQLite, the open transaction would be the only writer.
#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p22_changing_a_timer_that_another_transaction_has_replaced_needs_no_second_connection() {
    let world = World::with_connections(2).await;
    world.set_timer("k/timer", tomorrow()).await;
    let mut tx = idem::begin(&world.pool).await.unwrap();
    sqlx::query("SELECT 1 FROM applied").fetch_all(&mut *tx).await.unwrap();

    let mut other = idem::begin(&world.pool).await.unwrap();
    assert!(world.inbox.cancel(&mut other, "k/timer").await.unwrap());
    other.commit().await.unwrap();
    world.set_timer("k/timer", tomorrow()).await;

    let _last_connection = world.pool.acquire().await.unwrap();
    assert!(world.inbox.reschedule(&mut tx, "k/timer", tomorrow()).await.unwrap());
    assert!(world.inbox.cancel(&mut tx, "k/timer").await.unwrap());
}

#[tokio::test]
async fn p19_with_only_one_handler_the_end_of_a_retry_wakes_the_timer_behind_it() {
    let world = World::new().await;
    world.script.fail("book k/0", Fault::Later);
    world.send("book", ["k/0"]).await;
    world.set_timer("k/timer", SystemTime::now()).await;
    let running = Running::start(world.service(world.consumer(Waiting::new()).on("#", book)));
    world.until_held_up("k/timer", "books").await;

    world.recover().await;
    world.finish([running]).await;
    assert_eq!(world.applied("").await, ["book k/0", "book k/timer"]);
}

#[tokio::test]
async fn p19_a_timer_waits_for_a_message_that_misses_a_row_and_lets_the_message_that_writes_it_pass() {
    let world = World::new().await;
    let needs_order = Fault::Needs("SELECT 1 FROM applied WHERE name = 'book k/order'");
    world.script.fail("pay", needs_order);
    world.send("pay", ["k/paid"]).await;
    world.set_timer("k/timer", SystemTime::now()).await;
    world.set_timer("k/survey", SystemTime::now()).await;
    let running = Running::start(world.with_payments());
    world.until_held_up("k/timer", "payments").await;
    world.send("book", ["k/order"]).await;
    world.until_applied("book", 1).await;

    world.recover().await;
    world.finish([running]).await;
    let expected = ["book k/order", "pay k/paid", "cancelled k", "end k/survey"];
    assert_eq!(world.applied("").await, expected);
}

/// On SQLite, the handler that hangs would be the only writer.
#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p19_timers_that_have_let_messages_pass_take_their_place_again_once_the_missing_row_is_written() {
    let world = World::new().await;
    let needs_order = Fault::Needs("SELECT 1 FROM applied WHERE name = 'book k/order'");
    world.script.fail("pay", needs_order);
    world.script.fail("book k/1", Fault::Hang);
    world.send("pay", ["k/paid"]).await;
    world.set_timer("k/first", SystemTime::now()).await;
    world.set_timer("k/second", SystemTime::now()).await;
    let running = Running::start(world.with_payments());
    world.until_held_up("k/second", "payments").await;

    // The key has a backlog when the payment succeeds.
    world.send("book", ["k/order", "k/1", "k/2", "k/3"]).await;
    world.until_called("book k/1", 1).await;
    world
        .execute("UPDATE idem_inbox SET due_at = 0 WHERE handler = 'payments' AND leased_by = 0")
        .await;
    until("the timers to take their place", async || {
        let passed = sqlx::query("SELECT 1 FROM idem_inbox WHERE list = 'yielding'").fetch_all(&world.pool);
        passed.await.unwrap().is_empty()
    })
    .await;

    world.script.fix();
    world.finish([running]).await;
    let expected = ["book k/1", "end k/first", "end k/second", "book k/2", "book k/3"];
    assert_eq!(world.applied("").await[2..], expected);
}

#[tokio::test]
async fn p19_a_timer_does_not_pass_one_that_has_waited_for_a_message_which_was_then_dropped() {
    let world = World::new().await;
    world
        .script
        .fail("pay", Fault::Needs("SELECT 1 FROM applied WHERE name = 'never'"));
    world.send("pay", ["k/paid"]).await;
    world.set_timer("k/first", SystemTime::now()).await;
    world.set_timer("k/second", tomorrow()).await;
    let running = Running::start(world.with_payments());
    world.until_held_up("k/first", "payments").await;
    running.stop().await;

    // Nothing wakes the first timer.
    world.execute("DELETE FROM idem_inbox WHERE handler = 'payments'").await;
    world.move_timer("k/second", SystemTime::now()).await;
    let running = Running::start(world.with_payments());
    world.until_applied("end k/second", 1).await;
    running.stop().await;
    assert_eq!(world.applied("end").await, ["end k/first", "end k/second"]);
}

/// On SQLite, the open transaction would be the only writer.
#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p22_changing_a_timer_that_became_due_during_the_transaction_holds_up_no_other_message() {
    for is_cancelled in [true, false] {
        let world = World::new().await;
        world.script.fail("book order-5/unfinished", Fault::Later);
        world.send("book", ["order-5/unfinished"]).await;
        world.set_timer("order-4/timer", tomorrow()).await;
        world.set_timer("order-5/timer", tomorrow()).await;
        let running = Running::start(world.service(world.three_handlers()));

        // This read fixes the snapshot on MySQL.
        let mut tx = idem::begin(&world.pool).await.unwrap();
        sqlx::query("SELECT 1 FROM applied").fetch_all(&mut *tx).await.unwrap();
        world.move_timer("order-5/timer", SystemTime::now()).await;
        world.until_held_up("order-5/timer", "books").await;
        let is_in_time = if is_cancelled {
            world.inbox.cancel(&mut tx, "order-5/timer").await
        } else {
            world.inbox.reschedule(&mut tx, "order-5/timer", tomorrow()).await
        };
        assert!(is_in_time.unwrap());

        // Its neighbour in the index of ids runs meanwhile.
        world.move_timer("order-4/timer", SystemTime::now()).await;
        world.until_applied("end order-4/timer", 1).await;
        tx.commit().await.unwrap();
        running.stop().await;
        assert_eq!(world.entries().await.len(), if is_cancelled { 1 } else { 2 });
    }
}

#[tokio::test]
async fn p19_a_delayed_event_from_the_outbox_also_waits_for_a_message_that_misses_a_row() {
    let world = World::new().await;
    world.script.fail("pay", Fault::Needs("SELECT 1 FROM applied"));
    world.send("pay", ["k/paid"]).await;
    let service = world.with_payments();
    let running = Running::start(service);
    until("the start", async || running.monitor.health().is_healthy()).await;
    let mut tx = idem::begin(&world.pool).await.unwrap();
    let deadline = Event::new("end", &()).key("k").delay(Duration::from_millis(100));
    idem::publish(&mut tx, deadline).await.unwrap();
    tx.commit().await.unwrap();
    until("the deadline to be held up", async || {
        world.entries().await.iter().any(|entry| entry.held_up_by.is_some())
    })
    .await;

    world.recover().await;
    world.finish([running]).await;
    assert_eq!(world.applied("").await[0], "pay k/paid");
    assert_eq!(world.applied("end").await.len(), 1);
}

#[tokio::test]
async fn p19_a_timer_that_is_rescheduled_while_it_waits_frees_its_key() {
    let world = World::new().await;
    world.script.fail("book k/0", Fault::Later);
    world.send("book", ["k/0"]).await;
    world.set_timer("k/timer", SystemTime::now()).await;
    let running = Running::start(world.service(world.three_handlers()));
    world.until_held_up("k/timer", "books").await;
    world.send("mail", ["k/1"]).await;
    world.move_timer("k/timer", tomorrow()).await;

    world.recover().await;
    world.until_waiting(&[("k/timer", Waits::Delayed)]).await;
    assert_eq!(world.entries().await[0].error, None);
    running.stop().await;
    assert_eq!(world.applied("").await, ["book k/0", "mail k/1"]);
}

#[tokio::test]
async fn p22_a_timer_does_not_wait_for_a_handler_that_no_other_message_would_wait_for() {
    for is_lagging in [true, false] {
        let world = World::new().await;
        world.script.fail("mail", Fault::Later);
        world.send("paid", ["k/0"]).await;
        world.set_timer("k/timer", SystemTime::now()).await;
        let routes = world.consumer(Waiting::new()).on("end", end);
        let routes = if is_lagging {
            routes.on_lagging("paid", mail)
        } else {
            routes.on("paid", end).on("paid", mail)
        };
        let running = Running::start(world.service(routes));
        world.until_applied("end k/timer", 1).await;
        running.stop().await;
    }

    let world = World::new().await;
    let audit = || world.service(world.consumer(Waiting::new()).on("#", mail).on("end", end));
    let running = world.start_paused(audit, "mails").await;
    world.send("paid", ["k/0"]).await;
    world.set_timer("k/timer", SystemTime::now()).await;
    world.until_applied("end k/timer", 1).await;
    running.stop().await;
}

#[tokio::test]
async fn p19_timers_that_are_not_due_hold_up_no_message_of_their_key() {
    let world = World::new().await;
    let timer = |id| (id, Event::new("end", &()).key("k").not_before(tomorrow()));
    let mut tx = idem::begin(&world.pool).await.unwrap();
    let timers = numbered("k/timer-", 10_000).into_iter().map(timer);
    world.inbox.send_all(&mut tx, timers).await.unwrap();
    tx.commit().await.unwrap();
    world.send("book", numbered("k/", 10)).await;
    let running = Running::start(world.service(world.three_handlers()));
    world.until_applied("book", 10).await;
    running.stop().await;

    let groups = Filter::all().groups(&world.pool).await.unwrap();
    assert_eq!((groups[0].state, groups[0].messages), (Waits::Delayed, 10_000));
}
