//! The registry of the tables beside those of claims. `migrate`, `doctor` and the command line work from it.

mod outbox;

use crate::database::which::Kind;

pub use outbox::OUTBOX_TABLES;
pub(crate) use outbox::{BLOCKS, GATES, OUTBOX, SENT};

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
        // The number of a delivery that has started and not ended.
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
        // Set by the pruner once it has seen that the message is done: 1, or 2 for a business key.
        ("applied", Type::Number, ZERO),
        ("fingerprint", Type::Name, OPTIONAL),
        ("request", Type::Text, OPTIONAL),
        ("result", Type::Text, OPTIONAL),
        ("error", Type::Text, OPTIONAL),
    ],
    key: "consumer, message_id, effect",
    indexes: &[("key", "effect_key"), ("applied", "applied, consumer, seen_at")],
};

/// Only a pruner that archives into tables creates it.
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
    /// The statements that create it on PostgreSQL.
    #[must_use]
    pub fn postgres(&self) -> String {
        self.create(Kind::Postgres)
    }

    /// The statements that create it on MySQL and MariaDB.
    #[must_use]
    pub fn mysql(&self) -> String {
        self.create(Kind::MySql)
    }

    /// The statements that create it on SQLite.
    #[must_use]
    pub fn sqlite(&self) -> String {
        self.create(Kind::Sqlite)
    }

    /// Each column's name, and what follows it in CREATE TABLE.
    pub(crate) fn definitions(&self, kind: Kind) -> Vec<(&'static str, String)> {
        let define = |&(name, of, rest): &(_, Type, _)| (name, format!("{}{rest}", of.name(kind)));
        self.columns.iter().map(define).collect()
    }

    pub(crate) fn create(&self, kind: Kind) -> String {
        let table = self.name;
        let column = |(name, definition)| format!("{name:12} {definition}");
        let mut lines: Vec<String> = self.definitions(kind).into_iter().map(column).collect();
        if !self.columns.iter().any(|(_, of, _)| matches!(of, Type::Serial)) {
            lines.push(format!("PRIMARY KEY ({})", self.key));
        }
        let mut after = Vec::new();
        for (name, columns) in self.indexes {
            if kind == Kind::MySql {
                lines.push(format!("KEY {table}_{name} ({columns})"));
            } else {
                after.push(format!(
                    "CREATE INDEX IF NOT EXISTS {table}_{name} ON {table} ({columns});\n"
                ));
            }
        }
        let options = if kind == Kind::MySql {
            " ENGINE = InnoDB ROW_FORMAT = DYNAMIC"
        } else {
            ""
        };
        let (lines, after) = (lines.join(",\n  "), after.concat());
        let before = if kind == Kind::MySql && table == OUTBOX.name {
            GATES
        } else {
            ""
        };
        format!("{before}CREATE TABLE IF NOT EXISTS {table} (\n  {lines}\n){options};\n{after}")
    }

    /// A statement that fails unless the table has all its columns.
    pub(crate) fn probe(&self) -> String {
        let columns: Vec<&str> = self.columns.iter().map(|(name, ..)| *name).collect();
        format!("SELECT {} FROM {} WHERE 1 = 0", columns.join(", "), self.name)
    }

    /// A statement that returns a row if the table exists.
    pub(crate) fn find(&self, kind: Kind) -> String {
        let table = self.name;
        match kind {
            Kind::Postgres => format!("SELECT 1 WHERE to_regclass('{table}') IS NOT NULL"),
            Kind::MySql => format!(
                "SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = '{table}'"
            ),
            Kind::Sqlite => format!("SELECT 1 FROM pragma_table_info('{table}') LIMIT 1"),
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Type {
    /// A primary key whose numbers are never used again.
    Serial,
    Number,
    Name,
    Key,
    Text,
    Bytes,
    // Debezium needs text in these, also on MySQL.
    Uuid,
    Label,
    Json,
}

impl Type {
    fn name(self, kind: Kind) -> &'static str {
        match (self, kind) {
            (Self::Serial, Kind::Postgres) => "bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY",
            (Self::Serial, Kind::MySql) => "bigint NOT NULL AUTO_INCREMENT PRIMARY KEY",
            (Self::Serial, Kind::Sqlite) => "integer PRIMARY KEY AUTOINCREMENT",
            (Self::Number, _) => "bigint",
            (Self::Name | Self::Key, Kind::Postgres) => "text COLLATE \"C\"",
            (Self::Name, Kind::MySql) => "varbinary(255)",
            (Self::Key, Kind::MySql) => "varbinary(1024)",
            (Self::Uuid, Kind::Postgres) => "uuid",
            (Self::Uuid, Kind::MySql) => "char(36) CHARACTER SET ascii",
            (Self::Label, Kind::MySql) => "varchar(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin",
            (Self::Json, Kind::MySql) => "mediumtext CHARACTER SET utf8mb4",
            (Self::Name | Self::Key | Self::Uuid, Kind::Sqlite)
            | (Self::Text | Self::Label | Self::Json, Kind::Postgres | Kind::Sqlite) => "text",
            (Self::Bytes, Kind::Postgres) => "bytea",
            (Self::Text | Self::Bytes, Kind::MySql) => "mediumblob",
            (Self::Bytes, Kind::Sqlite) => "blob",
        }
    }
}
