//! Defines the tables beside those of claims, for `migrate`, `doctor` and the command line.

pub(crate) mod declarations;
pub(crate) mod optional;
pub(crate) mod replicas;
pub(crate) mod syntax;

use crate::backend::syntax::Syntax;
use crate::backend::tables::syntax::{TableSyntax, Type};

/// The tables that attempts, dead letters and effects need. Their times are milliseconds since 1970, by
/// the database's clock.
pub const SIDE_TABLES: &[SideTable] = &[ATTEMPTS, LETTERS, LEASES, EFFECTS];

pub(crate) const ATTEMPTS: SideTable = SideTable {
    name: "idem_attempts",
    columns: &[
        ("consumer", Type::Name, REQUIRED),
        ("message_id", Type::Key, REQUIRED),
        // In decimal, or `-` for none: a primary key has no nulls.
        ("version", Type::Name, REQUIRED),
        ("failures", Type::Number, ZERO),
        ("crashes", Type::Number, ZERO),
        // The nonce of a delivery that has started and not ended.
        ("run", Type::Number, OPTIONAL),
        ("first_at", Type::Number, REQUIRED),
        ("last_at", Type::Number, REQUIRED),
    ],
    key: "consumer, message_id, version",
    indexes: &[],
};

pub(crate) const LETTERS: SideTable = SideTable {
    name: "idem_dead_letters",
    columns: &[
        ("id", Type::Serial, ""),
        ("consumer", Type::Name, REQUIRED),
        ("message_id", Type::Key, OPTIONAL),
        ("business_key", Type::Key, OPTIONAL),
        ("version", Type::Number, OPTIONAL),
        ("is_gapless", Type::Number, ZERO),
        ("state", Type::Name, REQUIRED),
        // Rises with each change, so that a worker cannot act on what it read before.
        ("revision", Type::Number, ZERO),
        ("attempts", Type::Number, ZERO),
        // How many replays in a row have started and not ended.
        ("crashes", Type::Number, ZERO),
        // Replays per second.
        ("rate", Type::Number, OPTIONAL),
        ("first_at", Type::Number, REQUIRED),
        ("last_at", Type::Number, REQUIRED),
        ("error_group", Type::Name, REQUIRED),
        ("error", Type::Bytes, OPTIONAL),
        ("headers", Type::Bytes, OPTIONAL),
        ("payload", Type::Bytes, OPTIONAL),
        ("corrected", Type::Bytes, OPTIONAL),
    ],
    key: "id",
    indexes: &[
        ("state", "consumer, state, id"),
        ("group", "consumer, error_group"),
        ("message", "consumer, message_id, version"),
    ],
};

pub(crate) const LEASES: SideTable = SideTable {
    name: "idem_leases",
    columns: &[
        ("name", Type::Key, REQUIRED),
        ("owner", Type::Number, REQUIRED),
        ("token", Type::Number, REQUIRED),
        ("ends_at", Type::Number, REQUIRED),
    ],
    key: "name",
    indexes: &[],
};

pub(crate) const EFFECTS: SideTable = SideTable {
    name: "idem_effects",
    columns: &[
        ("consumer", Type::Name, REQUIRED),
        // The business key, if there is one.
        ("message_id", Type::Key, REQUIRED),
        ("effect", Type::Name, REQUIRED),
        // In days since 1970, if the message has a `time`.
        ("day", Type::Number, OPTIONAL),
        ("state", Type::Name, REQUIRED),
        ("generation", Type::Number, ZERO),
        ("effect_key", Type::Name, REQUIRED),
        // The lease: its holder or 0, a number that rises with each change, and the last moment to send.
        ("owner", Type::Number, ZERO),
        ("token", Type::Number, ZERO),
        ("ends_at", Type::Number, REQUIRED),
        // How much of the provider's window was used up at `seen_at`, and how much may be.
        ("age", Type::Number, ZERO),
        ("seen_at", Type::Number, REQUIRED),
        ("max_age", Type::Number, OPTIONAL),
        ("first_at", Type::Number, REQUIRED),
        // The pruner sets this to 1 (2 for a business key) once it has seen that the message is processed.
        ("applied", Type::Number, ZERO),
        ("fingerprint", Type::Name, OPTIONAL),
        ("request", Type::Text, OPTIONAL),
        ("result", Type::Text, OPTIONAL),
        ("error", Type::Text, OPTIONAL),
    ],
    key: "consumer, message_id, effect",
    indexes: &[("key", "effect_key"), ("applied", "applied, consumer, seen_at")],
};

/// Only a pruner that archives into tables creates this table.
pub(crate) const EFFECTS_ARCHIVE: SideTable = SideTable {
    name: "idem_effects_archive",
    columns: &[
        ("id", Type::Serial, ""),
        ("consumer", Type::Name, REQUIRED),
        ("message_id", Type::Key, REQUIRED),
        ("effect", Type::Name, REQUIRED),
        ("effect_key", Type::Name, REQUIRED),
        ("state", Type::Name, REQUIRED),
        ("request", Type::Text, OPTIONAL),
        ("result", Type::Text, OPTIONAL),
        ("first_at", Type::Number, REQUIRED),
        ("archived_at", Type::Number, REQUIRED),
    ],
    key: "id",
    indexes: &[("message", "consumer, message_id")],
};

/// The record of what operators have done. It is optional: without it, their actions work, and are not recorded.
pub const HISTORY_TABLE: SideTable = SideTable {
    name: "idem_history",
    columns: &[
        ("id", Type::Serial, ""),
        // The version of the row's layout. The table is not part of the format, which older releases would refuse.
        ("version", Type::Number, REQUIRED),
        ("acted_at", Type::Number, REQUIRED),
        ("actor", Type::Text, REQUIRED),
        ("action", Type::Name, REQUIRED),
        ("consumer", Type::Name, OPTIONAL),
        // For an event, its id.
        ("message_id", Type::Key, OPTIONAL),
        ("business_key", Type::Key, OPTIONAL),
        ("letter", Type::Number, OPTIONAL),
        ("effect_key", Type::Name, OPTIONAL),
        ("previous_state", Type::Name, OPTIONAL),
        // A payload or a result, before and after the action.
        ("replaced", Type::Bytes, OPTIONAL),
        ("replacement", Type::Bytes, OPTIONAL),
    ],
    key: "id",
    indexes: &[
        ("at", "acted_at"),
        ("message", "message_id"),
        ("business", "business_key"),
        ("letter", "letter"),
    ],
};

/// The table of all inboxes. Only programs that use one need it, and their schedules also need `idem_leases`.
pub const INBOX_TABLE: SideTable = SideTable {
    name: "idem_inbox",
    columns: &[
        ("id", Type::Serial, ""),
        // The version of the row's layout. A release only takes the rows that it knows.
        ("version", Type::Number, REQUIRED),
        ("queue", Type::Name, REQUIRED),
        // The consumer of the handler that a copy waits for. Empty for a message to all its handlers.
        ("handler", Type::Name, REQUIRED),
        ("message_id", Type::Key, REQUIRED),
        ("topic", Type::Name, REQUIRED),
        // The hash of queue, handler and key, if the row keeps its key's order.
        ("lane", Type::Number, OPTIONAL),
        // 1 until the row is first taken.
        ("is_fresh", Type::Number, REQUIRED),
        ("is_redelivered", Type::Number, REQUIRED),
        // The reason for its last wait.
        ("state", Type::Name, REQUIRED),
        ("attempt", Type::Number, REQUIRED),
        ("owner", Type::Number, ZERO),
        // With an owner, the end of the lease. Null while the row sleeps behind another of its lane.
        ("due_at", Type::Number, OPTIONAL),
        ("sent_at", Type::Number, REQUIRED),
        // When the row was written or, if its sender has delayed it, when it becomes due.
        ("waits_from", Type::Number, REQUIRED),
        ("size", Type::Number, REQUIRED),
        ("error", Type::Text, OPTIONAL),
        ("headers", Type::Bytes, REQUIRED),
        ("payload", Type::Bytes, REQUIRED),
    ],
    key: "id",
    indexes: &[
        ("due", "queue, handler, due_at, id"),
        ("lane", "lane, is_fresh, id"),
        ("message", "message_id"),
    ],
};

/// The tables of the outbox. Their times are milliseconds since 1970, by the database's clock.
pub const OUTBOX_TABLES: &[SideTable] = &[OUTBOX, BLOCKS, SENT, LEASES];

/// The first five columns are those that Debezium's outbox event router reads by default:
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
        // The hash of the key, or of the id if there is no key. Its lowest ten bits are the slot.
        ("key_hash", Type::Number, REQUIRED),
        ("headers", Type::Json, REQUIRED),
        ("published_at", Type::Number, REQUIRED),
        ("not_before", Type::Number, OPTIONAL),
    ],
    key: "position",
    indexes: &[("key", "key_hash, position")],
};

/// A row for each event that was refused or has to wait. The outbox itself is never updated, which Debezium would warn about.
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
        // When an operator last asked for another try. The event's age counts from then.
        ("retried_at", Type::Number, ZERO),
        ("error", Type::Text, OPTIONAL),
    ],
    key: "position",
    indexes: &[("holds", "holds"), ("due", "due_at")],
};

pub(crate) const SENT: SideTable = SideTable {
    name: "idem_outbox_sent",
    columns: &[
        // Ascends in the order in which the events were sent.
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

const REQUIRED: &str = " NOT NULL";
const ZERO: &str = " NOT NULL DEFAULT 0";
const OPTIONAL: &str = "";

/// A table that only some features need.
#[derive(Debug)]
pub struct SideTable {
    /// The table's name.
    pub name: &'static str,
    columns: &'static [(&'static str, Type, &'static str)],
    key: &'static str,
    indexes: &'static [(&'static str, &'static str)],
}

impl SideTable {
    /// The statements that create the table on PostgreSQL.
    #[must_use]
    pub fn postgres(&self) -> String {
        self.create_with(&POSTGRES)
    }

    /// The statements that create the table on MySQL and MariaDB.
    #[must_use]
    pub fn mysql(&self) -> String {
        self.create_with(&MYSQL)
    }

    /// The statements that create the table on SQLite.
    #[must_use]
    pub fn sqlite(&self) -> String {
        self.create_with(&SQLITE)
    }

    /// Each column's name, and what follows the name in CREATE TABLE.
    pub(crate) fn definitions(&self, syntax: &TableSyntax) -> Vec<(&'static str, String)> {
        let define = |&(name, of, rest): &(_, Type, _)| (name, format!("{}{rest}", (syntax.type_name)(of)));
        self.columns.iter().map(define).collect()
    }

    /// The statements that create the table and its indexes.
    pub(crate) fn create(&self, sql: &Syntax) -> String {
        self.create_with(sql.tables)
    }

    fn create_with(&self, syntax: &TableSyntax) -> String {
        let table = self.name;
        let column = |(name, definition)| format!("{name:12} {definition}");
        let mut lines: Vec<String> = self.definitions(syntax).into_iter().map(column).collect();
        if !self.columns.iter().any(|(_, of, _)| matches!(of, Type::Serial)) {
            lines.push(format!("PRIMARY KEY ({})", self.key));
        }
        let mut after = Vec::new();
        for (name, columns) in self.indexes {
            if syntax.has_inline_indexes {
                lines.push(format!("KEY {table}_{name} ({columns})"));
            } else {
                after.push(format!(
                    "CREATE INDEX IF NOT EXISTS {table}_{name} ON {table} ({columns});\n"
                ));
            }
        }
        let (lines, options, after) = (lines.join(",\n  "), syntax.options, after.concat());
        let before = if table == OUTBOX.name { syntax.before_outbox } else { "" };
        format!("{before}CREATE TABLE IF NOT EXISTS {table} (\n  {lines}\n){options};\n{after}")
    }

    /// A statement that fails unless the table has all its columns.
    pub(crate) fn probe(&self) -> String {
        let columns: Vec<&str> = self.columns.iter().map(|(name, ..)| *name).collect();
        format!("SELECT {} FROM {} WHERE 1 = 0", columns.join(", "), self.name)
    }

    /// A statement that returns a row if the table exists.
    pub(crate) fn find(&self, sql: &Syntax) -> String {
        (sql.tables.find)(self.name)
    }
}

// These three are not in the databases' folders, because the public methods above work without the databases' features.

pub(crate) const POSTGRES: TableSyntax = TableSyntax {
    type_name: |of| match of {
        Type::Serial => "bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY",
        Type::Number => "bigint",
        Type::Name | Type::Key => "text COLLATE \"C\"",
        Type::Uuid => "uuid",
        Type::Text | Type::Label | Type::Json => "text",
        Type::Bytes => "bytea",
    },
    has_inline_indexes: false,
    options: "",
    before_outbox: "",
    find: |table| format!("SELECT 1 WHERE to_regclass('{table}') IS NOT NULL"),
};

pub(crate) const MYSQL: TableSyntax = TableSyntax {
    type_name: |of| match of {
        Type::Serial => "bigint NOT NULL AUTO_INCREMENT PRIMARY KEY",
        Type::Number => "bigint",
        Type::Name => "varbinary(255)",
        Type::Key => "varbinary(1024)",
        Type::Uuid => "char(36) CHARACTER SET ascii",
        Type::Label => "varchar(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin",
        Type::Json => "mediumtext CHARACTER SET utf8mb4",
        Type::Text | Type::Bytes => "mediumblob",
    },
    has_inline_indexes: true,
    options: " ENGINE = InnoDB ROW_FORMAT = DYNAMIC",
    // Each transaction that publishes locks one of these two rows.
    before_outbox: "CREATE TABLE IF NOT EXISTS idem_outbox_gates (gate int NOT NULL PRIMARY KEY) ENGINE = InnoDB;
INSERT IGNORE INTO idem_outbox_gates VALUES (0), (1);
COMMIT AND NO CHAIN NO RELEASE;
",
    find: |table| {
        format!("SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = '{table}'")
    },
};

pub(crate) const SQLITE: TableSyntax = TableSyntax {
    type_name: |of| match of {
        Type::Serial => "integer PRIMARY KEY AUTOINCREMENT",
        Type::Number => "bigint",
        Type::Name | Type::Key | Type::Uuid | Type::Text | Type::Label | Type::Json => "text",
        Type::Bytes => "blob",
    },
    has_inline_indexes: false,
    options: "",
    before_outbox: "",
    find: |table| format!("SELECT 1 FROM pragma_table_info('{table}') LIMIT 1"),
};
