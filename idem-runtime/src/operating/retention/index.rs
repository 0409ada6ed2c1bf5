//! Chooses the names of the library's indexes.
//!
//! On PostgreSQL and SQLite, all tables of a schema share one set of index names, and a renamed table keeps those that
//! it had. `CREATE INDEX IF NOT EXISTS` only looks at the name, so it would leave a new table without its index.

/// An index that is usually named after its table and its last column.
pub(crate) struct Index {
    pub(crate) table: &'static str,
    pub(crate) column: &'static str,
    /// The position of `column` in the index on PostgreSQL, from 0.
    pub(crate) position: i32,
}

/// The index with which the pruner finds old claims.
pub(crate) const OF_CLAIMS: Index = Index {
    table: "processed_messages",
    column: "processed_at",
    position: 0,
};

/// The index of the archive table.
pub(crate) const OF_ARCHIVE: Index = Index {
    table: "processed_messages_archive",
    column: "message_id",
    position: 1,
};

/// The name of an existing index, or a free name under which to create it.
pub(crate) struct Name {
    usual: String,
    pub(crate) chosen: String,
    pub(crate) exists: bool,
}

impl Name {
    /// Replaces the index's usual name with the chosen name in these statements.
    pub(crate) fn put_into(&self, statements: &str) -> String {
        statements.replace(&self.usual, &self.chosen)
    }
}

impl Index {
    /// Chooses the name: the index's own if it exists, or else the usual name, numbered if another index has it.
    ///
    /// `taken` lists the names in use, each with whether it belongs to this very index. Read the list with a single
    /// query, so that racing processes choose the same name.
    pub(crate) fn choose(&self, taken: &[(String, bool)]) -> Name {
        let usual = format!("{}_{}", self.table, self.column);
        let own = taken.iter().find(|(_, is_own)| *is_own);
        let mut chosen = own.map_or(&usual, |(name, _)| name).clone();
        let mut number = 1;
        while taken.iter().any(|(name, is_own)| *name == chosen && !is_own) {
            number += 1;
            chosen = format!("{usual}_{number}");
        }
        Name {
            usual,
            chosen,
            exists: own.is_some(),
        }
    }
}
