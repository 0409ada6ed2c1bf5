//! P12: a day that is missing out of order, because of manual changes or a wrong clock, is not silently created again,
//! and whoever meets it is told what to do.

use idem::Pruner;
use idem::error::MissingDay;
use idem::message::Day;
use idem::retention::{Archive, Windows};

use super::*;

/// Why a day that should take messages has no partition.
async fn why(clocked: &Clocked, event: &Event) -> MissingDay {
    let result = event.deliver(Way::Attribute, clocked.pool(), Body::Panics);
    match result.await.unwrap_err() {
        Fail::Delivery(Error::NoDay { why, .. }) => why,
        other => panic!("{other:?}"),
    }
}

async fn process(clocked: &Clocked, id: &str, days: i64) -> Event {
    let event = clocked.event(id, days);
    let outcome = event.deliver(Way::Once, clocked.pool(), Body::Succeeds);
    assert!(outcome.await.unwrap().is_processed());
    event
}

/// Checks that `create` and the pruner leave the missing days alone, and that the doctor reports the remedy.
async fn nobody_makes_them_again(clocked: &Clocked, remedy: &str) {
    assert_eq!(clocked.days(3).ahead(2).create().await.unwrap(), 0);
    let windows = Windows::new().default_window(30 * A_DAY);
    let pruner = Pruner::new(clocked.pool()).windows(windows.clone()).days_ahead(2);
    assert_eq!(pruner.run_once().await.unwrap().days_created, 0);
    let report = idem::doctor::doctor_with(clocked.pool(), &windows).await.unwrap();
    let of_days: Vec<_> = report
        .findings
        .iter()
        .filter(|finding| finding.check == "days")
        .collect();
    assert_eq!(of_days.len(), 1, "{report}");
    assert!(of_days[0].remedy.contains(remedy), "{report}");
}

async fn is_healthy(clocked: &Clocked) {
    let windows = Windows::new().default_window(30 * A_DAY);
    let report = idem::doctor::doctor_with(clocked.pool(), &windows).await.unwrap();
    assert!(
        report.findings.iter().all(|finding| finding.check != "days"),
        "{report}"
    );
}

/// Even if all later ones are missing as well.
#[tokio::test]
async fn p12_todays_dropped_partition_is_recreated_only_on_request() {
    for later in [false, true] {
        let clocked = Clocked::with_days("2126-11-30", 3, 2, 1).await;
        let event = process(&clocked, "evt-1", 0).await;
        clocked.run("DROP TABLE processed_messages_2126_11_30").await;
        if later {
            clocked
                .run("DROP TABLE processed_messages_2126_12_01, processed_messages_2126_12_02")
                .await;
        }
        nobody_makes_them_again(&clocked, "--again-from 2126-11-30").await;
        assert_eq!(why(&clocked, &event).await, MissingDay::Removed);
        // Until an operator does it explicitly.
        let day: Day = "2126-11-30".parse().unwrap();
        let created = clocked.days(3).ahead(2).create_again(day).await.unwrap();
        assert_eq!(created, if later { 3 } else { 1 });
        is_healthy(&clocked).await;
        process(&clocked, "evt-2", 0).await;
        assert_eq!(clocked.days(3).ahead(2).create().await.unwrap(), 0);
        clocked.next_day().await;
        assert_eq!(clocked.days(3).ahead(2).create().await.unwrap(), 1);
    }
}

/// However many there are; they are created in chunks.
#[tokio::test]
async fn p12_a_dropped_partition_is_reported_as_removed_however_many_partitions_exist() {
    for behind in [22, 23, 24, 54] {
        let clocked = Clocked::with_days("2126-11-30", behind, 7, 1).await;
        let event = process(&clocked, "evt-1", 0).await;
        clocked.run("DROP TABLE processed_messages_2126_11_30").await;
        assert_eq!(clocked.days(behind).ahead(7).create().await.unwrap(), 0, "{behind}");
        assert_eq!(why(&clocked, &event).await, MissingDay::Removed, "{behind}");
    }
    // Even if none is left.
    let clocked = Clocked::with_days("2126-11-30", 0, 2, 1).await;
    let event = process(&clocked, "evt-1", 0).await;
    clocked
        .run("DROP TABLE processed_messages_2126_11_30, processed_messages_2126_12_01, processed_messages_2126_12_02")
        .await;
    assert_eq!(why(&clocked, &event).await, MissingDay::Removed);
    nobody_makes_them_again(&clocked, "--again-from 2126-11-30").await;
}

#[tokio::test]
async fn p12_messages_for_a_partition_dropped_from_the_middle_are_refused_as_expired() {
    let clocked = Clocked::with_days("2126-11-30", 5, 2, 1).await;
    let event = process(&clocked, "evt-1", -3).await;
    clocked.run("DROP TABLE processed_messages_2126_11_27").await;
    for way in crate::contract::by_hand::WAYS {
        let result = event.deliver(way, clocked.pool(), Body::Panics).await;
        assert_expired(result, "2126-11-27", "2126-11-28");
    }
    nobody_makes_them_again(&clocked, "--again-from 2126-11-27").await;
}

/// The partition still has its claims, so a redelivery is a duplicate.
#[tokio::test]
async fn p12_a_detached_partition_is_reattached_with_its_claims_on_request() {
    for days in [-2, 0] {
        let clocked = Clocked::with_days("2126-11-30", 3, 2, 1).await;
        let event = process(&clocked, "evt-1", days).await;
        let (day, name) = if days == 0 {
            ("2126-11-30", "processed_messages_2126_11_30")
        } else {
            ("2126-11-28", "processed_messages_2126_11_28")
        };
        let detach = format!("ALTER TABLE processed_messages_by_day DETACH PARTITION {name}");
        clocked.run(detach).await;
        nobody_makes_them_again(&clocked, &format!("--again-from {day}")).await;
        let days = clocked.days(3).ahead(2);
        assert_eq!(days.create_again(day.parse().unwrap()).await.unwrap(), 1);
        is_healthy(&clocked).await;
        let outcome = event.deliver(Way::Once, clocked.pool(), Body::Panics).await;
        assert_eq!(outcome.unwrap(), Outcome::Duplicate);
    }
}

/// A clock was forty days ahead for a while, and a pruner ran meanwhile.
#[tokio::test]
async fn p12_partitions_dropped_while_the_clock_was_ahead_are_recreated_only_on_request() {
    let clocked = Clocked::with_days("2126-11-30", 3, 2, 1).await;
    let event = process(&clocked, "evt-1", 0).await;
    clocked.set_clock("2127-01-09 12:00:00+00").await;
    let windows = Windows::new().default_window(3 * A_DAY);
    let pruner = Pruner::new(clocked.pool()).windows(windows).days_ahead(2);
    assert!(pruner.run_once().await.unwrap().days_dropped > 30);
    clocked.set_clock("2126-11-30 13:00:00+00").await;
    assert_eq!(why(&clocked, &event).await, MissingDay::Removed);
    nobody_makes_them_again(&clocked, "--again-from 2126-11-30").await;
    let day = "2126-11-30".parse().unwrap();
    assert_eq!(clocked.days(3).ahead(2).create_again(day).await.unwrap(), 3);
    process(&clocked, "evt-2", 0).await;
    // From here on, each day is created when it comes.
    for _ in 0..5 {
        clocked.next_day().await;
        assert_eq!(clocked.days(3).ahead(2).create().await.unwrap(), 1);
    }
}

/// The producer is not to blame if another clock agrees with it.
#[tokio::test]
async fn p4_a_database_clock_that_is_behind_is_reported_as_a_clock_mismatch() {
    let clocked = Clocked::with_days("2026-01-10", 1, 1, 1).await;
    let event = Event {
        id: "evt-1".to_owned(),
        time: SystemTime::now(),
    };
    let why = why(&clocked, &event).await;
    let MissingDay::ClocksDiffer { today } = why else {
        panic!("{why:?}");
    };
    assert_eq!(today.to_string(), "2026-01-10");
    assert!(why.to_string().contains("set the clock that is wrong"), "{why}");
}

#[tokio::test]
async fn daily_partitions_are_created_whatever_the_sessions_date_style() {
    for style in ["SQL, YMD", "German", "Postgres, DMY"] {
        let clocked = Clocked::new("2126-11-30", 1).await;
        clocked.run(format!("SET DateStyle = '{style}'")).await;
        assert_eq!(clocked.days(1).ahead(2).create().await.unwrap(), 4);
        process(&clocked, "evt-1", 0).await;
        clocked.next_day().await;
        assert_eq!(clocked.days(1).ahead(2).create().await.unwrap(), 1);
    }
}

#[tokio::test]
async fn daily_partitions_are_created_at_most_a_year_ahead() {
    let clocked = Clocked::new("2126-11-30", 1).await;
    assert_eq!(clocked.days(1).ahead(u16::MAX).create().await.unwrap(), 368);
}

/// A pruner has detached the day, but could not write its archive.
#[tokio::test]
async fn p12_a_partition_awaiting_archiving_is_not_dropped_by_a_pruner_without_an_archive() {
    let clocked = Clocked::with_days("2126-11-30", 3, 1, 1).await;
    process(&clocked, "evt-1", -3).await;
    clocked.next_day().await;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("no such folder").join("claims.jsonl");
    let windows = Windows::new().default_window(3 * A_DAY);
    let pruner = Pruner::new(clocked.pool()).windows(windows).days_ahead(1);
    let archiving = pruner.clone().archive(Archive::json_lines(&path));
    archiving.run_once().await.unwrap_err();
    assert!(clocked.list().await[0].awaits_archive);
    assert_eq!(clocked.days(3).drop_expired().await.unwrap(), 0);
    assert!(clocked.days(3).expired().await.unwrap().is_empty());
    assert_eq!(pruner.run_once().await.unwrap().days_dropped, 0);
    std::fs::create_dir(path.parent().unwrap()).unwrap();
    let done = archiving.run_once().await.unwrap();
    assert_eq!((done.days_dropped, done.archived), (1, 1));
    assert_eq!(std::fs::read_to_string(&path).unwrap().lines().count(), 1);
}
