//! A database with letters, effects and events, written by the library itself.

use idem::effects::{Effect, EffectKey, Failed, Ledger, Provider};
use idem::failures::{Filter, Put};
use idem::{Backend, DeadLetters, Delivery, Event, Outbox, Received, Tenant};
use idem_tests::{Fixture, Picky, Server};
use sqlx::Pool;

pub(crate) struct Store<DB: Backend + Server<Db = DB>> {
    pub(crate) pool: Pool<DB>,
    pub(crate) letters: DeadLetters<DB>,
    pub(crate) ledger: Ledger<DB>,
    pub(crate) outbox: Outbox<DB>,
    fixture: Fixture<DB>,
}

impl<DB: Backend + Server<Db = DB>> Store<DB> {
    pub(crate) async fn new() -> Self {
        assert!(idem::effects::set_namespace("test"));
        let fixture = Fixture::<DB>::new().await;
        let pool = fixture.pool(4).await;
        Tenant::new(fixture.name()).unwrap().assign(&pool).unwrap();
        let letters = DeadLetters::new(&pool);
        let ledger = Ledger::new(&pool);
        let outbox = Outbox::new(&pool);
        letters.migrate().await.unwrap();
        outbox.migrate().await.unwrap();
        Self {
            pool,
            letters,
            ledger,
            outbox,
            fixture,
        }
    }

    pub(crate) fn name(&self) -> &str {
        self.fixture.name()
    }

    /// Returns a pool of one connection, whose session's counters then cover all its statements.
    pub(crate) async fn pool_of_one(&self) -> Pool<DB> {
        self.fixture.pool(1).await
    }

    pub(crate) fn url(&self) -> String {
        self.fixture.url.clone()
    }

    pub(crate) async fn execute(&self, statements: &str)
    where
        for<'c> &'c Pool<DB>: sqlx::Executor<'c, Database = DB>,
    {
        let statements = sqlx::raw_sql(sqlx::AssertSqlSafe(statements.to_owned()));
        statements.execute(&self.pool).await.unwrap();
    }

    /// Runs the command line.
    pub(crate) fn idem(&self, line: &str) -> crate::run::Answer {
        let mut command = crate::run::command(&line.split(' ').collect::<Vec<_>>());
        command.args(["--url", &self.url()]).env("IDEM_OPERATOR", "on-call");
        command.output().unwrap().into()
    }

    pub(crate) async fn publish(&self, events: impl IntoIterator<Item = Event>) {
        let mut tx = self.pool.begin().await.unwrap();
        for event in events {
            idem::publish(&mut tx, event).await.unwrap();
        }
        tx.commit().await.unwrap();
    }

    /// Gives up a message of `billing`.
    pub(crate) async fn give_up(&self, key: &str, payload: &[u8], error: &str) {
        let delivery = Delivery::of("billing", key);
        let received = Received::new(payload);
        let put = self.letters.put(delivery, &received, error).await.unwrap();
        assert!(matches!(put, Put::Stored(_)), "{put:?}");
    }

    /// The id and the state of each letter.
    pub(crate) async fn states(&self) -> Vec<String> {
        let letters = self.letters.list(&Filter::all(), 100).await.unwrap();
        letters
            .iter()
            .map(|letter| format!("{} {}", letter.id, letter.state))
            .collect()
    }

    /// Runs an effect of `billing`. Without a result, the provider does not answer.
    pub(crate) async fn charge(&self, name: &str, message: &str, result: Option<&str>) -> EffectKey {
        let answer = result
            .map(str::to_owned)
            .ok_or(Failed::unknown(format!("no answer for {message}")));
        let effect = Effect::new(name, Provider::once(), &message.to_owned(), async |_| answer);
        let charged = Delivery::of("billing", message).effect(&self.pool, effect).await;
        assert_eq!(charged.is_ok(), result.is_some());
        let entries = self.ledger.of_message(message).await.unwrap();
        entries.iter().find(|entry| entry.effect == name).unwrap().key
    }

    /// Runs a relay that refuses one topic, and returns the payloads that it has sent.
    pub(crate) async fn relay(&self, refused: &'static str) -> Vec<String> {
        let publisher = Picky::refusing(refused);
        let relay = self.outbox.relay(&publisher).attempts(1);
        relay
            .keep_sent(std::time::Duration::from_hours(1))
            .flush()
            .await
            .unwrap();
        publisher.payloads()
    }
}

pub(crate) fn event(topic: &str, key: &str, payload: &str) -> Event {
    Event::bytes(topic, "text/plain", payload).key(key)
}
