//! The steps in the remedies of the doctor's findings, and a check that every finding is tested.

use std::collections::BTreeSet;

use idem::doctor::Finding;

use crate::sites::{assert_none_left, sites};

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
    /// `days/doctor.rs`
    Days,
    /// `findings_letters.rs`
    Letters,
    /// `findings_letters.rs`, too
    Effects,
    /// `findings_letters.rs`, too
    Outbox,
    /// `group_replication.rs`
    Group,
    /// `tenants.rs`
    Tenants,
    /// `findings.rs`
    Rest,
}

impl Suite {
    fn of(file: &str) -> Self {
        let suites = [
            ("src/doctor/postgres/by_day", Self::Days),
            ("src/doctor/postgres", Self::Postgres),
            ("src/doctor/common.rs", Self::Postgres),
            ("src/doctor.rs", Self::Postgres),
            ("src/doctor/effects.rs", Self::Effects),
            ("src/doctor/letters.rs", Self::Letters),
            ("src/doctor/outbox.rs", Self::Outbox),
            ("src/doctor/side_tables.rs", Self::Letters),
            ("src/doctor/tenants.rs", Self::Tenants),
            ("src/doctor/mysql/primaries.rs", Self::Group),
            ("src/doctor/mysql", Self::MySql),
            ("src/doctor/sqlite", Self::Sqlite),
        ];
        let found = suites.into_iter().find(|(path, _)| file.contains(path));
        found.map_or(Self::Rest, |(_, suite)| suite)
    }
}

/// Asserts that a suite has walked all of its findings. Constructors are `#[track_caller]`, so each call counts.
#[track_caller]
pub fn assert_all(suite: Suite, walked: &BTreeSet<(&str, u32)>) {
    let mut left = sites("idem-runtime/src", |line| {
        line.contains("Finding::") && !line.contains("Finding::is_")
    });
    left.retain(|site| Suite::of(&site.file) == suite);
    assert!(!left.is_empty(), "{suite:?} has no findings");
    left.retain(|site| !walked.contains(&(site.file.as_str(), site.line)));
    assert_none_left(&left);
}
