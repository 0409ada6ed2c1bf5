//! Users' data stays out of the text of statements, and so out of logs.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use idem::effects::{Effect, Failed, Ledger, Provider, Settled};
use idem::error::Marked;
use idem::operator::{Actions, Operator, Scope, Table};
use idem::outbox::{Outgoing, PublishError, Publisher};
use idem::{Claimed, DeadLetters, Delivery, Event, Outbox, Received, Tenant, Tx, idempotent};
use idem_consume::inbox::Waiting;
use idem_consume::service::MessageId;
use idem_consume::testing::InMemory;
use idem_tests::consuming::until;
use sqlx::{AssertSqlSafe, Row as _};

use super::Db;
use super::world::{Running, World};
use crate::statement_log;

type Conn = <Db as sqlx::Database>::Connection;

/// Differs between the databases.
const MARKER: &str = concat!("private ", module_path!());

#[idempotent(key = "id", consumer = "tellers", attempts = 5, redelivery = "1d", retain = "30d")]
async fn tell(_: &mut Tx<'_, Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    static POSTPONED: AtomicU32 = AtomicU32::new(0);
    let error = match id.as_str() {
        "later" => {
            let call = POSTPONED.fetch_add(1, Ordering::Relaxed);
            Marked::transient(format!("{MARKER} call {call}")).retry_after(Duration::from_hours(1))
        }
        "down" => Marked::outage(MARKER),
        _ => Marked::permanent(MARKER),
    };
    Err(error.into())
}

struct Refusing;

impl Publisher for Refusing {
    async fn publish(&self, _: &Outgoing) -> Result<(), PublishError> {
        Err(PublishError::refused(MARKER))
    }
}

fn event() -> Event {
    Event::new("told", MARKER).key("k1").header("note", MARKER)
}

impl World {
    async fn column(&self, query: &str) -> Vec<Vec<u8>> {
        let rows = sqlx::query(AssertSqlSafe(query)).fetch_all(&self.pool).await.unwrap();
        let values = rows.iter().map(|row| row.try_get_unchecked::<Option<Vec<u8>>, _>(0));
        values.filter_map(Result::unwrap).collect()
    }

    /// Waits until this many rows have the text in each of these columns, which shows that their statements have run.
    async fn until_stored(&self, text: &str, rows: usize, table: &str, columns: &[&str]) {
        for column in columns {
            let query = format!("SELECT {column} FROM {table}");
            until(&format!("{rows} of `{text}` in {query}"), async || {
                let mut values = self.column(&query).await;
                values.retain(|value| String::from_utf8_lossy(value).contains(text));
                values.len() >= rows
            })
            .await;
        }
    }

    async fn send_and_fail(&self) {
        let broker = self.broker.as_ref().unwrap();
        let deliver = |id| broker.publish_to("told", id, &[("note", MARKER.as_bytes())], MARKER);
        let running = Running::start(self.service(self.consumer(Waiting::new()).on("told", tell)));
        let content = ["payload", "headers", "error"];
        deliver("never");
        self.until_stored(MARKER, 1, "idem_dead_letters", &content).await;
        deliver("later");
        self.until_stored(MARKER, 1, "idem_inbox", &content).await;
        self.until_stored(MARKER, 1, "idem_errors", &["error"]).await;
        self.execute("UPDATE idem_inbox SET due_at = 0").await;
        self.until_stored("call 1", 1, "idem_inbox", &["error"]).await;
        deliver("down");
        self.until_stored(MARKER, 1, "idem_processes", &["report"]).await;
        running.stop().await;

        self.execute("DELETE FROM idem_inbox").await;
        let mut tx = self.pool.begin().await.unwrap();
        self.inbox.send(&mut tx, "sent", event()).await.unwrap();
        tx.commit().await.unwrap();
        self.until_stored(MARKER, 1, "idem_inbox", &content[..2]).await;
    }

    async fn publish_and_relay(&self) {
        let outbox = Outbox::new(&self.pool);
        outbox.migrate().await.unwrap();
        let mut tx = idem::begin(&self.pool).await.unwrap();
        idem::publish(&mut tx, event()).await.unwrap();
        publish(idem::claim(&mut tx, "events", "joined").await.unwrap(), [event()]).await;
        tx.commit().await.unwrap();
        publish(idem::claim(&self.pool, "events", "alone").await.unwrap(), [event()]).await;
        self.until_stored(MARKER, 3, "outbox", &["payload", "headers"]).await;
        outbox.relay(Refusing).flush().await.unwrap();
        self.until_stored(MARKER, 1, "idem_outbox_blocks", &["error"]).await;
    }

    async fn call_and_settle(&self) {
        let _ = idem::effects::set_namespace("tests");
        let ledger = Ledger::new(&self.pool);
        let request = MARKER.to_owned();
        let call = async |id, answer: Result<String, Failed>| {
            let effect = Effect::new("tell", Provider::once(), &request, async |_| answer);
            Delivery::of("effects", id).effect(&self.pool, effect).await.is_ok()
        };
        assert!(call("done", Ok(request.clone())).await);
        assert!(!call("unknown", Err(Failed::unknown(MARKER))).await);
        // The second call replaces the key of the first.
        for _ in 0..2 {
            assert!(!call("declined", Err(Failed::declined(MARKER))).await);
        }
        self.until_stored(MARKER, 3, "idem_effects", &["request"]).await;
        self.until_stored(MARKER, 2, "idem_effects", &["error"]).await;
        let key = self.column("SELECT effect_key FROM idem_effects WHERE message_id = 'unknown'");
        let key = String::from_utf8(key.await.remove(0)).unwrap().parse().unwrap();
        assert_eq!(ledger.settle(&key, &request).await.unwrap(), Settled::Now);
        self.until_stored(MARKER, 2, "idem_effects", &["result"]).await;
    }

    async fn store_forget_and_correct(&self) {
        let body = async |_: &mut Conn| Ok::<_, idem::Error>(MARKER.to_owned());
        let stored = Delivery::of("results", "r1").replay(&self.pool, body).await;
        assert!(stored.unwrap().is_processed());
        self.until_stored(MARKER, 1, "processed_messages", &["result"]).await;
        let actions = Actions::new(&self.pool, "tests");
        let claims = Operator::new(&self.pool).find(Table::Plain, "results", "r1").await;
        let plan = actions.plan_forget(&claims.unwrap()).await.unwrap();
        assert!(actions.apply_forget(&plan).await.unwrap().is_complete());
        self.until_stored(MARKER, 1, "idem_history", &["replaced"]).await;

        let letters = DeadLetters::new(&self.pool);
        let copy = Received::new(format!("{MARKER} again"));
        letters
            .put(Delivery::of("tellers", "never"), &copy, MARKER)
            .await
            .unwrap();
        let id = letters.list(&idem::failures::Filter::all(), 1).await.unwrap()[0].id;
        let plan = actions.plan_correction(id).await.unwrap();
        let corrected = format!("{MARKER} corrected");
        let applied = actions.apply_correction(&plan, corrected.as_bytes(), true).await;
        assert!(applied.unwrap().is_complete());
        self.until_stored(MARKER, 2, "idem_history", &["replacement"]).await;
        let found = actions.mentions(MARKER, Scope::Contents).await.unwrap();
        assert_eq!(
            [found.letters.len(), found.waiting.len(), found.events.len()],
            [1, 1, 3]
        );
        assert_eq!(actions.mentions("k1", Scope::Ids).await.unwrap().events.len(), 3);
        assert!(letters.replay_corrected(id, MARKER.as_bytes()).await.unwrap());
    }
}

async fn publish(claimed: Claimed<'_, Db>, events: impl IntoIterator<Item = Event>) {
    let Claimed::Fresh(mut claim) = claimed else {
        panic!("a duplicate");
    };
    for event in events {
        claim.publish(event).unwrap();
    }
    claim.commit().await.unwrap();
}

/// That covers payloads, headers, results and errors.
#[tokio::test]
async fn p19_user_data_never_appears_in_the_text_of_logged_sql_statements() {
    statement_log::enable();
    let mut world = World::new().await;
    world.broker = Some(InMemory::new());
    Box::pin(world.send_and_fail()).await;
    Box::pin(world.publish_and_relay()).await;
    Box::pin(world.call_and_settle()).await;
    Box::pin(world.store_forget_and_correct()).await;
    let lines = statement_log::lines_with(MARKER);
    assert!(lines.is_empty(), "{}", lines.join("\n"));

    world.execute(&format!("SELECT '{MARKER}'")).await;
    let is_logged = async || !statement_log::lines_with(MARKER).is_empty();
    until("a statement with the marker in its text", is_logged).await;
}

#[tokio::test]
async fn an_erased_key_never_appears_in_the_text_of_logged_sql_statements() {
    const KEY: &str = "private person";
    statement_log::enable();
    let world = World::new().await;
    Tenant::new(world.fixture.name()).unwrap().assign(&world.pool).unwrap();
    DeadLetters::new(&world.pool).migrate().await.unwrap();
    Outbox::new(&world.pool).migrate().await.unwrap();
    let finished = idem::internal::FinishedMessages::new(&world.pool);
    finished.migrate().await.unwrap();
    world
        .execute("INSERT INTO processed_messages (consumer, message_id, result) VALUES ('billing', 'plain', '1')")
        .await;

    let actions = Actions::new(&world.pool, "tests");
    let keys = [KEY, "plain"].map(str::to_owned);
    let mut plan = actions.plan_erasure(&keys, None).await.unwrap();
    assert!(actions.apply_erasure(&mut plan).await.unwrap().is_recorded);
    assert_eq!(plan.found, [("stored result", 1)]);
    let lines = statement_log::lines_with(KEY);
    assert!(lines.is_empty(), "{}", lines.join("\n"));
}

/// There are more values than one statement of SQLite has parameters, and than a server has slots.
#[tokio::test]
async fn many_payloads_of_any_length_and_content_are_stored_unchanged() {
    let world = World::new().await;
    Tenant::new(world.fixture.name()).unwrap().assign(&world.pool).unwrap();
    Outbox::new(&world.pool).migrate().await.unwrap();
    let count: u32 = if world.fixture.url.starts_with("sqlite") {
        16_400
    } else {
        700
    };
    let payload = |number: u32| number.to_le_bytes()[..number as usize % 4].to_vec();
    let payloads: Vec<Vec<u8>> = (0..count).map(payload).collect();
    let events = payloads.iter().map(|payload| Event::bytes("e", "b", payload.clone()));
    publish(idem::claim(&world.pool, "events", "m").await.unwrap(), events).await;
    let stored = world.column("SELECT payload FROM outbox ORDER BY position").await;
    assert_eq!(stored, payloads);
}
