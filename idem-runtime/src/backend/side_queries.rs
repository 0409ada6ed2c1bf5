//! What differs between databases in the statements on dead letters and effects.

/// What a database contributes to the statements on dead letters and effects.
pub trait SideQueries {
    /// The SQL expressions on a dead letter's headers. Statements reach them through the database's `Syntax`.
    const HEADERS: HeaderSql;
    /// A query that has a row if the partitioned claims table exists. `None` if the database cannot have that table.
    const FIND_CLAIMS_BY_DAY: Option<&str>;
    /// A condition that the table `idem_effects` exists and may be read. `None` if finding the table is enough.
    const MAY_READ_LEDGER: Option<&str>;
    /// Whether the replay of a dead letter must capture the transaction state first, and then claim as if it joined a
    /// caller's transaction.
    const REPLAY_JOINS: bool;
}

/// Expressions on the binary column `headers` of `idem_dead_letters`. Their arguments are expressions too.
#[derive(Debug)]
pub struct HeaderSql {
    /// Returns an expression for the column with this text appended.
    pub(crate) append: fn(text: &str) -> String,
    /// The bytes of a text.
    pub(crate) encode: fn(text: &str) -> String,
    /// Where a part first occurs in these bytes, which may be those of another column. It counts from 1, and is 0 if there is none.
    pub(crate) position: fn(bytes: &str, part: &str) -> String,
    /// A header as text: its encoded name, the length of its value in bytes, a colon, and the value.
    pub(crate) header: fn(name: &str, value: &str) -> String,
}

impl HeaderSql {
    /// The condition that these bytes contain this text.
    pub(crate) fn contains(&self, bytes: &str, text: &str) -> String {
        format!("{} > 0", (self.position)(bytes, &(self.encode)(text)))
    }
}
