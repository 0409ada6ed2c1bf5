//! What MySQL and MariaDB need in the statements on dead letters and effects.

use crate::backend::side_queries::{HeaderSql, SideQueries};

impl SideQueries for sqlx::MySql {
    const HEADERS: HeaderSql = HeaderSql {
        append: |text| format!("concat(headers, CAST({text} AS binary))"),
        encode: |text| format!("CAST({text} AS binary)"),
        position: |bytes, part| format!("instr({bytes}, {part})"),
        header: |name, value| format!("concat({name}, length({value}), ':', {value})"),
    };
    const FIND_CLAIMS_BY_DAY: Option<&str> = None;
    const MAY_READ_LEDGER: Option<&str> = None;
    // When a dead letter is replayed, claim as if inside a caller's transaction. The ordinary claim does not work
    // there: it guards against writes outside the transaction, which would come too late for the replay's earlier
    // writes, and it commits at once if the message is a duplicate.
    const REPLAY_JOINS: bool = true;
}
