//! Table tests of the rule for who is owed messages.

mod simulation;

use std::time::{Duration, UNIX_EPOCH};

use super::*;
use crate::features::replicas::report::Presence::{self, Running, Silent, Stopped};
use crate::features::replicas::report::{Handler, Report, Route};
use crate::features::replicas::unnamed;

const NOW: u64 = 100_000;

/// A worker that started and last reported this many seconds ago. Each word is a handler with its patterns, as in `a:paid`. By
/// default, its name is its only pattern. A prefix such as `job/` names the program, and `?/` stands for a row of 0.1.9.
fn worker(handlers: &str, presence: Presence, uptime: u64, silence: u64) -> Process {
    let (program, handlers) = handlers.split_once('/').unwrap_or(("app", handlers));
    let program = (program != "?").then(|| program.to_owned());
    let handler = |word: &str| {
        let (name, patterns) = word.split_once(':').unwrap_or((word, word));
        Handler {
            consumer: name.to_owned(),
            function: name.to_owned(),
            patterns: patterns.split(',').map(str::to_owned).collect(),
            ..Handler::default()
        }
    };
    Process {
        id: 0,
        service: "shop".to_owned(),
        program: program.clone(),
        presence,
        started: UNIX_EPOCH + Duration::from_secs(NOW - uptime),
        silence: Duration::from_secs(silence),
        uptime: Duration::from_secs(uptime),
        consumers: vec![Consumer {
            name: "shop".to_owned(),
            queue: "inbox shop".to_owned(),
            handlers: handlers.split(' ').map(handler).collect(),
            ..Consumer::default()
        }],
        report: Report {
            program,
            ..Report::default()
        },
    }
}

fn web(handlers: &str, presence: Presence, uptime: u64, silence: u64) -> Process {
    let mut web = worker(handlers, presence, uptime, silence);
    web.report.inboxes_for_workers = vec!["shop".to_owned()];
    web.report.routes_for_workers = std::mem::take(&mut web.consumers);
    web
}

fn restarted(mut process: Process, first_start: u64) -> Process {
    process.report.routes_since = Some(UNIX_EPOCH + Duration::from_secs(NOW - first_start));
    process
}

fn numbered(mut all: Vec<Process>) -> Vec<Process> {
    for (id, process) in (0..).zip(&mut all) {
        process.id = id;
    }
    all
}

/// Each case has a name, some processes, and the indexes of those that the first one owes messages.
fn assert_owed<'a>(cases: impl IntoIterator<Item = (&'a str, Vec<Process>, &'a [i64])>) {
    let mut wrong = Vec::new();
    for (case, all, expected) in cases {
        let all = numbered(all);
        let creditors = creditors(&all[0], &all);
        let owed: Vec<i64> = creditors.iter().map(|process| process.id).collect();
        if owed != expected {
            wrong.push(format!("{case}: {owed:?} instead of {expected:?}"));
        }
    }
    assert_eq!(wrong, [""; 0]);
}

#[test]
#[rustfmt::skip]
fn p19_a_worker_owes_programs_that_are_away_and_newer_web_processes_but_no_replaced_version() {
    let own = || live("a");
    let cases: [(&str, Vec<Process>, &[i64]); 13] = [
        ("a running version", vec![own(), worker("a b", Running, 5000, 1)], &[1]),
        ("the version that it replaces", vec![own(), worker("a b", Stopped, 5000, 500)], &[]),
        ("a version that has crashed", vec![own(), worker("a b", Silent, 5000, 599)], &[1]),
        ("the same after ten minutes", vec![own(), worker("a b", Silent, 5000, 600)], &[]),
        ("a newer version that may be restarting", vec![own(), worker("a b", Stopped, 500, 20)], &[1]),
        ("another program that has stopped", vec![own(), worker("job/b", Stopped, 5000, 1)], &[1]),
        ("the same after a day", vec![own(), worker("job/b", Silent, 99_000, 86_400)], &[1]),
        ("only its last version", vec![own(), worker("job/b c", Stopped, 9000, 5900), worker("job/b", Stopped, 6000, 4000)], &[2]),
        ("a newer web process", vec![own(), web("a b", Running, 10, 1)], &[1]),
        ("the same after a restart", vec![restarted(worker("a", Running, 5, 0), 1000), web("a b", Running, 10, 1)], &[1]),
        ("an old web process that has restarted", vec![own(), restarted(web("a b", Running, 10, 1), 5000)], &[]),
        ("a web process that may be restarting", vec![own(), web("a b", Stopped, 100, 20)], &[1]),
        ("one that was rolled back", vec![own(), web("a b", Stopped, 100, 20), web("a", Running, 30, 1)], &[]),
    ];
    assert_owed(cases);
}

fn live(handlers: &str) -> Process {
    worker(handlers, Running, 1000, 0)
}

fn gone(handlers: &str, silence: u64) -> Process {
    worker(handlers, Stopped, 5000, silence)
}

fn on_pdfs(mut process: Process) -> Process {
    "inbox pdfs".clone_into(&mut process.consumers[0].queue);
    process
}

#[test]
#[rustfmt::skip]
fn p20_a_worker_is_replaced_only_by_its_own_program_and_only_on_their_sources() {
    let mut on_both = gone("job/b", 900);
    on_both.consumers.extend(on_pdfs(live("c")).consumers);
    let mut waiving = live("a");
    waiving.report.waives_shared_source = true;
    let cases: [(&str, Vec<Process>, &[i64]); 10] = [
        ("a rewritten handler", vec![live("a:paid"), gone("b:paid", 1)], &[]),
        ("a long canary that has removed one", vec![live("a"), gone("a b", 1)], &[]),
        ("a program with the same type", vec![live("a:paid"), gone("job/b:paid", 900)], &[1]),
        ("one with all handlers and one more", vec![live("a"), gone("job/a b", 900)], &[1]),
        ("one with a wider route", vec![live("a"), gone("job/a:a,b", 900)], &[1]),
        ("one with fewer routes", vec![live("a b"), gone("job/a", 900)], &[1]),
        ("a program beside a waiver", vec![waiving, gone("job/b", 900)], &[1]),
        ("a program whose name also runs on another source", vec![live("a"), gone("job/b", 900), on_pdfs(live("job/c"))], &[1, 2]),
        ("the same if it has read both", vec![live("a"), on_both, on_pdfs(live("job/c"))], &[1, 2]),
        ("a row without a name", vec![live("a"), gone("?/a b", 900)], &[1]),
    ];
    assert_owed(cases);
}

#[test]
fn p20_only_a_new_name_with_all_of_a_workers_routes_takes_its_place() {
    assert!(gone("old/a", 600).is_renamed(&[live("a b")]));
    assert!(!gone("old/a", 599).is_renamed(&[live("a b")]));
    assert!(!gone("old/a c", 600).is_renamed(&[live("a b")]));
    assert!(!worker("job/a", Stopped, 900, 600).is_renamed(&[live("a b")]));
}

#[test]
fn p19_keys_wait_for_a_restart_of_a_version_or_of_a_program_with_more_types_for_the_same_handler() {
    let own = live("a");
    assert!(gone("a:a,b", 599).holds_keys_of(&own));
    assert!(!gone("a:a,b", 600).holds_keys_of(&own));
    assert!(gone("job/a:a,b", 599).holds_keys_of(&own));
    assert!(!gone("job/a:a,b", 600).holds_keys_of(&own));
    assert!(!gone("job/a b", 1).holds_keys_of(&own));
}

/// Adds the evidence that 0.1.9 has stored about another program's handler.
fn beside(handler: &str, mut process: Process) -> Process {
    process.report.evidence.foreign_routes.push(Route {
        handler: handler.to_owned(),
        pattern: None,
    });
    process
}

#[test]
#[rustfmt::skip]
fn p17_the_first_worker_of_a_program_names_the_rows_of_its_earlier_versions_and_no_others() {
    let mut role = live("s a");
    role.report.unrouted.insert("b".to_owned());
    let mut misnamed = live("?/s a");
    misnamed.program = Some("job".to_owned());
    let cases: [(&str, Vec<Process>, &[i64]); 11] = [
        ("one program", vec![live("a"), live("?/a x"), gone("?/a y", 900)], &[1, 2]),
        ("two that share a type", vec![live("a:paid"), live("?/a:paid"), gone("?/b:paid", 900)], &[1]),
        ("two that share a handler", vec![live("s a"), beside("b", live("?/s a")), beside("a", gone("?/s b", 900))], &[1]),
        ("one with all handlers and one more", vec![live("a"), beside("b", live("?/a")), gone("?/a b", 900)], &[1]),
        ("an older version beside another program", vec![live("s a"), beside("b", gone("?/s a x", 900)), gone("?/s b", 900)], &[1]),
        ("a running role of the same executable", vec![role.clone(), live("?/s b")], &[]),
        ("a version whose route was switched off", vec![role, gone("?/s a b", 900)], &[1]),
        ("a program that has run since the upgrade", vec![live("a"), gone("a", 1), gone("?/a b", 900)], &[]),
        ("a program that the last name has left alone", vec![live("new/a"), live("a"), gone("?/a b", 900)], &[]),
        ("a row that another program has taken", vec![live("s a"), misnamed], &[1]),
        ("another source", vec![live("a"), on_pdfs(live("?/a"))], &[]),
    ];
    for (case, all, expected) in cases {
        let all = numbered(all);
        let named = unnamed::earlier_versions(&all[0], &all[1..]);
        assert_eq!(Vec::from_iter(named.iter().map(|row| row.id)), expected, "{case}");
    }
}

#[test]
fn p17_an_upgrade_removes_the_replaced_versions_of_a_program_that_is_away() {
    let away = [gone("?/s b z", 4000), beside("a", gone("?/s b", 900))];
    let all = numbered([&away[..], &[beside("b", live("?/s a"))]].concat());
    assert_eq!(unnamed::replaced(&all), [0]);
}

#[test]
fn p17_an_upgrade_removes_a_replaced_version_whose_handler_is_foreign_to_another_program() {
    let all = numbered(vec![gone("?/s a", 4000), live("?/s z"), beside("a", live("?/t b"))]);
    assert_eq!(unnamed::replaced(&all), [0]);
}

#[test]
#[rustfmt::skip]
fn p19_a_dismissal_spares_a_program_that_is_away_unless_only_that_can_be_meant() {
    let away = |handlers| gone(handlers, 30);
    let cases: [(&str, Vec<Process>, &[i64]); 5] = [
        ("one program is away", vec![live("a"), away("job/b"), worker("job/b c", Stopped, 9000, 4990)], &[]),
        ("two are", vec![live("a"), away("job/b"), away("script/c")], &[1, 2]),
        ("one is, beside a crashed replica", vec![live("a"), away("job/b"), worker("a", Silent, 5000, 30)], &[1]),
        ("one is, beside a replaced version", vec![live("a"), away("job/b"), worker("a c", Stopped, 5000, 900)], &[]),
        ("the only program is", vec![away("a"), worker("a b", Stopped, 100, 30)], &[]),
    ];
    for (case, all, expected) in cases {
        let all = numbered(all);
        assert_eq!(Vec::from_iter(away_but_not_meant(&all)), expected, "{case}");
    }
}
