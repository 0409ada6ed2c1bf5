//! How portable statements are spelled and run on MySQL and MariaDB.

use futures_util::future::BoxFuture;
use sqlx::mysql::MySqlRow;
use sqlx::{MySql, MySqlConnection, Row as _};

use crate::backend::query::{Query, QueryResult, Row};
use crate::backend::script::Script;
use crate::backend::side_queries::SideQueries as _;
#[cfg(feature = "outbox")]
use crate::backend::statement::{Columns, Statement, Value, Values};
use crate::backend::syntax::Syntax;
use crate::databases::mysql::query::constant;
use crate::databases::mysql::send::send;

impl Query for MySql {
    const SYNTAX: &Syntax = &Syntax {
        quote: |text| constant(text.as_bytes()),
        bytes: constant,
        now: "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) DIV 1000)",
        #[cfg(feature = "outbox")]
        soon: "UNIX_TIMESTAMP()*1000+999",
        timestamp: "CURRENT_TIMESTAMP(6)",
        for_update: "FOR UPDATE",
        headers: Self::HEADERS,
        no_table: "FROM DUAL",
        or_update: |_| "ON DUPLICATE KEY UPDATE".to_owned(),
        returning: |columns, table, row| format!("; SELECT {columns} FROM {table} WHERE {row} AND ROW_COUNT() > 0"),
        before_poll: "",
        as_number: "",
        #[cfg(feature = "effects")]
        begin_reading: "START TRANSACTION READ ONLY",
        #[cfg(feature = "effects")]
        by_key: crate::backend::syntax::ByKey::PLAIN,
        #[cfg(feature = "effects")]
        no_bytes: "NULL",
        #[cfg(feature = "effects")]
        count_changes: None,
        tables: &crate::backend::tables::MYSQL,
        opens_transaction: true,
        settings: None,
        #[cfg(feature = "declarations")]
        brief_settings: None,
        is_embedded: false,
        store: "SELECT DATABASE(), DATABASE(), 0",
        cluster: None,
        server: Some("SELECT CONCAT_WS(' ', @@hostname, @@port)"),
        #[cfg(feature = "outbox")]
        insert,
        #[cfg(feature = "outbox")]
        reads_earlier_columns: true,
        #[cfg(feature = "outbox")]
        as_uuid: "",
        #[cfg(feature = "outbox")]
        through_gate,
    };

    fn send(conn: &mut MySqlConnection, script: Script) -> BoxFuture<'_, sqlx::Result<QueryResult>> {
        Box::pin(send(conn, script))
    }
}

/// Returns an INSERT that lists these rows.
#[cfg(feature = "outbox")]
fn insert(into: &str, rows: Vec<Vec<Value>>, columns: Columns<'_>) -> Statement {
    let mut values = Values::default();
    let mut list = Vec::new();
    for (number, row) in rows.into_iter().enumerate() {
        let references: Vec<String> = row.into_iter().map(|value| values.bind(value)).collect();
        list.push(format!("({})", columns(number, &references)));
    }
    values.insert(
        format!("INSERT INTO {into} VALUES {}", list.join(", ")),
        list.len() == 1,
    )
}

impl Row for MySqlRow {
    fn optional_number(&self, column: usize) -> sqlx::Result<Option<i64>> {
        self.try_get_unchecked(column)
    }

    fn optional_text(&self, column: usize) -> sqlx::Result<Option<String>> {
        self.try_get_unchecked(column)
    }

    fn optional_bytes(&self, column: usize) -> sqlx::Result<Option<Vec<u8>>> {
        self.try_get_unchecked(column)
    }
}

/// Returns an SQL expression that evaluates to `value`, and takes a shared lock on one of the two rows (gates) of
/// `idem_outbox_gates` until the transaction ends. The relay tests these locks to see whether an open transaction may
/// still commit an event with a low position. Writers switch rows every 250 ms, so each row is free now and then.
#[cfg(feature = "outbox")]
pub(crate) fn through_gate(schema: &str, value: &str) -> String {
    let gate = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() / 250 % 2;
    // COALESCE still gives the value if the row of `idem_outbox_gates` is missing. No lock is taken then, which is
    // safe: the relay cannot lock that row either, and so keeps assuming that a writer holds it.
    format!("COALESCE((SELECT {value} FROM {schema}idem_outbox_gates WHERE gate = {gate} LOCK IN SHARE MODE), {value})")
}
