//! The step of the work at which the database failed, and what to do about it.

use crate::util::codes;
use crate::util::codes::refusal::{Refusal, is_about_a_column};

/// What the library was doing when the database failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Step {
    /// Taking a connection from the pool.
    Acquire,
    /// Opening the transaction or the savepoint.
    Begin,
    /// Inserting the claim.
    Claim,
    /// Running a claim and its effect as one statement.
    Execute,
    /// Storing the handler's value for `replay`.
    Store,
    /// Writing events into the outbox.
    Publish,
    /// Sealing and committing.
    Commit,
    /// Creating or upgrading the table.
    Migrate,
    /// Creating the tables for attempts and dead letters.
    MigrateLetters,
    /// Reading or writing attempts, dead letters or effects.
    Letters,
    /// Creating, reading or changing the tables of the outbox.
    Outbox,
    /// Removing old claims.
    Prune,
    /// Creating, listing or dropping partitions of the table by days.
    Days,
    /// Inspecting the tables, for [`doctor`](crate::doctor()).
    Doctor,
    /// Creating, reading or changing the table of the inbox.
    Inbox,
    /// Creating, reading or changing the tables of processes and pauses.
    Replicas,
    /// Creating, reading or changing the record of the handlers' declarations.
    Declarations,
    /// Creating, reading or changing the table of finished messages.
    Finished,
}

const LETTER_TABLES: [&str; 4] = ["idem_attempts", "idem_dead_letters", "idem_leases", "idem_effects"];

impl Step {
    /// Returns advice to append to the error's message. It is empty unless the error's code shows the cause.
    pub(super) fn remedy(self, error: &sqlx::Error) -> &'static str {
        let refusal = error.as_database_error().and_then(Refusal::of);
        let is_missing = matches!(refusal, Some(Refusal::NoTable | Refusal::NoSchema));
        // The server's message names the table or the schema that the user may not use, in every language.
        let is_denied = |name| refusal == Some(Refusal::NotAllowed) && error.to_string().contains(name);
        match self {
            Step::MigrateLetters | Step::Letters if LETTER_TABLES.into_iter().any(is_denied) => {
                "; grant SELECT, INSERT, UPDATE and DELETE on `idem_attempts`, `idem_dead_letters`, `idem_leases` and \
                 `idem_effects` to this user; if they do not exist yet, add `idem schema --letters` to your migrations"
            }
            Step::Migrate | Step::MigrateLetters if refusal == Some(Refusal::NotAllowed) => {
                "; this user may not create or change tables, which since PostgreSQL 15 needs `GRANT CREATE ON SCHEMA public \
                 TO <user>`; or create them in your own migrations, with the SQL in `idem::sql`"
            }
            Step::Publish | Step::Outbox if is_missing && error.as_database_error().is_some_and(is_about_a_column) => {
                "; the database has a table called `outbox` that is not idem's. Give idem a schema of its own, or rename \
                 that table"
            }
            Step::Publish | Step::Outbox if is_missing => "; `Outbox::migrate` creates the tables",
            Step::Inbox if is_missing && error.as_database_error().is_some_and(is_about_a_column) => {
                "; if the table is from an earlier release, stop every process that uses it, take a backup, and run `idem migrate`"
            }
            Step::Inbox if is_missing => "; `idem migrate --inbox` creates the table",
            Step::Finished if is_missing => "; `idem migrate --finished` creates the table",
            Step::Finished if refusal == Some(Refusal::NotAllowed) => {
                "; run `idem migrate --finished` as the tables' owner, and grant SELECT, INSERT, UPDATE and DELETE on \
                 `idem_finished` to this user"
            }
            Step::Replicas | Step::Declarations if is_missing => "; `idem migrate --letters` creates the tables",
            Step::Publish | Step::Outbox | Step::Inbox if codes::is_busy(error) => {
                "; SQLite has one writer at a time, and a transaction that has already read cannot wait for its turn: \
                 begin each transaction that writes with `idem::begin`, and end it within the `busy_timeout`"
            }
            Step::Commit if matches!(error, sqlx::Error::WorkerCrashed) => {
                "; `SELECT *` causes that after another connection has added a column, so name the columns"
            }
            _ => "",
        }
    }
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Step::Acquire => "could not take a connection from the pool",
            Step::Begin => "could not begin the delivery's transaction",
            Step::Claim => "could not claim the message",
            Step::Execute => "could not run the claim and its effect as one statement",
            Step::Store => "could not store the handler's value, so the delivery was rolled back",
            Step::Publish => "could not write events into the table `outbox`",
            Step::Commit => "could not commit the delivery's transaction, so it was rolled back",
            Step::Migrate => "could not create or upgrade the table `processed_messages`",
            Step::MigrateLetters => "could not create or use the tables for attempts and dead letters",
            Step::Letters => "could not read or write attempts, dead letters or effects",
            Step::Outbox => "could not use the tables of the outbox",
            Step::Inbox => "could not use the table `idem_inbox`",
            Step::Replicas => "could not use the tables of processes and pauses",
            Step::Declarations => "could not use the tables of declarations",
            Step::Finished => "could not use the table `idem_finished`",
            Step::Prune => "could not remove old claims",
            Step::Days => "could not manage the partitions of the table `processed_messages_by_day`",
            Step::Doctor => "could not inspect the tables of claims",
        })
    }
}
