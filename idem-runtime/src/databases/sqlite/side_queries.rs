//! What SQLite needs in the statements on dead letters and effects.

use crate::backend::side_queries::{HeaderSql, SideQueries};

impl SideQueries for sqlx::Sqlite {
    const HEADERS: HeaderSql = HeaderSql {
        append: |text| format!("CAST(headers || {text} AS blob)"),
        encode: |text| format!("CAST({text} AS blob)"),
        position: |bytes, part| format!("instr({bytes}, {part})"),
        header: |name, value| format!("{name} || length(CAST({value} AS blob)) || ':' || {value}"),
    };
    const FIND_CLAIMS_BY_DAY: Option<&str> = None;
    const MAY_READ_LEDGER: Option<&str> = None;
    const REPLAY_JOINS: bool = false;
}
