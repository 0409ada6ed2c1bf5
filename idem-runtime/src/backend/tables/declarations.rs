//! Defines the tables that record what each handler has declared.

use crate::backend::tables::syntax::Type;
use crate::backend::tables::{OPTIONAL, REQUIRED, SideTable};

/// The tables that record each handler's declaration (its keys, effects and route), and the changes to it that an
/// operator has to accept. They are optional: without them, startup cannot refuse an unsafe change, and warns.
pub const DECLARATION_TABLES: &[SideTable] = &[DECLARATIONS, CHANGES];

pub(crate) const DECLARATIONS: SideTable = SideTable {
    name: "idem_declarations",
    columns: &[
        // The consumer's name. It is empty in the one row that describes the outbox instead of a consumer.
        ("consumer", Type::Name, REQUIRED),
        // The version of the layout and the encoding of `record`. A release of idem only compares rows whose version it
        // knows.
        ("version", Type::Number, REQUIRED),
        // The number of the last write, for optimistic locking. Every write also raises this number in the row with the
        // empty `consumer`, so that concurrent writers always conflict there and notice each other.
        ("revision", Type::Number, REQUIRED),
        // The retention windows that are in force, in milliseconds. The pruner reads these columns instead of `record`.
        ("retain", Type::Number, OPTIONAL),
        ("business_retain", Type::Number, OPTIONAL),
        ("letter_retain", Type::Number, OPTIONAL),
        // The consumer's current and earlier declarations, as JSON.
        ("record", Type::Text, REQUIRED),
    ],
    key: "consumer",
    indexes: &[],
};

pub(crate) const CHANGES: SideTable = SideTable {
    name: "idem_changes",
    columns: &[
        ("name", Type::Name, REQUIRED),
        // What the change does. Empty until a program has started with the change.
        ("description", Type::Text, REQUIRED),
        ("seen_at", Type::Number, REQUIRED),
        ("accepted_at", Type::Number, OPTIONAL),
        ("accepted_by", Type::Text, OPTIONAL),
    ],
    key: "name",
    indexes: &[],
};
