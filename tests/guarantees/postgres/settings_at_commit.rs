//! P18: what runs at COMMIT sees the settings that the body has left, as it would under plain sqlx.

use idem::delivery::Workers;
use idem::error::Step;
use idem::{Event, Outbox, Tx};

use crate::contract::*;

/// Each schema has these. The trigger's function finds its tables through the `search_path`.
const BOOKS: &str = "CREATE TABLE bookings (message text, cents int8);
    CREATE TABLE journal (message text, author text);
    CREATE FUNCTION balance() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
      IF (SELECT sum(cents) FROM bookings WHERE message = NEW.message) <> 0 THEN RAISE check_violation; END IF;
      INSERT INTO journal VALUES (NEW.message, current_user);
      RETURN NULL;
    END $$;
    CREATE CONSTRAINT TRIGGER balance AFTER INSERT ON bookings DEFERRABLE INITIALLY DEFERRED
      FOR EACH ROW EXECUTE FUNCTION balance();
    GRANT ALL ON bookings, journal TO pg_monitor";

/// The ways in which a body chooses its tenant, each with the user who then runs the trigger.
const CHOICES: [(&str, &str); 5] = [
    ("SET LOCAL search_path = {tenant}", "postgres"),
    ("SET search_path = {tenant}", "postgres"),
    (
        "SET LOCAL search_path = {tenant}; SET LOCAL ROLE pg_monitor",
        "pg_monitor",
    ),
    ("SET ROLE pg_monitor; SET search_path = {tenant}", "pg_monitor"),
    (
        "SET search_path = {tenant}; SET SESSION AUTHORIZATION pg_monitor",
        "pg_monitor",
    ),
];

/// What the library writes after the body.
#[derive(Debug, Clone, Copy, PartialEq)]
enum After {
    Nothing,
    Event,
    ValueAndEvent,
}

struct Booking<'a> {
    message: &'a str,
    choice: &'a str,
    cents: i64,
    after: After,
}

impl Booking<'_> {
    async fn write(&self, tx: &mut Tx<'_, Db>) -> Result<(), Fail> {
        run(tx, self.choice).await?;
        let insert = sqlx::query("INSERT INTO bookings VALUES ($1, $2)");
        insert.bind(self.message).bind(self.cents).execute(&mut *tx).await?;
        if self.after != After::Nothing {
            tx.publish(Event::new("booked", &self.cents))?;
        }
        Ok(())
    }

    async fn deliver<'c>(&self, source: impl idem::Source<'c, Database = Db>) -> Result<Outcome<()>, Fail> {
        if self.after == After::ValueAndEvent {
            book_and_store(source, self).await
        } else {
            book(source, self).await
        }
    }
}

#[idempotent(key = "booking.message", consumer = "billing", allow_shared_consumer)]
async fn book(tx: &mut Tx<'_, Db>, booking: &Booking<'_>) -> Result<(), Fail> {
    booking.write(tx).await
}

#[idempotent(key = "booking.message", consumer = "billing", allow_shared_consumer, replay)]
async fn book_and_store(tx: &mut Tx<'_, Db>, booking: &Booking<'_>) -> Result<(), Fail> {
    booking.write(tx).await
}

/// The pool's own schema has the template and the outbox. The tenant's has its own claims, for a joined delivery.
struct Schemas {
    test: Test,
    tenant: Fixture<Db>,
}

impl Schemas {
    async fn new() -> Self {
        let test = Test::new(2).await;
        Outbox::new(&test.pool).migrate().await.unwrap();
        sqlx::raw_sql(BOOKS).execute(&test.pool).await.unwrap();
        let tenant = Fixture::<Db>::new().await;
        let pool = tenant.pool(1).await;
        db::migrate(&pool).await.unwrap();
        let setup = format!("{BOOKS}; GRANT USAGE ON SCHEMA {} TO pg_monitor", tenant.name());
        sqlx::raw_sql(AssertSqlSafe(setup)).execute(&pool).await.unwrap();
        Self { test, tenant }
    }

    /// The authors of the tenant's journal rows for this message.
    async fn journal(&self, message: &str) -> Vec<String> {
        let select = format!("SELECT author FROM {}.journal WHERE message = $1", self.tenant.name());
        let select = sqlx::query_scalar(AssertSqlSafe(select)).bind(message);
        select.fetch_all(&self.test.pool).await.unwrap()
    }
}

#[track_caller]
fn assert_refused_at_commit(error: &Error) {
    let Error::Database { step, source } = error else {
        panic!("{error:?}");
    };
    let code = source.as_database_error().unwrap().code();
    assert_eq!((*step, code.as_deref()), (Step::Commit, Some("23514")));
}

/// Delivers a balanced and an unbalanced booking in each way. The redeliveries show that the session is restored.
async fn assert_triggers_see_the_tenant(
    schemas: &Schemas,
    mut deliver: impl AsyncFnMut(&Booking<'_>) -> Result<Outcome<()>, Fail>,
) {
    for after in [After::Nothing, After::Event, After::ValueAndEvent] {
        for (choice, author) in CHOICES {
            let choice = &choice.replace("{tenant}", schemas.tenant.name());
            let message = &format!("balanced {after:?} {choice}");
            let balanced = Booking {
                message,
                choice,
                cents: 0,
                after,
            };
            assert!(deliver(&balanced).await.unwrap().is_processed(), "{message}");
            assert!(!deliver(&balanced).await.unwrap().is_processed(), "{message}");
            assert_eq!(schemas.journal(message).await, [author], "{message}");

            let message = &format!("unbalanced {after:?} {choice}");
            let unbalanced = Booking {
                message,
                cents: 5,
                ..balanced
            };
            let Err(Fail::Delivery(error)) = deliver(&unbalanced).await else {
                panic!("{message} has committed");
            };
            assert_refused_at_commit(&error);
        }
    }
    let test = &schemas.test;
    assert_eq!(test.number("SELECT count(*) FROM journal").await, 0);
    assert_eq!(test.number("SELECT count(*) FROM outbox").await, 10);
    assert_eq!(test.number("SELECT count(*) FROM processed_messages").await, 15);
    assert_eq!(test.number("SELECT count(result) FROM processed_messages").await, 5);
}

#[tokio::test]
async fn p18_a_deferred_trigger_sees_the_handlers_settings_on_a_pool() {
    let schemas = Schemas::new().await;
    assert_triggers_see_the_tenant(&schemas, async |booking| booking.deliver(&schemas.test.pool).await).await;
}

#[tokio::test]
async fn p18_a_deferred_trigger_sees_the_handlers_settings_on_the_callers_connection() {
    let schemas = Schemas::new().await;
    let mut conn = schemas.test.pool.acquire().await.unwrap();
    assert_triggers_see_the_tenant(&schemas, async |booking| booking.deliver(&mut *conn).await).await;
}

#[tokio::test]
async fn p18_a_deferred_trigger_sees_the_handlers_settings_on_a_worker() {
    let schemas = Schemas::new().await;
    let mut worker = idem::Worker::new(&schemas.test.pool);
    assert_triggers_see_the_tenant(&schemas, async |booking| booking.deliver(&mut worker).await).await;
}

/// The messages wait for one connection, so most claims travel behind a COMMIT that follows an event.
#[tokio::test]
async fn p18_a_deferred_trigger_sees_the_handlers_settings_when_claims_are_pipelined() {
    let schemas = Schemas::new().await;
    let workers = Workers::with_quota(&schemas.test.pool, 1, Some(1));
    let choice = &format!("SET search_path = {}", schemas.tenant.name());
    let deliver = async |number: i32| {
        let message = &number.to_string();
        let booking = Booking {
            message,
            choice,
            cents: 0,
            after: After::Event,
        };
        assert!(booking.deliver(workers.clone()).await.unwrap().is_processed());
        assert_eq!(schemas.journal(message).await, ["postgres"]);
    };
    futures_util::future::join_all((0..20).map(deliver)).await;
    assert_eq!(schemas.test.number("SELECT count(*) FROM processed_messages").await, 20);
    assert_eq!(schemas.test.number("SELECT count(*) FROM outbox").await, 20);
}

/// This is the guide's recipe for one pool for all tenants.
#[tokio::test]
async fn p18_a_deferred_trigger_sees_the_settings_of_a_transaction_that_a_delivery_has_joined() {
    let schemas = Schemas::new().await;
    let deliver = async |message: &str, cents: i64| {
        let mut outer = idem::begin(&schemas.test.pool).await.unwrap();
        let set_local = sqlx::query("SELECT set_config('search_path', quote_ident($1), true)");
        set_local
            .bind(schemas.tenant.name())
            .execute(&mut *outer)
            .await
            .unwrap();
        let booking = Booking {
            message,
            choice: "SELECT",
            cents,
            after: After::Nothing,
        };
        assert!(booking.deliver(&mut outer).await.unwrap().is_processed());
        assert_eq!(number(&mut outer, "SELECT count(*) FROM journal").await.unwrap(), 0);
        outer.commit().await
    };
    assert_refused_at_commit(&deliver("unbalanced", 5).await.unwrap_err());
    deliver("balanced", 0).await.unwrap();
    assert_eq!(schemas.journal("balanced").await, ["postgres"]);
    assert_eq!(schemas.test.number("SELECT count(*) FROM journal").await, 0);
}

#[idempotent(key = "booking.message", consumer = "enclosing")]
async fn book_through_another_handler(#[tx] tx: &mut Conn, booking: &Booking<'_>) -> Result<(), Fail> {
    booking.deliver(tx).await.map(drop)
}

#[tokio::test]
async fn p18_a_deferred_trigger_sees_the_settings_of_a_joined_handler_wherever_idem_commits() {
    let schemas = Schemas::new().await;
    let pool = &schemas.test.pool;
    let choice = format!(
        "SET LOCAL search_path = {}; SET LOCAL ROLE pg_monitor",
        schemas.tenant.name()
    );
    let deliver = async |way: &str, booking: &Booking<'_>| match way {
        "outer" => {
            let mut outer = idem::begin(pool).await?;
            assert!(booking.deliver(&mut outer).await?.is_processed());
            // The caller has its own settings back, and finds the claim.
            assert!(booking.deliver(&mut outer).await?.is_duplicate());
            Ok(outer.commit().await?)
        }
        "sqlx" => {
            let mut tx = pool.begin().await?;
            assert!(booking.deliver(&mut tx).await?.is_processed());
            Ok(idem::commit(tx).await?)
        }
        "worker" => book_through_another_handler(&mut idem::Worker::new(pool), booking)
            .await
            .map(drop),
        _ => book_through_another_handler(pool, booking).await.map(drop),
    };

    for way in ["outer", "sqlx", "handler", "worker"] {
        for after in [After::Nothing, After::Event, After::ValueAndEvent] {
            let message = &format!("{way} {after:?}");
            let booking = |cents| Booking {
                message,
                choice: &choice,
                cents,
                after,
            };
            let Err(Fail::Delivery(refused)) = deliver(way, &booking(5)).await else {
                panic!("{message}: an unbalanced booking was not refused at its commit");
            };
            assert_refused_at_commit(&refused);
            deliver(way, &booking(0)).await.unwrap();
            assert_eq!(schemas.journal(message).await, ["pg_monitor"]);
        }
    }
    assert_eq!(schemas.test.number("SELECT count(*) FROM journal").await, 0);
}
