//! The statements that [`migrate`](crate::migrate()) runs, for your own migrations.
//!
//! The consumer is part of the primary key, and both key columns compare byte by byte: the collation `"C"` on
//! PostgreSQL, VARBINARY on MySQL and MariaDB (whose text collations fold case and ignore trailing spaces), BINARY on
//! SQLite.
//!
//! The nullable columns belong to arguments that not every handler has: `version`, `fingerprint`, and `result` for
//! `replay`. On MySQL, `repeats` counts how often a batch, or a delivery with a business key or a fingerprint, found
//! the claim again. A table that was created without these columns still serves handlers without these arguments.
//!
//! On PostgreSQL, `processed_at` is the moment of the claim. Older tables have the default `now()`, which is the start
//! of the transaction. The library writes the time itself, so the default only matters for rows of other programs;
//! `migrate` changes it if the user owns the table.
//!
//! The index on `processed_at` is for the pruner. The statements that upgrade a table change no rows, but those that
//! add the index read the whole table, and PostgreSQL blocks all writes to it meanwhile. For a table of many millions
//! of rows, run `CREATE INDEX CONCURRENTLY` with the same name first.
//!
//! On PostgreSQL and SQLite, these statements skip an index if anything in the schema has its name, such as the index
//! of a renamed table. `migrate` and the pruner then append `_2` to the name; do the same in your own migrations.
//!
//! # Rights
//!
//! Consumers need SELECT, INSERT, UPDATE and DELETE on `processed_messages` and on the [`SIDE_TABLES`]. Anyone who can
//! read `idem_dead_letters` can read the messages in it. The other roles need less:
//!
//! | Table | A pruner needs | Publishing needs | A relay needs |
//! |---|---|---|---|
//! | `idem_attempts` | SELECT, DELETE | | |
//! | `idem_dead_letters`, `idem_effects` | SELECT, UPDATE, DELETE | | |
//! | `idem_history`, `idem_errors`, `idem_jobs`, `idem_job_letters`, `idem_finished` | SELECT, DELETE | | |
//! | `idem_declarations` | SELECT | | |
//! | `outbox` | | INSERT | SELECT, DELETE |
//! | `idem_outbox_blocks`, `idem_leases` | | | SELECT, INSERT, UPDATE, DELETE |
//! | `idem_outbox_sent` | | | SELECT, INSERT, DELETE |
//! | `idem_outbox_gates` (MySQL and MariaDB) | | SELECT | SELECT, UPDATE |
//!
//! Operators and consumers need SELECT and INSERT on the optional [`HISTORY_TABLE`], and erasing needs UPDATE.
//! Consumers need SELECT, INSERT and UPDATE on the optional [`ERRORS_TABLE`], and erasing needs DELETE. Operators need SELECT,
//! INSERT and UPDATE on the optional [`JOB_TABLES`]. Consumers and operators need all four rights on the optional
//! [`DECLARATION_TABLES`]. A pruner that may not read `idem_declarations` does not know the recorded windows.
//! A service with `keep_finished` needs all four rights on the [`FINISHED_TABLE`], and rerunning or erasing needs SELECT and UPDATE.
//! Dropping a rerun's messages from the inbox needs the same, and SELECT, INSERT and UPDATE on the claims.
//!
//! MySQL hides a table from a user without any right on it, so that user's pruner skips it without an error. Grant
//! SELECT on `idem_format` to every user that migrates or prunes; otherwise nothing notices a newer [`FORMAT`].
//!
//! # Dumps and replication
//!
//! On PostgreSQL, leave the sequence of `outbox.position` at `CACHE 1`, or the events of one key leave out of order. On
//! MySQL, a dump without data lacks the two rows of `idem_outbox_gates`, which the outbox's `migrate` inserts if it may.
//! [`doctor`](crate::doctor()) checks both. If PostgreSQL's logical replication publishes all of your tables, create
//! `idem_format` on the subscribers first, without its row.

pub use crate::backend::tables::declarations::DECLARATION_TABLES;
pub use crate::backend::tables::optional::{ERRORS_TABLE, FINISHED_TABLE, JOB_TABLES};
pub use crate::backend::tables::replicas::REPLICA_TABLES;
pub use crate::backend::tables::{HISTORY_TABLE, INBOX_TABLE, OUTBOX_TABLES, SIDE_TABLES, SideTable};
pub use crate::features::format::FORMAT;

macro_rules! statements {
    ($($name:ident: $title:literal, $file:literal)*) => {$(
        #[doc = concat!($title, ":\n\n```sql\n", include_str!(concat!("../../databases/", $file, ".sql")), "```")]
        pub const $name: &str = include_str!(concat!("../../databases/", $file, ".sql"));
    )*};
}

statements! {
    POSTGRES: "For PostgreSQL", "postgres/claims"
    POSTGRES_UPGRADE: "For PostgreSQL, if an older version created the table", "postgres/upgrade"
    POSTGRES_BY_DAY: "For PostgreSQL, the table of handlers with `time`, which `retention::Days` creates with its partitions", "postgres/by_day"
    POSTGRES_BY_DAY_UPGRADE: "For PostgreSQL, if an older version created that table", "postgres/by_day_upgrade"
    POSTGRES_ARCHIVE: "For PostgreSQL, the table of [`Archive::table`](crate::features::archive::Archive::table)", "postgres/archive"
    POSTGRES_CITUS: "For Citus, on the coordinator, after the tables of claims and the outbox are created", "postgres/citus"
    POSTGRES_INBOX_UPGRADE: "For PostgreSQL, if an older version created the inbox; `idem migrate` then converts its rows", "postgres/inbox_upgrade"
    MYSQL: "For MySQL and MariaDB", "mysql/claims"
    MYSQL_UPGRADE: "For MySQL and MariaDB, if an older version created the table; skip what exists already", "mysql/upgrade"
    MYSQL_ARCHIVE: "For MySQL and MariaDB, the table of [`Archive::table`](crate::features::archive::Archive::table)", "mysql/archive"
    MYSQL_INBOX_UPGRADE: "For MySQL and MariaDB, if an older version created the inbox; `idem migrate` then converts its rows", "mysql/inbox_upgrade"
    SQLITE: "For SQLite", "sqlite/claims"
    SQLITE_UPGRADE: "For SQLite, if an older version created the table; skip the columns that exist already", "sqlite/upgrade"
    SQLITE_ARCHIVE: "For SQLite, the table of [`Archive::table`](crate::features::archive::Archive::table)", "sqlite/archive"
    SQLITE_INBOX_UPGRADE: "For SQLite, if an older version created the inbox; `idem migrate` then converts its rows", "sqlite/inbox_upgrade"
}
