//! What breaks a claim or a body on SQLite, and whose fault that is.

/// How an operator, a migration or a setting breaks every claim, and how to repair that.
pub(crate) const CLAIM_FAILS: &[(&str, &str, &str)] = &[
    ("a read-only session", "PRAGMA query_only = 1", "PRAGMA query_only = 0"),
    (
        "a trigger that raises",
        "CREATE TRIGGER fail BEFORE INSERT ON processed_messages BEGIN SELECT RAISE(ABORT, 'frozen'); END",
        "DROP TRIGGER fail",
    ),
    (
        "a column that the library does not know",
        "ALTER TABLE processed_messages RENAME TO elsewhere;; \
         CREATE TABLE processed_messages (consumer text, message_id text, shard int NOT NULL, PRIMARY KEY (consumer, message_id))",
        "DROP TABLE processed_messages;; ALTER TABLE elsewhere RENAME TO processed_messages",
    ),
    (
        "another unique index",
        "INSERT INTO processed_messages (consumer, message_id) VALUES ('other', 'evt-1');; \
         CREATE UNIQUE INDEX another ON processed_messages (message_id)",
        "DROP INDEX another",
    ),
    (
        "a view in the table's place",
        "ALTER TABLE processed_messages RENAME TO elsewhere;; CREATE VIEW processed_messages AS SELECT * FROM elsewhere",
        "DROP VIEW processed_messages;; ALTER TABLE elsewhere RENAME TO processed_messages",
    ),
];

pub(crate) const KEY_AT_FAULT: &[(&str, &str)] = &[(
    "a check of the key",
    "ALTER TABLE processed_messages RENAME TO elsewhere;; \
     CREATE TABLE processed_messages (consumer text, message_id text CHECK (message_id <> 'poison'), processed_at text, PRIMARY KEY (consumer, message_id))",
)];

pub(crate) const AHEAD_SETUP: &str =
    "CREATE TABLE people (id integer PRIMARY KEY, level int NOT NULL CHECK (level > 0))";

/// Empty: SQLite has the same code for all of these as for a syntax error.
pub(crate) const AHEAD: &[&str] = &[];

pub(crate) const MESSAGE_AT_FAULT: &[&str] = &[
    "INSERT INTO people VALUES (1, 0)",
    "INSERT INTO people VALUES (1, NULL)",
    "INSERT INTO people VALUES (1, 1), (1, 1)",
    "SELEC 1",
];
