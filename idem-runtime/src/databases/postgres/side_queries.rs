//! What PostgreSQL needs in the statements on dead letters and effects.

use crate::backend::side_queries::{HeaderSql, SideQueries};

impl SideQueries for sqlx::Postgres {
    const HEADERS: HeaderSql = HeaderSql {
        append: |text| format!("headers || convert_to({text}, 'UTF8')"),
        encode: |text| format!("convert_to({text}, 'UTF8')"),
        position: |bytes, part| format!("position({part} IN {bytes})"),
        header: |name, value| format!("{name} || octet_length({value}) || ':' || {value}"),
    };
    const FIND_CLAIMS_BY_DAY: Option<&str> =
        Some("SELECT 1 WHERE to_regclass('processed_messages_by_day') IS NOT NULL");
    // Check the privilege, because a program whose effects have `no_ledger` may have no right to read the table.
    const MAY_READ_LEDGER: Option<&str> = Some("has_table_privilege(to_regclass('idem_effects'), 'SELECT')");
    const REPLAY_JOINS: bool = false;
}
