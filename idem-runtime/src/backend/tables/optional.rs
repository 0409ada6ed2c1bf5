//! Defines the optional tables that go with attempts, dead letters and a service. Like `idem_history`, they are not covered by the
//! format version in `idem_format`.

use crate::backend::tables::syntax::Type;
use crate::backend::tables::{OPTIONAL, REQUIRED, SideTable, ZERO};

/// The last error of each message that is being retried. It is optional: without it, only the failures are counted.
pub const ERRORS_TABLE: SideTable = SideTable {
    name: "idem_errors",
    columns: &[
        // The next three columns are the primary key of the message's row in `idem_attempts`.
        ("consumer", Type::Name, REQUIRED),
        ("message_id", Type::Key, REQUIRED),
        ("version", Type::Name, REQUIRED),
        // The message's id, which may differ from the handler's key.
        ("received_id", Type::Key, OPTIONAL),
        ("failed_at", Type::Number, REQUIRED),
        ("due_at", Type::Number, REQUIRED),
        ("error", Type::Bytes, REQUIRED),
    ],
    key: "consumer, message_id, version",
    indexes: &[("received", "received_id")],
};

/// The tables that track the progress of replays and drops of dead letters. They are optional: without them, those
/// actions work, but show no progress and cannot be stopped.
pub const JOB_TABLES: &[SideTable] = &[JOBS, JOB_LETTERS];

pub(crate) const JOBS: SideTable = SideTable {
    name: "idem_jobs",
    columns: &[
        ("id", Type::Serial, ""),
        // The version of the row's layout. A release of idem only sees jobs whose layout it knows.
        ("version", Type::Number, REQUIRED),
        ("action", Type::Name, REQUIRED),
        ("rate", Type::Number, OPTIONAL),
        // 1 if the operator selected a single dead letter by its id. That dead letter is then replayed even if the
        // replay repeats an effect that someone has undone.
        ("names_one", Type::Number, REQUIRED),
        // How many of the dead letters that the operator confirmed no longer matched the selection when the job was
        // stored.
        ("vanished", Type::Number, REQUIRED),
        ("actor", Type::Text, REQUIRED),
        // `preparing` until all of the job's dead letters are listed in `idem_job_letters`, and then `running`,
        // `applied` or `stopped`.
        ("state", Type::Name, REQUIRED),
        // A fencing token. It rises whenever a process takes over the job, so that the previous process can no longer
        // change the job.
        ("run", Type::Number, ZERO),
        ("started_at", Type::Number, REQUIRED),
        // When the job last made progress.
        ("seen_at", Type::Number, REQUIRED),
        ("stopped_by", Type::Text, OPTIONAL),
        ("error", Type::Text, OPTIONAL),
    ],
    key: "id",
    indexes: &[],
};

pub(crate) const JOB_LETTERS: SideTable = SideTable {
    name: "idem_job_letters",
    columns: &[
        ("job", Type::Number, REQUIRED),
        ("letter", Type::Number, REQUIRED),
        // The next four columns record the dead letter as it was when the operator confirmed the job, so that the job
        // can skip it if it has changed since.
        ("version", Type::Number, OPTIONAL),
        ("state", Type::Name, REQUIRED),
        ("last_at", Type::Number, REQUIRED),
        ("stamp", Type::Name, REQUIRED),
        // What the job has done with the dead letter: `pending` at first, and then the name of a `Disposition`. A
        // replay writes `marked` instead, which may later become `unmarked` or `superseded`.
        ("outcome", Type::Name, REQUIRED),
    ],
    key: "job, letter",
    indexes: &[("letter", "letter")],
};

/// The messages that a service has finished. Only a service with `keep_finished` needs this table.
///
/// A message has one row with its content, and one for each claim of each handler that was called for it. A row with
/// the outcome `cancelled` says that a message's handler has cancelled a delayed message.
pub const FINISHED_TABLE: SideTable = SideTable {
    name: "idem_finished",
    columns: &[
        // The message's id or, in a handler's row, the key of the claim. Empty if there is none.
        ("message_id", Type::Key, REQUIRED),
        // The handler's `consumer`. Like `outcome`, it is empty in the message's own row.
        ("handler", Type::Name, REQUIRED),
        // A hash of the message's source, id, type, ordering key and payload, which all its rows share.
        ("digest", Type::Name, REQUIRED),
        ("outcome", Type::Name, REQUIRED),
        // The version of the row's layout. A release of idem only reads rows whose layout it knows.
        ("version", Type::Number, REQUIRED),
        ("kept_at", Type::Number, REQUIRED),
        ("expires_at", Type::Number, REQUIRED),
        // Where the row has come from: a message's inbox or consumer, or the release that has called a handler.
        ("source", Type::Name, OPTIONAL),
        // The next seven columns are not used in a handler's row.
        ("message_type", Type::Name, OPTIONAL),
        // Null for a payload that an operator has corrected.
        ("sent_at", Type::Number, OPTIONAL),
        // A hash of `ordering_key`. Null if the message has none.
        ("key_hash", Type::Number, OPTIONAL),
        // 0 if the headers and the payload were too large to keep, or have been erased. Null if the message was ignored.
        ("is_whole", Type::Number, OPTIONAL),
        ("ordering_key", Type::Bytes, OPTIONAL),
        ("headers", Type::Bytes, OPTIONAL),
        ("payload", Type::Bytes, OPTIONAL),
        // When the message arrived, in nanoseconds by its process's clock. It orders the claims of one transaction.
        ("arrival", Type::Number, OPTIONAL),
        // 0 if the handler has an effect with `no_ledger`.
        ("has_ledger", Type::Number, OPTIONAL),
        // When an operator last queued the message for this handler again.
        ("rerun_at", Type::Number, OPTIONAL),
    ],
    key: "message_id, handler, digest, outcome",
    indexes: &[
        ("digest", "digest"),
        ("key", "key_hash, kept_at"),
        ("handler", "handler, kept_at"),
        ("expires", "expires_at"),
    ],
};
