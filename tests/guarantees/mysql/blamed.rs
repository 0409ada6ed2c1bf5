//! What breaks a claim or a body on MariaDB, and whose fault that is.

use crate::contract::*;

/// How an operator, a migration or a setting breaks every claim, and how to repair that.
pub(crate) const CLAIM_FAILS: &[(&str, &str, &str)] = &[
    (
        "a read-only session",
        "SET SESSION TRANSACTION READ ONLY",
        "SET SESSION TRANSACTION READ WRITE",
    ),
    (
        "a column that the library does not know",
        "ALTER TABLE processed_messages ADD COLUMN shard int NOT NULL",
        "ALTER TABLE processed_messages DROP COLUMN shard",
    ),
    (
        "a trigger that raises",
        "CREATE TRIGGER fail BEFORE INSERT ON processed_messages FOR EACH ROW SIGNAL SQLSTATE '45000'",
        "DROP TRIGGER fail",
    ),
    (
        "a trigger whose table is gone",
        "CREATE TRIGGER fail BEFORE INSERT ON processed_messages FOR EACH ROW INSERT INTO missing VALUES (1)",
        "DROP TRIGGER fail",
    ),
    (
        "a trigger whose function is gone",
        "CREATE TRIGGER fail BEFORE INSERT ON processed_messages FOR EACH ROW SET @x = missing(1)",
        "DROP TRIGGER fail",
    ),
    (
        "a view in the table's place",
        "RENAME TABLE processed_messages TO elsewhere;; CREATE VIEW processed_messages AS SELECT DISTINCT * FROM elsewhere",
        "DROP VIEW processed_messages;; RENAME TABLE elsewhere TO processed_messages",
    ),
    (
        "a generated column",
        "ALTER TABLE processed_messages DROP PRIMARY KEY, DROP COLUMN message_id, \
           ADD COLUMN message_id varbinary(9) GENERATED ALWAYS AS (consumer) STORED",
        "DROP TABLE processed_messages;; CREATE TABLE processed_messages (consumer varbinary(255) NOT NULL, \
           message_id varbinary(1024) NOT NULL, processed_at timestamp(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6), \
           PRIMARY KEY (consumer, message_id)) ENGINE = InnoDB ROW_FORMAT = DYNAMIC",
    ),
    (
        "a trigger that meets a unique key",
        "CREATE TABLE log (n int PRIMARY KEY) ENGINE = InnoDB;; INSERT INTO log VALUES (1);; \
         CREATE TRIGGER fail BEFORE INSERT ON processed_messages FOR EACH ROW INSERT INTO log VALUES (1)",
        "DROP TRIGGER fail",
    ),
    (
        "partitions that are not there",
        "ALTER TABLE processed_messages PARTITION BY LIST COLUMNS (consumer) (PARTITION p VALUES IN ('x'))",
        "ALTER TABLE processed_messages REMOVE PARTITIONING",
    ),
];

pub(crate) const KEY_AT_FAULT: &[(&str, &str)] = &[
    (
        "a check of the key",
        "ALTER TABLE processed_messages ADD CHECK (message_id <> 'poison')",
    ),
    (
        "a column that is too short",
        "ALTER TABLE processed_messages MODIFY message_id varbinary(5) NOT NULL",
    ),
];

pub(crate) const AHEAD_SETUP: &str = "CREATE TABLE people (id int PRIMARY KEY, mood enum('sad') NOT NULL, \
       level int NOT NULL CHECK (level > 0)) ENGINE = InnoDB;; \
     CREATE VIEW totals AS SELECT count(*) AS n FROM people;; \
     CREATE TABLE old (n int) ENGINE = InnoDB;; CREATE VIEW stale AS SELECT n FROM old;; DROP TABLE old;; \
     CREATE PROCEDURE nothing() SELECT 1;; \
     CREATE TABLE months (month int, n int) PARTITION BY LIST (month) (PARTITION p VALUES IN (9))";

/// The statements of a program that was deployed before its migration.
pub(crate) const AHEAD: &[&str] = &[
    "SELECT * FROM missing",
    "SELECT missing FROM people",
    "SELECT * FROM missing_database.people",
    "SELECT missing(1)",
    "SELECT missing_database.missing(1)",
    "CALL missing(1)",
    "CALL nothing(1)",
    "INSERT INTO people VALUES (1, 'glad', 1)",
    "INSERT INTO people VALUES (1, 'sad', 1, 'new')",
    "INSERT INTO people (id, mood) VALUES (1, 'sad')",
    "SELECT * FROM people FORCE INDEX (missing)",
    "INSERT INTO totals VALUES (1)",
    "SELECT * FROM stale",
    "SELECT id FROM people p, people q",
    "SELECT NEXTVAL(missing)",
    "INSERT INTO months VALUES (1, 1)",
];

pub(crate) const MESSAGE_AT_FAULT: &[&str] = &[
    "INSERT INTO people VALUES (1, 'sad', 0)",
    "INSERT INTO people VALUES (1, 'sad', NULL)",
    "INSERT INTO people VALUES (1, 'sad', 1), (1, 'sad', 1)",
    "INSERT INTO people VALUES (1, 'sad', 'one')",
    "INSERT INTO people VALUES (1, 'sad', 99999999999)",
    "SELEC 1",
];

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    each = "message in messages"
)]
async fn large(#[tx] tx: &mut Conn, messages: Vec<String>) -> Result<(), sqlx::Error> {
    let limit = number(tx, "SELECT CAST(@@max_allowed_packet AS SIGNED)").await?;
    for message in messages {
        effect(tx, &message).await?;
        if message.starts_with("large") {
            let content = vec![b'x'; usize::try_from(limit).unwrap() + 1];
            let query = sqlx::query("SELECT length(?)").bind(content);
            query.execute(&mut *tx).await?;
        }
    }
    Ok(())
}

/// The server refuses a packet over its limit and hangs up; the client may see either.
#[tokio::test]
async fn p4_a_message_over_the_packet_limit_does_not_stop_the_rest_of_the_batch() {
    let test = Test::new(1).await;
    let messages = ["large 1", "large 2", "a", "b"].map(str::to_owned);
    let results = idem::batch(messages.to_vec(), |messages| large(&test.pool, messages)).await;
    assert!(
        matches!(
            results.as_slice(),
            [
                Err(sqlx::Error::Database(_) | sqlx::Error::Io(_)),
                Err(sqlx::Error::Database(_) | sqlx::Error::Io(_)),
                Ok(Outcome::Processed(())),
                Ok(Outcome::Processed(()))
            ]
        ),
        "{results:?}"
    );
    for result in results.into_iter().take(2) {
        let error = result.unwrap_err();
        let is_told = matches!(error, sqlx::Error::Database(_));
        assert_eq!(idem::is_transient(&error), !is_told, "{error:?}");
    }
    assert_eq!(test.effects_of("a").await + test.effects_of("b").await, 2);
    test.assert_pool_is_clean("large").await;
}
