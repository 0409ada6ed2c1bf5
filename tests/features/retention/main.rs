//! P12: retention never lets a message run again too early, on each database.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]
#![allow(clippy::similar_names, reason = "what a pruner has pruned")]
#![allow(clippy::duplicate_mod, reason = "written once, and run on each database")]

mod clock;

mod clocks;

mod servers;

#[path = "."]
mod postgres {
    pub(crate) mod db {
        pub(crate) use idem_tests_macros::postgres as only_on;
        pub(crate) use sqlx::{PgConnection as Conn, Postgres as Db};

        pub(crate) const NAME: &str = "PostgreSQL";

        /// Consumer, key, and its age in seconds.
        pub(crate) const CLAIM: &str = "INSERT INTO processed_messages (consumer, message_id, processed_at) \
            VALUES ($1, $2, now() - make_interval(secs => $3))";
        pub(crate) const MANY: &str = "INSERT INTO processed_messages (consumer, message_id, processed_at) \
            SELECT $1, $2 || n, now() - make_interval(secs => $3) FROM generate_series(1, $4) AS n";
        pub(crate) const VERSION: &str = "UPDATE processed_messages SET version = 7 WHERE message_id = $1";
        pub(crate) const KEYS: &str = "SELECT message_id FROM processed_messages ORDER BY message_id";
        /// Locks a claim as a delivery might.
        pub(crate) const LOCK: &str = "SELECT message_id FROM processed_messages WHERE message_id = $1 FOR UPDATE";
        pub(crate) const EFFECTS: &str = "CREATE TABLE effects (message text NOT NULL)";
        pub(crate) const EFFECT: &str = "INSERT INTO effects (message) VALUES ($1)";
        /// The lock that a pruner holds during a chunk.
        pub(crate) const PRUNERS_LOCK: Option<&str> =
            Some("SELECT pg_advisory_xact_lock((7236837::bigint << 32) | 'processed_messages'::regclass::oid::bigint)");
        /// Each key, and the age of its claim in seconds.
        pub(crate) const AGES: &str =
            "SELECT message_id, extract(epoch FROM clock_timestamp() - processed_at)::float8 FROM processed_messages";
        /// Changes the type of the claims' time, or inserts a claim whose time has another format.
        pub(crate) const OTHER_TIME: Result<&str, &str> =
            Ok("ALTER TABLE processed_messages ALTER processed_at TYPE timestamp");
        /// Keeps claims from being removed: a foreign key of `invoices`, which reports this only at COMMIT where
        /// possible, and a trigger, for `locked`.
        pub(crate) const REFUSES: &str = "CREATE TABLE invoices (consumer text, message_id text, \
              FOREIGN KEY (consumer, message_id) REFERENCES processed_messages (consumer, message_id) DEFERRABLE INITIALLY DEFERRED); \
            CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
              IF OLD.message_id LIKE '%locked%' THEN RAISE EXCEPTION 'it is locked'; END IF; RETURN OLD; END $$; \
            CREATE TRIGGER keep BEFORE DELETE ON processed_messages FOR EACH ROW EXECUTE FUNCTION keep()";
        pub(crate) const REFUSES_NO_MORE: &str = "DROP TRIGGER keep ON processed_messages";
        pub(crate) use super::super::clocks::{clock, clocked, end, session};

        /// Advances the clock by some seconds.
        pub(crate) const PASS: &str = "UPDATE clock SET time = time + make_interval(secs => {})";
        /// The table as it is, and as others have created it: with a default that is not a readable time.
        pub(crate) const OLDER: &[&str] = &["SELECT 1"];
        pub(crate) const OUTDATE: &str =
            "ALTER TABLE processed_messages DROP COLUMN result; DROP INDEX processed_messages_processed_at";
        pub(crate) const REFERENCES: &str = "CREATE TABLE invoices (consumer text, message_id text, \
              FOREIGN KEY (consumer, message_id) REFERENCES processed_messages (consumer, message_id))";
        pub(crate) const HAS_WAITS: bool = true;
    }
    mod archive;
    mod days;
    #[path = "doctor_postgres.rs"]
    mod doctor;
    mod index;
    mod letters;
    mod parts;
    mod programs;
    pub(crate) mod pruner;
    mod races;
    mod refused;
    mod remedy;
    mod strangers;
}

#[path = "."]
mod mysql {
    pub(crate) mod db {
        pub(crate) use idem_tests_macros::mysql as only_on;
        pub(crate) use sqlx::{MySql as Db, MySqlConnection as Conn};

        pub(crate) const NAME: &str = "MySQL and MariaDB";

        pub(crate) const CLAIM: &str = "INSERT INTO processed_messages (consumer, message_id, processed_at) \
            VALUES (?, ?, FROM_UNIXTIME(UNIX_TIMESTAMP(NOW(6)) - ?))";
        pub(crate) const MANY: &str = "INSERT INTO processed_messages (consumer, message_id, processed_at) \
            SELECT ?, CONCAT(?, seq), FROM_UNIXTIME(UNIX_TIMESTAMP(NOW(6)) - ?) FROM seq_1_to_1000000 WHERE seq <= ?";
        pub(crate) const VERSION: &str = "UPDATE processed_messages SET version = 7 WHERE message_id = ?";
        pub(crate) const KEYS: &str = "SELECT CAST(message_id AS CHAR) FROM processed_messages ORDER BY message_id";
        pub(crate) const LOCK: &str = "SELECT CAST(message_id AS CHAR) FROM processed_messages WHERE consumer = 'billing' AND message_id = ? FOR UPDATE";
        pub(crate) const EFFECTS: &str = "CREATE TABLE effects (message varbinary(2000) NOT NULL) ENGINE = InnoDB";
        pub(crate) const EFFECT: &str = "INSERT INTO effects (message) VALUES (?)";
        pub(crate) const PRUNERS_LOCK: Option<&str> =
            Some("SELECT GET_LOCK(CONCAT('idem.prune.', LEFT(SHA2(DATABASE(), 256), 32)), 0)");
        pub(crate) const AGES: &str = "SELECT CAST(message_id AS CHAR), CAST(UNIX_TIMESTAMP(NOW(6)) - UNIX_TIMESTAMP(processed_at) AS DOUBLE) FROM processed_messages";
        pub(crate) const OTHER_TIME: Result<&str, &str> =
            Ok("ALTER TABLE processed_messages MODIFY processed_at datetime(6)");
        pub(crate) const REFUSES: &str = "CREATE TABLE invoices (consumer varbinary(255), message_id varbinary(1024), \
              FOREIGN KEY (consumer, message_id) REFERENCES processed_messages (consumer, message_id)) ENGINE = InnoDB; \
            CREATE TRIGGER keep BEFORE DELETE ON processed_messages FOR EACH ROW \
              IF OLD.message_id LIKE '%locked%' THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'it is locked'; END IF";
        pub(crate) const REFUSES_NO_MORE: &str = "DROP TRIGGER keep";
        pub(crate) const PASS: &str =
            "UPDATE processed_messages SET processed_at = FROM_UNIXTIME(UNIX_TIMESTAMP(processed_at) - {})";
        pub(crate) const OLDER: &[&str] = &["SELECT 1"];
        pub(crate) const OUTDATE: &str =
            "ALTER TABLE processed_messages DROP COLUMN result, DROP INDEX processed_messages_processed_at";
        pub(crate) const REFERENCES: &str = "CREATE TABLE invoices (consumer varbinary(255), message_id varbinary(1024), \
              FOREIGN KEY (consumer, message_id) REFERENCES processed_messages (consumer, message_id)) ENGINE = InnoDB";

        pub(crate) fn session(_: &str, number: usize) -> String {
            let zones = ["+00:00", "+13:00", "-11:00"];
            format!("SET time_zone = '{}'", zones[number % zones.len()])
        }

        /// Makes the claims older instead.
        pub(crate) fn clocked(url: &str, _: &str) -> String {
            url.to_owned()
        }

        pub(crate) fn clock(_: &str) -> String {
            "SELECT 1".to_owned()
        }

        pub(crate) fn end(_: &str) -> String {
            "SELECT 1".to_owned()
        }
        pub(crate) const HAS_WAITS: bool = true;
    }
    mod archive;
    #[path = "doctor_mysql.rs"]
    mod doctor;
    mod letters;
    mod locks;
    mod programs;
    pub(crate) mod pruner;
    mod races;
    mod refused;
    mod remedy;
    mod strangers;
}

#[path = "."]
mod sqlite {
    pub(crate) mod db {
        pub(crate) use idem_tests_macros::sqlite as only_on;
        pub(crate) use sqlx::{Sqlite as Db, SqliteConnection as Conn};

        pub(crate) const NAME: &str = "SQLite";

        pub(crate) const CLAIM: &str = "INSERT INTO processed_messages (consumer, message_id, processed_at) \
            VALUES (?, ?, strftime('%Y-%m-%d %H:%M:%f', 'now', '-' || ? || ' seconds'))";
        pub(crate) const MANY: &str = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?4) \
            INSERT INTO processed_messages (consumer, message_id, processed_at) \
            SELECT ?1, ?2 || i, strftime('%Y-%m-%d %H:%M:%f', 'now', '-' || ?3 || ' seconds') FROM n";
        pub(crate) const VERSION: &str = "UPDATE processed_messages SET version = 7 WHERE message_id = ?";
        pub(crate) const KEYS: &str = "SELECT message_id FROM processed_messages ORDER BY message_id";
        pub(crate) const LOCK: &str = "SELECT message_id FROM processed_messages WHERE message_id = ?";
        pub(crate) const EFFECTS: &str = "CREATE TABLE effects (message text NOT NULL)";
        pub(crate) const EFFECT: &str = "INSERT INTO effects (message) VALUES (?)";
        pub(crate) const PRUNERS_LOCK: Option<&str> = None;
        pub(crate) const AGES: &str =
            "SELECT message_id, (julianday('now') - julianday(processed_at)) * 86400.0 FROM processed_messages";
        pub(crate) const OTHER_TIME: Result<&str, &str> = Err(
            "INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES ('billing', 'other', unixepoch())",
        );
        pub(crate) const REFUSES: &str = "CREATE TABLE invoices (consumer text, message_id text, \
              FOREIGN KEY (consumer, message_id) REFERENCES processed_messages (consumer, message_id) DEFERRABLE INITIALLY DEFERRED); \
            CREATE TRIGGER keep BEFORE DELETE ON processed_messages WHEN OLD.message_id LIKE '%locked%' \
              BEGIN SELECT RAISE(ABORT, 'it is locked'); END";
        pub(crate) const REFUSES_NO_MORE: &str = "DROP TRIGGER keep";
        pub(crate) const PASS: &str = "UPDATE processed_messages SET processed_at = strftime('%Y-%m-%d %H:%M:%f', processed_at, '-{} seconds') \
            WHERE processed_at GLOB '* *'";
        pub(crate) const OLDER: &[&str] = &[
            "SELECT 1",
            "DROP TABLE processed_messages; CREATE TABLE processed_messages (consumer text NOT NULL, message_id text NOT NULL, \
               processed_at text NOT NULL DEFAULT CURRENT_DATE, version integer, fingerprint blob, result text, PRIMARY KEY (consumer, message_id)); \
             CREATE INDEX processed_messages_processed_at ON processed_messages (consumer, processed_at)",
        ];
        pub(crate) const OUTDATE: &str =
            "DROP INDEX processed_messages_processed_at; ALTER TABLE processed_messages DROP COLUMN result";
        pub(crate) const REFERENCES: &str = "CREATE TABLE invoices (consumer text, message_id text, \
              FOREIGN KEY (consumer, message_id) REFERENCES processed_messages (consumer, message_id))";

        pub(crate) fn session(_: &str, _: usize) -> String {
            "SELECT 1".to_owned()
        }

        /// Makes the claims older instead.
        pub(crate) fn clocked(url: &str, _: &str) -> String {
            url.to_owned()
        }

        pub(crate) fn clock(_: &str) -> String {
            "SELECT 1".to_owned()
        }

        pub(crate) fn end(_: &str) -> String {
            "SELECT 1".to_owned()
        }
        pub(crate) const HAS_WAITS: bool = false;
    }
    mod archive;
    mod automatic_rollback;
    #[path = "doctor_sqlite.rs"]
    mod doctor;
    mod letters;
    mod programs;
    pub(crate) mod pruner;
    mod races;
    mod refused;
    mod remedy;
    mod strangers;
}
