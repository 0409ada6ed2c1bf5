//! The tables of the outbox.

use crate::database::side_tables::{LEASES, OPTIONAL, REQUIRED, SideTable, Type, ZERO};

/// The tables of the outbox. Their times are milliseconds since 1970, by the database's clock.
pub const OUTBOX_TABLES: &[SideTable] = &[OUTBOX, BLOCKS, SENT, LEASES];

/// Its first five columns are those that Debezium's outbox event router reads by default:
/// <https://debezium.io/documentation/reference/stable/transformations/outbox-event-router.html#basic-outbox-table>
pub(crate) const OUTBOX: SideTable = SideTable {
    name: "outbox",
    columns: &[
        ("id", Type::Uuid, REQUIRED),
        ("aggregatetype", Type::Label, REQUIRED),
        ("aggregateid", Type::Label, OPTIONAL),
        ("type", Type::Label, REQUIRED),
        ("payload", Type::Bytes, REQUIRED),
        ("position", Type::Serial, ""),
        // Stands for the key, or for the id if there is none. Its lowest ten bits are the slot.
        ("key_hash", Type::Number, REQUIRED),
        ("headers", Type::Json, REQUIRED),
        ("published_at", Type::Number, REQUIRED),
        ("not_before", Type::Number, OPTIONAL),
    ],
    key: "position",
    indexes: &[("key", "key_hash, position")],
};

/// A row for each event that is out of turn. The outbox itself is never updated, which Debezium would warn about.
pub(crate) const BLOCKS: SideTable = SideTable {
    name: "idem_outbox_blocks",
    columns: &[
        ("position", Type::Number, REQUIRED),
        ("key_hash", Type::Number, REQUIRED),
        // The same hash, if the later events of that key have to wait.
        ("holds", Type::Number, OPTIONAL),
        // The position after which those events start.
        ("follows", Type::Number, ZERO),
        ("attempts", Type::Number, ZERO),
        // Null for a dead letter.
        ("due_at", Type::Number, OPTIONAL),
        // When an operator last asked for another try; its age counts from then.
        ("retried_at", Type::Number, ZERO),
        ("error", Type::Text, OPTIONAL),
    ],
    key: "position",
    indexes: &[("holds", "holds"), ("due", "due_at")],
};

pub(crate) const SENT: SideTable = SideTable {
    name: "idem_outbox_sent",
    columns: &[
        // In the order in which they were sent.
        ("position", Type::Serial, ""),
        ("id", Type::Uuid, REQUIRED),
        ("aggregatetype", Type::Label, REQUIRED),
        ("aggregateid", Type::Label, OPTIONAL),
        ("type", Type::Label, REQUIRED),
        ("payload", Type::Bytes, REQUIRED),
        ("key_hash", Type::Number, REQUIRED),
        ("headers", Type::Json, REQUIRED),
        ("published_at", Type::Number, REQUIRED),
        ("sent_at", Type::Number, REQUIRED),
    ],
    key: "position",
    indexes: &[("at", "sent_at")],
};

/// Comes with the outbox on MySQL, whose writers lock one of its rows.
pub(crate) const GATES: &str =
    "CREATE TABLE IF NOT EXISTS idem_outbox_gates (gate int NOT NULL PRIMARY KEY) ENGINE = InnoDB;
INSERT IGNORE INTO idem_outbox_gates VALUES (0), (1);
COMMIT;
";
