//! The contract with a `time` in every handler, so the claims are in PostgreSQL's daily partitions; and tests specific
//! to that table.
//!
//! `upgrade` and `particular_schema` are left out: they test the plain table's own columns and key.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

#[path = "../contract/by_day.rs"]
mod by_day;
#[path = "../contract/mod.rs"]
mod contract;
#[path = "../contract/costs.rs"]
mod costs;
#[path = "../contract/on_postgres.rs"]
mod on_postgres;
#[path = "../postgres/particular.rs"]
mod particular;
#[path = "../postgres/particular_arguments.rs"]
mod particular_arguments;
#[path = "../contract/server.rs"]
mod server;

mod of_days;

mod db {
    pub(crate) use idem_tests_macros::by_day as idempotent;
    pub(crate) use idem_tests_macros::postgres as only_on;

    pub(crate) use crate::by_day::*;
    pub(crate) use crate::on_postgres::*;

    /// Whether claims are made in the plain table too.
    pub(crate) const FROM_PLAIN: bool = false;
    /// How many statements claim a message, and how many one with a business key, which stays in the plain table.
    pub(crate) const STATEMENTS: usize = 1;
    pub(crate) const STATEMENTS_BOTH: usize = 2;
    /// The round trips that storing a value adds.
    pub(crate) const STORES: usize = 1;
    pub(crate) const STORES_BOTH: usize = 2;
    /// Text that occurs only in the claim of a message with one key.
    pub(crate) const CLAIM: &str = "INSERT INTO processed_messages_by_day ";
    /// A message's claim in the plain table would not count.
    pub(crate) const CLAIMS: &str = "SELECT (SELECT count(*) FROM processed_messages_by_day) + \
        (SELECT count(*) FROM processed_messages WHERE message_id LIKE '|%' OR version IS NOT NULL)";
    pub(crate) const CLAIMS_OF: &str = "SELECT count(*) FROM processed_messages_by_day WHERE message_id = $1";
}
