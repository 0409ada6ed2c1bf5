//! The steps in the remedies of the doctor's findings, and a check that every finding is tested.

use std::collections::BTreeSet;

use idem::doctor::Finding;

use crate::sites::{Site, assert_none_left, sites};

/// The file and line where a finding is made.
pub type Place = (&'static str, u32);

/// The statements, commands and functions that a remedy gives in backticks. If there are several ways, the first.
#[must_use]
pub fn steps(finding: &Finding) -> Vec<&str> {
    let first = finding.remedy.split("; or").next().unwrap_or_default();
    first.split('`').skip(1).step_by(2).collect()
}

/// Whether it is about the table, and not about the test program, whose handlers share consumers' names and whose
/// tests each have a store, or about the throw-away server, which trades durability for speed.
#[must_use]
pub fn is_of_the_table(finding: &Finding) -> bool {
    let is_of_the_server = ["`fsync` is off", "`innodb_flush_log_at_trx_commit` is"]
        .iter()
        .any(|setting| finding.what.contains(setting));
    !["shared-consumer", "tenants"].contains(&finding.check) && !is_of_the_server
}

/// The test that has to walk a finding. Every file of the runtime belongs to one, including files yet to be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Suite {
    /// `retention/doctor_postgres.rs`
    Postgres,
    /// `retention/doctor_mysql.rs`
    MySql,
    /// `retention/doctor_sqlite.rs`
    Sqlite,
    /// The suite `days`
    Days,
    /// The suite `findings_letters`
    Letters,
    /// The suite `findings_letters`, too
    Effects,
    /// The suite `findings_letters`, too
    Outbox,
    /// The suite `findings_letters`, too
    Reach,
    /// The suite `findings_letters`, too
    Sequences,
    /// The suite `group_replication`
    Group,
    /// The suite `citus`
    Citus,
    /// The suite `coalescing`
    Coalescing,
    /// The suite `tenants`
    Tenants,
    /// The suite `declarations`
    Declarations,
    /// The suite `findings`
    Rest,
}

impl Suite {
    fn of(site: &Site) -> Self {
        // A part of the file's path, and a part of the code where a file has findings of several suites.
        let suites = [
            ("src/databases/postgres/inspect/by_day.rs", "", Self::Days),
            ("src/databases/postgres/citus.rs", "", Self::Citus),
            ("src/databases/postgres/inspect/sequences.rs", "", Self::Sequences),
            ("src/databases/postgres/inspect/other_schema.rs", "", Self::Rest),
            ("/inspect/outbox.rs", "", Self::Outbox),
            ("src/databases/postgres/inspect", "", Self::Postgres),
            ("src/databases/postgres/pooler.rs", "", Self::Postgres),
            ("src/util/finding/table.rs", "", Self::Postgres),
            ("src/features/declarations/", "", Self::Declarations),
            ("src/operating/doctor.rs", "\"recorded-window\"", Self::Declarations),
            ("src/operating/doctor.rs", "\"tenants\"", Self::Tenants),
            ("src/operating/doctor.rs", "", Self::Postgres),
            ("src/operating/doctor/groups.rs", "", Self::Coalescing),
            ("src/features/effects/checks.rs", "", Self::Effects),
            ("src/features/dead_letters/checks.rs", "", Self::Letters),
            ("src/features/outbox/checks.rs", "", Self::Outbox),
            ("src/operating/doctor/side_tables.rs", "", Self::Letters),
            ("/reach.rs", "", Self::Reach),
            ("src/databases/mysql/inspect", "Finding::for_claim", Self::Group),
            ("src/databases/mysql/inspect", "\"side-tables\"", Self::Letters),
            ("src/databases/mysql/inspect", "", Self::MySql),
            ("src/databases/sqlite/inspect", "", Self::Sqlite),
        ];
        let mut suites = suites.into_iter();
        let found = suites.find(|(path, code, _)| site.file.contains(path) && site.code.contains(code));
        found.map_or(Self::Rest, |(.., suite)| suite)
    }
}

/// Asserts that a suite has walked all of its findings. Constructors are `#[track_caller]`, so each call counts.
#[track_caller]
pub fn assert_all(suite: Suite, walked: &BTreeSet<(&str, u32)>) {
    let mut left = sites("idem-runtime/src", |line| {
        line.contains("Finding::") && !line.contains("Finding::is_")
    });
    left.retain(|site| Suite::of(site) == suite);
    assert!(!left.is_empty(), "{suite:?} has no findings");
    left.retain(|site| !walked.contains(&(site.file.as_str(), site.line)));
    assert_none_left(&left);
}
