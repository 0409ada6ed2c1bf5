//! A service that was stopped with every kind of row in its inbox. Its data is checked in for the releases that have timers.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use idem::error::Marked;
use idem::inbox::{Filter, State as Waits};
use idem::internal::Subscription;
use idem::operator::{Actions, Change as _, InboxAction, Rerun};
use idem::{Event, Tx, idempotent};
use idem_consume::Service;
use idem_consume::service::{Json, MessageId, State};
use idem_tests::consuming::until;
use sqlx::Pool;
use tokio::time::sleep;

use super::program::{address, entries, inbox, send};
use super::{Db, data};

/// The names of the messages that have taken effect. Each begins with its key.
#[derive(Clone, Default)]
struct Log {
    /// While this is set, the payments of two keys fail.
    has_faults: bool,
    names: Arc<Mutex<Vec<String>>>,
}

impl Log {
    fn note(&self, name: String) {
        self.names.lock().unwrap().push(name);
    }

    fn of_key(&self, key: &str) -> Vec<String> {
        let names = self.names.lock().unwrap();
        let own = names
            .iter()
            .filter_map(|name| name.strip_prefix(key)?.strip_prefix('/'));
        own.map(str::to_owned).collect()
    }
}

#[idempotent(key = "id", consumer = "payments", attempts = 1000, retain = "forever")]
async fn pay(
    _: &mut Tx<'_, Db>,
    id: MessageId,
    Json(name): Json<String>,
    State(log): State<Log>,
) -> anyhow::Result<()> {
    if log.has_faults && name.starts_with("retried/") {
        return Err(Marked::transient("not yet").retry_after(Duration::from_hours(1)).into());
    }
    if log.has_faults && name.starts_with("missing/") {
        return Err(sqlx::Error::RowNotFound.into());
    }
    log.note(name);
    Ok(())
}

#[idempotent(key = "id", consumer = "endings", attempts = 5, retain = "forever")]
async fn end(
    _: &mut Tx<'_, Db>,
    id: MessageId,
    Json(name): Json<String>,
    State(log): State<Log>,
) -> anyhow::Result<()> {
    log.note(name);
    Ok(())
}

#[idempotent(key = "id", consumer = "reminders", attempts = 5, retain = "forever")]
async fn remind(
    _: &mut Tx<'_, Db>,
    id: MessageId,
    Json(name): Json<String>,
    State(log): State<Log>,
) -> anyhow::Result<()> {
    log.note(name);
    Ok(())
}

fn service(pool: &Pool<Db>, log: &Log) -> Service<Db, Log> {
    let service = Service::new(pool, "shop").state(log.clone()).inbox("billing");
    let service = service.on("pay", pay).on("end", end).on("remind", remind);
    let service = service.keep_finished(Duration::from_hours(24 * 365 * 100)).pruner(None);
    service.waive("durability").waive("shared-consumer").waive("tenants")
}

fn event(kind: &str, name: &str) -> Event {
    let (key, _) = name.split_once('/').unwrap();
    Event::new(kind, &name).key(key)
}

async fn send_job(pool: &Pool<Db>, kind: &str, name: &str) {
    send(pool, name, event(kind, name)).await;
    sleep(Duration::from_millis(5)).await;
}

async fn send_timer(pool: &Pool<Db>, name: &str, delay: Duration) {
    send(pool, name, event("end", name).not_before(SystemTime::now() + delay)).await;
    sleep(Duration::from_millis(5)).await;
}

/// Fills an empty database.
async fn write(pool: &Pool<Db>) {
    inbox(pool).migrate().await.unwrap();
    send_job(pool, "pay", "rerun/paid").await;
    let log = Log {
        has_faults: true,
        ..Log::default()
    };
    let is_empty = until("the first message", async || entries(pool).await.is_empty());
    Box::pin(service(pool, &log).run_until(is_empty)).await.unwrap();
    let actions = Actions::new(pool, "ops");
    actions
        .pause(&address(pool).await, Some("reminders"), "")
        .await
        .unwrap();

    // Three timers are held. One has a job behind it, and one key has a copy that waits for another handler.
    for (kind, key) in [("pay", "retried"), ("pay", "missing"), ("remind", "paused")] {
        send_job(pool, kind, &format!("{key}/first")).await;
        if key == "paused" {
            send_job(pool, "pay", "paused/second").await;
        }
        send_timer(pool, &format!("{key}/timer"), Duration::ZERO).await;
    }
    send_job(pool, "end", "retried/after").await;
    let are_held = until("the timers to be held", async || {
        let entries = entries(pool).await;
        entries.iter().filter(|entry| entry.held_up_by.is_some()).count() == 4
    });
    Box::pin(service(pool, &log).run_until(are_held)).await.unwrap();

    // A process leases a message, and dies.
    send_job(pool, "pay", "leased/first").await;
    send_job(pool, "end", "leased/second").await;
    let mut subscription = Subscription::new((*inbox(pool)).clone(), Duration::from_secs(1));
    let leased = subscription.take(&[("", 8)], true, usize::MAX).await.unwrap();
    assert!(leased.rows.iter().any(|row| row.id == "leased/first"));

    // While the service is down, a deadline passes, and an operator reruns a message.
    send_timer(pool, "overdue/timer", Duration::from_secs(1)).await;
    send_job(pool, "pay", "overdue/first").await;
    send_job(pool, "pay", "overdue/second").await;
    sleep(Duration::from_secs(1)).await;
    send_job(pool, "pay", "overdue/after").await;
    send_timer(pool, "future/timer", Duration::from_hours(24 * 365 * 100)).await;
    let rerun = Rerun::period("payments", SystemTime::UNIX_EPOCH..SystemTime::now()).ids(vec!["rerun/paid".to_owned()]);
    let plan = actions.plan_rerun(&rerun).await.unwrap();
    plan.apply(&actions, &mut |_| {}).await.unwrap();
}

#[tokio::test]
async fn p17_each_row_that_an_earlier_release_has_left_in_the_inbox_runs_once_and_in_order() {
    for dump in data::dumps("backlog", write).await {
        let (_fixture, pool) = data::load(&dump).await;
        let second = Filter::all()
            .id("paused/second")
            .list(&pool, 1)
            .await
            .unwrap()
            .remove(0);
        assert_eq!(second.error, None);
        let actions = Actions::new(&pool, "successor");
        let trace = actions.trace("future").await.unwrap();
        assert_eq!(trace.waiting[0].id, "future/timer");
        send_job(&pool, "end", "overdue/new").await;

        let log = Log::default();
        let operate = async {
            until("the keys that wait for nothing", async || {
                log.of_key("overdue").len() == 5
            })
            .await;
            assert_eq!(log.of_key("paused"), [""; 0]);
            actions.resume(&address(&pool).await, Some("reminders")).await.unwrap();
            let failed = Filter::all().state(Waits::Failed);
            let plan = actions.plan_inbox(InboxAction::Run, &failed, 10).await.unwrap();
            actions.apply_inbox(&plan).await.unwrap();
            until("the inbox to drain", async || entries(&pool).await.len() == 1).await;
        };
        Box::pin(service(&pool, &log).run_until(operate)).await.unwrap();

        assert_eq!(log.of_key("retried"), ["first", "timer", "after"]);
        assert_eq!(log.of_key("missing"), ["first", "timer"]);
        assert_eq!(log.of_key("paused"), ["first", "second", "timer"]);
        assert_eq!(log.of_key("leased"), ["first", "second"]);
        assert_eq!(log.of_key("overdue"), ["first", "second", "timer", "after", "new"]);
        assert_eq!(log.of_key("rerun"), ["paid"]);
        let mut tx = idem::begin(&pool).await.unwrap();
        assert!(inbox(&pool).cancel(&mut tx, "future/timer").await.unwrap());
        tx.commit().await.unwrap();
    }
}
