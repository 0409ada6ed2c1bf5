//! Defines the tables through which the processes of a service know of each other.

use crate::backend::tables::syntax::Type;
use crate::backend::tables::{REQUIRED, SideTable};

/// The tables in which each process of a service reports its state, and in which operators pause consumers for all
/// processes. They are optional: without them, each process only knows itself, and warns.
pub const REPLICA_TABLES: &[SideTable] = &[PROCESSES, PAUSES];

pub(crate) const PROCESSES: SideTable = SideTable {
    name: "idem_processes",
    columns: &[
        ("id", Type::Number, REQUIRED),
        // The version of the row's layout. A release of idem only reads rows whose layout it knows.
        ("version", Type::Number, REQUIRED),
        ("service", Type::Name, REQUIRED),
        ("state", Type::Name, REQUIRED),
        ("started_at", Type::Number, REQUIRED),
        ("seen_at", Type::Number, REQUIRED),
        // A hash of `routes`, so that a process can skip the rows that have the same routes as its own.
        ("routes_hash", Type::Number, REQUIRED),
        // `routes` and `report` are JSON.
        ("routes", Type::Text, REQUIRED),
        ("report", Type::Text, REQUIRED),
    ],
    key: "id",
    indexes: &[],
};

const PAUSES: SideTable = SideTable {
    name: "idem_pauses",
    columns: &[
        ("service", Type::Name, REQUIRED),
        ("consumer", Type::Name, REQUIRED),
        ("queue", Type::Name, REQUIRED),
        // The `consumer` of one handler. Empty for all handlers.
        ("handler", Type::Name, REQUIRED),
        // 1 if other handlers overtake the paused one, and 2 if they wait for it.
        ("version", Type::Number, REQUIRED),
        ("paused_at", Type::Number, REQUIRED),
        ("actor", Type::Text, REQUIRED),
        ("reason", Type::Text, REQUIRED),
    ],
    key: "service, consumer, queue, handler",
    indexes: &[],
};
