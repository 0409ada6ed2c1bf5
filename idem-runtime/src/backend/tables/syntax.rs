//! What differs between databases in the statements that create and find the side tables.

/// How one database spells the statements that create and find tables.
#[derive(Debug)]
pub(crate) struct TableSyntax {
    pub(crate) type_name: fn(Type) -> &'static str,
    /// Whether indexes are declared within CREATE TABLE. Otherwise each has a statement of its own.
    pub(crate) has_inline_indexes: bool,
    /// The table options, which follow the closing parenthesis of CREATE TABLE.
    pub(crate) options: &'static str,
    /// Statements that create whatever else the outbox needs on this database.
    pub(crate) before_outbox: &'static str,
    /// A query that returns a row if the table with this name exists.
    pub(crate) find: fn(&str) -> String,
    /// A query with the column `name`, which lists the columns of the table with this name.
    pub(crate) columns: fn(&str) -> String,
    /// A query with the column `name`, which lists the database's tables. It includes those outside the search path.
    #[cfg_attr(
        not(feature = "declarations"),
        allow(dead_code, reason = "only their check needs it")
    )]
    pub(crate) list: &'static str,
}

/// A column's type, which each database maps to one of its own.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Type {
    /// A primary key whose numbers are never used again.
    Serial,
    Number,
    Name,
    Key,
    Text,
    Bytes,
    // The following three types are for the outbox. They map to text on MySQL too, where other strings are stored as
    // bytes, because Debezium needs text in these columns.
    Uuid,
    Label,
    Json,
}
