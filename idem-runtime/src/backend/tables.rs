//! Defines the *side tables*, which are all of idem's tables except those of claims. `migrate`, `doctor` and the
//! command line work from these definitions.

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
        // The message's version in decimal, or `-` for none, because a primary key cannot contain nulls.
        ("version", Type::Name, REQUIRED),
        ("failures", Type::Number, ZERO),
        ("crashes", Type::Number, ZERO),
        // A number that identifies the delivery of this message which has started and not ended yet, if any.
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
        // Rises with each change, so that a worker cannot update a dead letter that changed after the worker read it.
        ("revision", Type::Number, ZERO),
        ("attempts", Type::Number, ZERO),
        // How many replays in a row started and never recorded an end, which suggests that they crashed the process.
        ("crashes", Type::Number, ZERO),
        // The rate limit for the replay, in dead letters per second.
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
        // The business key if the message has one, and otherwise the message's key.
        ("message_id", Type::Key, REQUIRED),
        ("effect", Type::Name, REQUIRED),
        // The day of the message's claim, in days since 1970, if its handler has a `time`.
        ("day", Type::Number, OPTIONAL),
        ("state", Type::Name, REQUIRED),
        ("generation", Type::Number, ZERO),
        ("effect_key", Type::Name, REQUIRED),
        // The next three columns are the lease that lets one delivery at a time make the call: its holder (0 for none),
        // a fencing token that rises with each change, and the last moment at which a request may be under way.
        ("owner", Type::Number, ZERO),
        ("token", Type::Number, ZERO),
        ("ends_at", Type::Number, REQUIRED),
        // The provider remembers an idempotency key only for a limited time. `age` is how much of that time had passed
        // at `seen_at`, and `max_age` is the limit.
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
        // The version of the row's layout. Rows have their own version because raising the format in `idem_format`
        // would make older releases refuse the database.
        ("version", Type::Number, REQUIRED),
        ("acted_at", Type::Number, REQUIRED),
        ("actor", Type::Text, REQUIRED),
        ("action", Type::Name, REQUIRED),
        ("consumer", Type::Name, OPTIONAL),
        // The message's key or, if the action concerned an outbox event, the event's id.
        ("message_id", Type::Key, OPTIONAL),
        ("business_key", Type::Key, OPTIONAL),
        ("letter", Type::Number, OPTIONAL),
        ("effect_key", Type::Name, OPTIONAL),
        ("previous_state", Type::Name, OPTIONAL),
        // The next two columns hold the payload or result that the action changed, before and after the change.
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
        // The number of the last migration that the row has been through.
        ("version", Type::Number, REQUIRED),
        ("queue", Type::Name, REQUIRED),
        // Empty for a message that goes to all its handlers. If the row is a copy of a message that only one handler
        // still has to process, that handler's `consumer`.
        ("handler", Type::Name, REQUIRED),
        ("message_id", Type::Key, REQUIRED),
        ("topic", Type::Name, REQUIRED),
        // `message`, `event`, `delayed` or `copy`.
        ("kind", Type::Name, EMPTY),
        ("ordering_key", Type::Key, OPTIONAL),
        // A hash of the queue, the handler and the ordering key. Rows with the same value are delivered one at a time.
        ("lane", Type::Number, OPTIONAL),
        // Where the row stands in its lane. It queues in the list of its kind, until it is `started`. It can also be `yielding` to
        // later rows for a while, or be `unordered` for good.
        ("list", Type::Name, EMPTY),
        // A delayed message's time, by which its list is sorted. The other lists are sorted by id.
        ("not_before", Type::Number, OPTIONAL),
        // 1 once a process has leased the row.
        ("is_started", Type::Number, REQUIRED),
        ("is_redelivered", Type::Number, REQUIRED),
        // Why the row last had to wait.
        ("state", Type::Name, REQUIRED),
        ("attempt", Type::Number, REQUIRED),
        // A random number that identifies the holder of the row's lease, or 0.
        ("leased_by", Type::Number, ZERO),
        // When the row is due or, if it is leased, when the lease ends. Null while it waits for another row.
        ("due_at", Type::Number, OPTIONAL),
        ("sent_at", Type::Number, REQUIRED),
        // When the row was written or, if its sender has delayed it, when it becomes due. For an event with a key, that is
        // its time in the outbox.
        ("waits_from", Type::Number, REQUIRED),
        // The handler that has to process an earlier message of the key first.
        ("held_up_by", Type::Name, OPTIONAL),
        // Since when a delayed message that is due has been waiting for an earlier one, which is a copy or still in the outbox.
        ("held_at", Type::Number, OPTIONAL),
        // If that is a copy, its id, and 1 if the wait goes on while its handler is paused.
        ("awaited_row", Type::Number, OPTIONAL),
        ("waits_if_paused", Type::Number, OPTIONAL),
        ("size", Type::Number, REQUIRED),
        ("error", Type::Text, OPTIONAL),
        ("headers", Type::Bytes, REQUIRED),
        ("payload", Type::Bytes, REQUIRED),
    ],
    key: "id",
    indexes: &[
        ("due", "queue, handler, due_at, id"),
        ("lane", "list, lane, not_before, id"),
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
        // The hash of the event's key, or of its id if it has no key. The lowest ten bits decide which relay sends the
        // event.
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
        // Equal to `key_hash` if the later events of that key have to wait. Otherwise null.
        ("holds", Type::Number, OPTIONAL),
        // The position in the outbox after which the relay looks for the events of this key that wait behind this one.
        ("follows", Type::Number, ZERO),
        ("attempts", Type::Number, ZERO),
        // When the relay tries the event next. Null if the relay has given up on it.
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
const EMPTY: &str = " NOT NULL DEFAULT ''";
const OPTIONAL: &str = "";

/// A table that only some features need.
#[derive(Debug)]
pub struct SideTable {
    /// The table's name.
    pub name: &'static str,
    /// Each column's name, type and constraints.
    columns: &'static [(&'static str, Type, &'static str)],
    /// The columns of the primary key.
    pub(crate) key: &'static str,
    /// Each index's name, without the table's prefix, and its columns.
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

    /// Returns each column's name, and its type and constraints as CREATE TABLE spells them.
    pub(crate) fn definitions(&self, syntax: &TableSyntax) -> Vec<(&'static str, String)> {
        let define = |&(name, kind, constraints): &(_, Type, _)| {
            let type_name = (syntax.type_name)(kind);
            (name, format!("{type_name}{constraints}"))
        };
        self.columns.iter().map(define).collect()
    }

    #[cfg(feature = "effects")]
    pub(crate) fn keyed(&self) -> crate::backend::syntax::KeyedTable {
        let required = self.columns.iter().filter(|(_, _, constraint)| *constraint == REQUIRED);
        crate::backend::syntax::KeyedTable {
            name: self.name,
            key: self.key,
            required: required.map(|(name, ..)| *name).collect(),
        }
    }

    /// The statements that create the table and its indexes.
    pub(crate) fn create(&self, sql: &Syntax) -> String {
        self.create_with(sql.tables)
    }

    /// Returns the statements that create this table and its indexes, in one database's dialect.
    fn create_with(&self, syntax: &TableSyntax) -> String {
        let table = self.name;
        let column = |(name, definition)| format!("{name:12} {definition}");
        let mut lines: Vec<String> = self.definitions(syntax).into_iter().map(column).collect();

        // The definition of a serial column already makes it the primary key.
        if !self.columns.iter().any(|(_, kind, _)| matches!(kind, Type::Serial)) {
            lines.push(format!("PRIMARY KEY ({})", self.key));
        }

        // An index is either a line of the CREATE TABLE, or a statement after it.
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

        let lines = lines.join(",\n  ");
        let options = syntax.options;
        let after = after.concat();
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

// The three dialects are defined here instead of in the databases' folders, because the public methods above must work
// without the databases' Cargo features.

pub(crate) const POSTGRES: TableSyntax = TableSyntax {
    type_name: |kind| match kind {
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
    columns: |table| {
        format!("SELECT attname::text AS name FROM pg_catalog.pg_attribute WHERE attrelid = to_regclass('{table}')")
    },
    list: "SELECT relname AS name FROM pg_catalog.pg_class",
};

pub(crate) const MYSQL: TableSyntax = TableSyntax {
    type_name: |kind| match kind {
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
    // Each transaction that publishes an event locks one of the two rows of `idem_outbox_gates`. The relay tells from
    // those locks whether an open transaction may still commit an event.
    before_outbox: "CREATE TABLE IF NOT EXISTS idem_outbox_gates (gate int NOT NULL PRIMARY KEY) ENGINE = InnoDB;
INSERT IGNORE INTO idem_outbox_gates VALUES (0), (1);
COMMIT AND NO CHAIN NO RELEASE;
",
    find: |table| {
        format!("SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = '{table}'")
    },
    columns: |table| {
        format!(
            "SELECT column_name AS name FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = '{table}'"
        )
    },
    list: "SELECT table_name AS name FROM information_schema.tables WHERE table_schema = DATABASE()",
};

pub(crate) const SQLITE: TableSyntax = TableSyntax {
    type_name: |kind| match kind {
        Type::Serial => "integer PRIMARY KEY AUTOINCREMENT",
        Type::Number => "bigint",
        Type::Name | Type::Key | Type::Uuid | Type::Text | Type::Label | Type::Json => "text",
        Type::Bytes => "blob",
    },
    has_inline_indexes: false,
    options: "",
    before_outbox: "",
    find: |table| format!("SELECT 1 FROM pragma_table_info('{table}') LIMIT 1"),
    columns: |table| format!("SELECT name FROM pragma_table_info('{table}')"),
    list: "SELECT name FROM sqlite_master",
};
