//! What breaks a claim or a body on PostgreSQL, and whose fault that is.

use std::time::Duration;

use crate::blame::Kept;
use crate::contract::*;

const FUNCTION: &str = "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS";

/// How an operator, a migration or a setting breaks every claim, and how to repair that.
pub(crate) const CLAIM_FAILS: &[(&str, &str, &str)] = &[
    (
        "a read-only session",
        "SET default_transaction_read_only = on",
        "RESET default_transaction_read_only",
    ),
    (
        "an INSERT rule",
        "CREATE RULE r AS ON INSERT TO processed_messages DO ALSO SELECT 1",
        "DROP RULE r ON processed_messages",
    ),
    (
        "an UPDATE rule",
        "CREATE RULE r AS ON UPDATE TO processed_messages DO ALSO SELECT 1",
        "DROP RULE r ON processed_messages",
    ),
    (
        "the key's index is dropped",
        "ALTER TABLE processed_messages DROP CONSTRAINT processed_messages_pkey",
        "ALTER TABLE processed_messages ADD PRIMARY KEY (consumer, message_id)",
    ),
    (
        "a deferrable key",
        "ALTER TABLE processed_messages DROP CONSTRAINT processed_messages_pkey, \
           ADD CONSTRAINT later PRIMARY KEY (consumer, message_id) DEFERRABLE",
        "ALTER TABLE processed_messages DROP CONSTRAINT later, ADD PRIMARY KEY (consumer, message_id)",
    ),
    (
        "a column that the library does not know",
        "ALTER TABLE processed_messages ADD COLUMN shard int NOT NULL",
        "ALTER TABLE processed_messages DROP COLUMN shard",
    ),
    (
        "a trigger that raises",
        "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE EXCEPTION 'frozen'; END $$; \
         CREATE TRIGGER fail BEFORE INSERT ON processed_messages FOR EACH ROW EXECUTE FUNCTION fail()",
        "DROP TRIGGER fail ON processed_messages",
    ),
    (
        "a view in the table's place",
        "ALTER TABLE processed_messages RENAME TO elsewhere; \
         CREATE VIEW processed_messages AS SELECT DISTINCT * FROM elsewhere",
        "DROP VIEW processed_messages; ALTER TABLE elsewhere RENAME TO processed_messages",
    ),
    (
        "a generated column",
        "ALTER TABLE processed_messages RENAME message_id TO id; \
         ALTER TABLE processed_messages ADD COLUMN message_id text GENERATED ALWAYS AS (id) STORED",
        "ALTER TABLE processed_messages DROP COLUMN message_id; ALTER TABLE processed_messages RENAME id TO message_id",
    ),
    (
        "another unique index, as a REINDEX CONCURRENTLY makes one",
        "INSERT INTO processed_messages (consumer, message_id) VALUES ('other', 'evt-1'); \
         CREATE UNIQUE INDEX another ON processed_messages (message_id)",
        "DROP INDEX another",
    ),
    (
        "partitions that are not there",
        "ALTER TABLE processed_messages RENAME TO elsewhere; \
         CREATE TABLE processed_messages (LIKE elsewhere INCLUDING DEFAULTS, PRIMARY KEY (consumer, message_id)) PARTITION BY LIST (consumer)",
        "DROP TABLE processed_messages; ALTER TABLE elsewhere RENAME TO processed_messages",
    ),
];

pub(crate) const KEY_AT_FAULT: &[(&str, &str)] = &[
    (
        "a check of the key",
        "ALTER TABLE processed_messages ADD CHECK (message_id <> 'poison')",
    ),
    (
        "a column that is too short",
        "ALTER TABLE processed_messages ALTER message_id TYPE varchar(5)",
    ),
];

pub(crate) const AHEAD_SETUP: &str = "CREATE TYPE mood AS ENUM ('sad');; CREATE TABLE people (id int PRIMARY KEY, mood mood, \
     level int NOT NULL CHECK (level > 0));; CREATE VIEW totals AS SELECT count(*) FROM people;; \
     CREATE TABLE months (month int, n int) PARTITION BY LIST (month)";

/// The statements of a program that was deployed before its migration.
pub(crate) const AHEAD: &[&str] = &[
    "SELECT * FROM missing",
    "SELECT missing FROM people",
    "SELECT * FROM missing.people",
    "SELECT missing(1)",
    "CALL missing(1)",
    "SELECT NULL::missing",
    "SELECT 'glad'::mood",
    "INSERT INTO people VALUES (1, 'glad', 1)",
    "INSERT INTO people VALUES (1, 'sad', 1) ON CONFLICT (mood) DO NOTHING",
    "INSERT INTO people VALUES (1, 'sad', 1) ON CONFLICT ON CONSTRAINT missing DO NOTHING",
    "INSERT INTO people (id, mood, level) SELECT '1'::text, 'sad', 1",
    "SELECT level::date FROM people",
    "INSERT INTO totals VALUES (1)",
    "SELECT nextval('missing')",
    "SELECT count(*) FROM people p, people q WHERE id = 1",
    "INSERT INTO months VALUES (1, 1)",
];

pub(crate) const MESSAGE_AT_FAULT: &[&str] = &[
    "INSERT INTO people VALUES (1, 'sad', 0)",
    "INSERT INTO people VALUES (1, 'sad', NULL)",
    "INSERT INTO people VALUES (1, 'sad', 1), (1, 'sad', 1)",
    "SELECT 'one'::int",
    "SELECT 99999999999::int",
    "SELECT 1 / 0",
    "SELECT 'someday'::date",
    "SELEC 1",
];

/// The same code as `#[derive(sqlx::Type)]` generates for an enum.
macro_rules! value {
    ($name:ident, $type_name:literal, $text:literal) => {
        struct $name;

        impl sqlx::Type<Db> for $name {
            fn type_info() -> sqlx::postgres::PgTypeInfo {
                sqlx::postgres::PgTypeInfo::with_name($type_name)
            }
        }

        impl sqlx::Encode<'_, Db> for $name {
            fn encode_by_ref(
                &self,
                buffer: &mut sqlx::postgres::PgArgumentBuffer,
            ) -> Result<sqlx::encode::IsNull, sqlx::error::BoxDynError> {
                <&str as sqlx::Encode<Db>>::encode($text, buffer)
            }
        }
    };
}

value!(Missing, "missing_type", "one");
value!(Glad, "mood", "glad");

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn binds(#[tx] tx: &mut Conn, message: &str, is_there: bool) -> Result<(), Kept> {
    effect(tx, message).await?;
    let query = sqlx::query("INSERT INTO people (id, mood, level) VALUES (1, $1, 1)");
    let query = if is_there {
        query.bind(Glad)
    } else {
        query.bind(Missing)
    };
    query.execute(tx).await?;
    Ok(())
}

/// The server receives the value in binary form.
#[tokio::test]
async fn p4_a_type_or_enum_value_that_is_not_migrated_yet_is_a_transient_error() {
    let test = Test::new(1).await;
    let mut conn = test.pool.acquire().await.unwrap();
    for statement in AHEAD_SETUP.split(";;") {
        run(&mut conn, statement).await.unwrap();
    }
    drop(conn);
    for is_there in [true, false] {
        let error = binds(&test.pool, "evt-1", is_there).await.unwrap_err();
        assert!(idem::is_transient(&error), "{is_there}: {error:?}");
    }
}

/// A full NOTIFY queue is only noticed at COMMIT. So are deferred constraints, but those are the message's fault.
#[tokio::test]
async fn p4_a_full_notify_queue_at_commit_is_a_transient_error() {
    for (code, expected) in [("54000", true), ("23514", false), ("P0001", false)] {
        let test = Test::new(1).await;
        let sql = format!(
            "{FUNCTION} $$ BEGIN RAISE EXCEPTION 'as asked' USING ERRCODE = '{code}'; END $$; \
             CREATE CONSTRAINT TRIGGER fail AFTER INSERT ON effects DEFERRABLE INITIALLY DEFERRED \
             FOR EACH ROW EXECUTE FUNCTION fail()"
        );
        let mut conn = test.pool.acquire().await.unwrap();
        run(&mut conn, sql).await.unwrap();
        drop(conn);
        for form in FORMS {
            let error = deliver(form, &test.pool, "evt-1", Body::Succeeds).await;
            let error = error.unwrap_err();
            assert_eq!(error.is_transient(), expected, "{code} {form:?}: {error:?}");
        }
    }
}

/// Only a wait for a row means that another worker has the message.
#[tokio::test]
async fn p9_a_table_lock_timeout_is_not_blamed_on_another_worker() {
    let mut test = Test::new(1).await;
    let mut holder = test.pool.begin().await.unwrap();
    let options = test
        .fixture
        .options(1)
        .after_connect(|conn, _| Box::pin(async move { run(conn, "SET lock_timeout = '50ms'").await }));
    let bounded = options.connect(&test.fixture.url).await.unwrap();
    let texts = async |what: &str| {
        let mut texts = Vec::new();
        // The second time, the statement is already prepared.
        for _ in 0..2 {
            let error = deliver(Form::Once, &bounded, "evt-1", Body::Panics).await;
            let error = error.unwrap_err();
            assert!(error.is_transient(), "{what}: {error:?}");
            texts.push(error.to_string());
        }
        texts
    };
    run(&mut holder, "LOCK TABLE processed_messages IN SHARE MODE")
        .await
        .unwrap();
    for text in texts("a table lock").await {
        assert!(!text.contains("another worker"), "{text}");
    }
    holder.rollback().await.unwrap();
    test.pool = test.fixture.pool(1).await;
    let claim = db::claim(&test.pool, "billing", "evt-1").await.unwrap();
    for text in texts("a row lock").await {
        assert!(text.contains("another worker"), "{text}");
    }
    drop(claim);
    tokio::time::timeout(Duration::from_secs(10), bounded.close())
        .await
        .unwrap();
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn refers(#[tx] tx: &mut Conn, message: &str) -> Result<(), sqlx::Error> {
    effect(tx, message).await?;
    run(tx, "INSERT INTO items VALUES (7)").await
}

/// The body's deferred constraint fails at COMMIT. A handler's `sqlx::Error` is the same as without the library, and
/// the library's error can also be found.
#[tokio::test]
async fn p4_a_deferred_constraint_violation_reaches_the_caller_as_the_original_database_error() {
    let test = Test::new(1).await;
    let mut conn = test.pool.acquire().await.unwrap();
    let tables = "CREATE TABLE orders (id int PRIMARY KEY); \
        CREATE TABLE items (id int CONSTRAINT of_order REFERENCES orders DEFERRABLE INITIALLY DEFERRED)";
    run(&mut conn, tables).await.unwrap();
    drop(conn);
    let error = refers(&test.pool, "evt-1").await.unwrap_err();
    assert!(!idem::is_transient(&error));
    let found = Error::find(&error);
    assert!(
        matches!(
            found,
            Some(Error::Database {
                step: idem::error::Step::Commit,
                ..
            })
        ),
        "{found:?}"
    );
    let database = error.as_database_error().unwrap();
    assert!(database.is_foreign_key_violation());
    assert_eq!(database.code().as_deref(), Some("23503"));
    assert_eq!(database.constraint(), Some("of_order"));
    assert_eq!(database.table(), Some("items"));
    let printed = error.to_string();
    let postgres = error.into_database_error().unwrap();
    let postgres = postgres.downcast::<sqlx::postgres::PgDatabaseError>();
    assert!(printed.contains(postgres.message()), "{printed}");
}

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    each = "message in messages"
)]
async fn large(#[tx] tx: &mut Conn, messages: Vec<String>) -> Result<(), sqlx::Error> {
    for message in messages {
        effect(tx, &message).await?;
        if message.starts_with("large") {
            let mut query = sqlx::query("SELECT 1");
            for number in 0..80_000_i32 {
                query = query.bind(number);
            }
            query.execute(&mut *tx).await?;
        }
    }
    Ok(())
}

/// sqlx refuses more than 65,535 parameters by itself.
#[tokio::test]
async fn p4_a_message_over_the_parameter_limit_does_not_stop_the_rest_of_the_batch() {
    let test = Test::new(1).await;
    let messages = ["large 1", "large 2", "a", "b"].map(str::to_owned);
    let results = idem::batch(messages.to_vec(), |messages| large(&test.pool, messages)).await;
    assert!(
        matches!(
            results.as_slice(),
            [
                Err(sqlx::Error::Protocol(_)),
                Err(sqlx::Error::Protocol(_)),
                Ok(Outcome::Processed(())),
                Ok(Outcome::Processed(()))
            ]
        ),
        "{results:?}"
    );
    assert_eq!(test.effects_of("a").await + test.effects_of("b").await, 2);
    test.assert_pool_is_clean("large").await;
}
