//! What `doctor` finds in the daily partitions, and that following its remedies helps. Days out of order are tested in
//! `missing`.

use std::collections::BTreeSet;

use idem::Pruner;
use idem::doctor::{Finding, doctor_with};
use idem::retention::{Archive, Windows};
use idem_tests::findings;

use super::*;

fn windows() -> Windows {
    Windows::new().default_window(3 * A_DAY)
}

async fn find(clocked: &Clocked, windows: &Windows, what: &str) -> Finding {
    let report = doctor_with(clocked.pool(), windows).await.unwrap();
    let finding = report.findings.iter().find(|finding| finding.what.contains(what));
    finding.unwrap_or_else(|| panic!("{what}: {report}")).clone()
}

async fn assert_gone(clocked: &Clocked, finding: &Finding) {
    let report = doctor_with(clocked.pool(), &windows()).await.unwrap();
    let is_it = |other: &Finding| other.place() == finding.place();
    assert!(!report.findings.iter().any(is_it), "{finding}\n\n{report}");
}

/// Follows them with SQL statements, the functions of `Days`, and the pruner.
async fn follow(clocked: &Clocked, finding: &Finding) {
    let days = clocked.days(3).ahead(4);
    for step in findings::steps(finding) {
        match step.split_once("--again-from ") {
            Some((_, day)) => drop(days.create_again(day.parse().unwrap()).await.unwrap()),
            None if step.starts_with("idem::Pruner") => {
                let pruner = Pruner::new(clocked.pool()).windows(windows());
                pruner.run_once().await.unwrap();
            }
            None if step.starts_with("idem::retention::Days") => drop(days.create().await.unwrap()),
            None if step.starts_with("ALTER") => clocked.run(step).await,
            None => {}
        }
    }
}

#[tokio::test]
async fn doctor_reports_each_partitioning_problem_with_a_remedy_that_works() {
    let mut walked = BTreeSet::new();
    for (clock, sql, what) in [
        (
            "2126-11-30",
            "DROP TABLE processed_messages_by_day",
            "there is no table",
        ),
        (
            "2126-11-30",
            "DROP TABLE processed_messages_by_day; CREATE TABLE processed_messages_by_day (consumer text COLLATE \"C\", message_id text COLLATE \"C\", \
               day date, processed_at timestamptz DEFAULT clock_timestamp(), fingerprint bytea, result text, PRIMARY KEY (consumer, message_id, day)) \
             PARTITION BY RANGE (day)",
            "has no days",
        ),
        (
            "2126-11-30",
            "CREATE TABLE everything_else PARTITION OF processed_messages_by_day DEFAULT",
            "everything_else",
        ),
        (
            "2126-11-30",
            "DROP TABLE processed_messages_2126_11_30",
            "messages of today or later fail",
        ),
        (
            "2126-11-30",
            "DROP TABLE processed_messages_2126_11_28",
            "their messages are refused",
        ),
        ("2126-12-02", "SELECT 1", "messages of the next days will fail"),
        ("2126-12-20", "SELECT 1", "messages of today fail"),
        ("2126-12-20", "SELECT 1", "past its window but still there"),
    ] {
        let clocked = Clocked::with_days("2126-11-30", 3, 3, 1).await;
        clocked.set_clock(&format!("{clock} 12:00:00+00")).await;
        clocked.run(sql).await;
        let finding = find(&clocked, &windows(), what).await;
        follow(&clocked, &finding).await;
        assert_gone(&clocked, &finding).await;
        walked.insert(finding.place());
    }

    // An archive that could not be written has left a day detached.
    let clocked = Clocked::with_days("2126-11-30", 3, 3, 1).await;
    let old = clocked.event("old", -3);
    assert!(
        old.deliver(Way::Once, clocked.pool(), Body::Succeeds)
            .await
            .unwrap()
            .is_processed()
    );
    clocked.next_day().await;
    let folder = tempfile::tempdir().unwrap();
    let pruner = Pruner::new(clocked.pool()).windows(windows());
    let archiving = pruner.archive(Archive::json_lines(folder.path()));
    archiving.run_once().await.unwrap_err();
    let detached = find(&clocked, &windows(), "is detached but not yet dropped").await;
    assert!(detached.remedy.contains("a pruner with an archive"), "{detached}");
    let path = folder.path().join("claims.jsonl");
    let archiving = archiving.archive(Archive::json_lines(path));
    archiving.run_once().await.unwrap();
    assert_gone(&clocked, &detached).await;
    walked.insert(detached.place());

    let forever = find(&clocked, &Windows::new(), "have no window").await;
    assert_gone(&clocked, &forever).await;
    walked.insert(forever.place());

    let role = clocked.test.fixture.name();
    clocked
        .run(format!("CREATE ROLE {role}; GRANT USAGE ON SCHEMA {role} TO {role}; GRANT ALL ON ALL TABLES IN SCHEMA {role} TO {role}; SET ROLE {role}"))
        .await;
    let rights = find(&clocked, &windows(), "is not allowed to create or drop days").await;
    clocked
        .run(format!("RESET ROLE; DROP OWNED BY {role}; DROP ROLE {role}"))
        .await;
    assert_gone(&clocked, &rights).await;
    walked.insert(rights.place());
    findings::assert_all(findings::Suite::Days, &walked);
}
