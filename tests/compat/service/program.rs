//! The service whose data is checked in, and the day on which it leaves a row in each of its tables.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use idem::error::Marked;
use idem::failures::Filter;
use idem::inbox::{self, Entry};
use idem::operator::{Actions, LetterAction};
use idem::replicas::{Address, Replicas};
use idem::{DeadLetters, Event, Tx, idempotent};
use idem_consume::service::{Json, MessageId, State};
use idem_consume::{Inbox, Service};
use idem_tests::consuming::until;
use sqlx::Pool;

use super::Db;

/// The service's state.
#[derive(Clone, Default)]
pub(super) struct Shop {
    /// While this is set, the handlers fail for some of the messages.
    has_faults: bool,
    handled: Arc<Mutex<Vec<String>>>,
}

impl Shop {
    /// The handler, the id and the payload of each call that has succeeded, in order.
    pub(super) fn handled(&self) -> Vec<String> {
        self.handled.lock().unwrap().clone()
    }

    fn note(&self, handler: &str, id: &str, payload: &str) {
        self.handled.lock().unwrap().push(format!("{handler} {id}: {payload}"));
    }
}

#[idempotent(key = "id", consumer = "books", attempts = 5, retain = "forever")]
pub(super) async fn book(
    _: &mut Tx<'_, Db>,
    MessageId(id): MessageId,
    Json(payload): Json<String>,
    State(shop): State<Shop>,
) -> anyhow::Result<()> {
    if shop.has_faults && id.starts_with("poison") {
        return Err(Marked::permanent("no such account").into());
    }
    shop.note("book", &id, &payload);
    Ok(())
}

#[idempotent(key = "id", consumer = "mails", attempts = 5, retain = "forever")]
async fn mail(
    _: &mut Tx<'_, Db>,
    MessageId(id): MessageId,
    Json(payload): Json<String>,
    State(shop): State<Shop>,
) -> anyhow::Result<()> {
    if shop.has_faults && id == "failed" {
        let later = Marked::transient("the mailbox is full").retry_after(Duration::from_hours(1));
        return Err(later.into());
    }
    shop.note("mail", &id, &payload);
    Ok(())
}

pub(super) fn inbox(pool: &Pool<Db>) -> Inbox<Db> {
    Inbox::new(pool, "billing")
}

pub(super) fn service(pool: &Pool<Db>, shop: &Shop) -> Service<Db, Shop> {
    let routes = inbox(pool).consumer().on("paid", book).on("paid", mail);
    let routes = routes.on("booked", book).on("new-year", book);
    Service::new(pool, "shop")
        .state(shop.clone())
        .consume(routes)
        .schedule("new-year", "0 0 1 1 *")
        .pruner(None)
        .waive("durability")
        // The tests share a process, and have the same handlers for each database.
        .waive("shared-consumer")
        .waive("tenants")
}

pub(super) fn event(topic: &str, key: &str) -> Event {
    Event::new(topic, &"12 €").key(key)
}

pub(super) async fn send(pool: &Pool<Db>, id: &str, event: Event) {
    let mut transaction = idem::begin(pool).await.unwrap();
    inbox(pool).send(&mut transaction, id, event).await.unwrap();
    transaction.commit().await.unwrap();
}

pub(super) async fn entries(pool: &Pool<Db>) -> Vec<Entry> {
    inbox::Filter::all().list(pool, 100).await.unwrap()
}

/// The address of the service's one consumer, as its first process has reported it.
pub(super) async fn address(pool: &Pool<Db>) -> Address {
    let replicas = Replicas::read(pool).await.unwrap();
    let process = &replicas.processes[0];
    process.address(&process.consumers[0])
}

/// Fills an empty database.
pub(super) async fn write(pool: &Pool<Db>) {
    inbox(pool).migrate().await.unwrap();
    send(pool, "done", event("paid", "alice")).await;
    send(pool, "failed", event("paid", "bob")).await;
    send(pool, "behind", event("paid", "bob")).await;
    send(pool, "poison-dropped", event("booked", "carol")).await;
    send(pool, "poison-replayed", event("booked", "dave")).await;

    let shop = Shop {
        has_faults: true,
        ..Shop::default()
    };
    let letters = DeadLetters::new(pool);
    let is_settled = async || {
        let entries = entries(pool).await;
        let are_copies = entries.iter().all(|entry| entry.handler.is_some());
        are_copies && shop.handled().len() == 4 && letters.list(&Filter::all(), 10).await.unwrap().len() == 2
    };
    let settled = until("two copies and two dead letters", is_settled);
    Box::pin(service(pool, &shop).run_until(settled)).await.unwrap();

    // While the service is down, an operator acts, more messages arrive, and the schedule misses its ticks.
    let actions = Actions::new(pool, "ops");
    let address = address(pool).await;
    actions.pause(&address, Some("mails"), "a new provider").await.unwrap();
    let plan = async |action, key| actions.plan_letters(action, &Filter::all().key(key), 10).await.unwrap();
    let drop = plan(LetterAction::Drop, "poison-dropped").await;
    actions.apply_letters(&drop, |_| {}).await.unwrap();
    let replay = plan(LetterAction::Replay(None), "poison-replayed").await;
    actions.start_job(&replay).await.unwrap();

    send(pool, "ready", event("booked", "erin")).await;
    let in_two_centuries = SystemTime::UNIX_EPOCH + Duration::from_hours(200 * 365 * 24);
    send(pool, "delayed", event("booked", "frank").not_before(in_two_centuries)).await;
    let last_tick_in_2020 = "UPDATE idem_leases SET token = 1577836800000 WHERE name LIKE '%new-year%'";
    let backdated = sqlx::raw_sql(last_tick_in_2020).execute(pool).await.unwrap();
    assert_eq!(backdated.rows_affected(), 1);
}
