//! Table tests of the rule for who is owed messages.

mod simulation;

use std::time::{Duration, UNIX_EPOCH};

use super::*;
use crate::features::replicas::report::{Handler, Report};
use Presence::{Running, Silent, Stopped};

const NOW: u64 = 100_000;

/// A worker with a handler for each letter, which started and last reported this many seconds ago.
fn worker(handlers: &str, presence: Presence, uptime: u64, silence: u64) -> Process {
    let handler = |name: char| Handler {
        consumer: name.to_string(),
        function: name.to_string(),
        ..Handler::default()
    };
    Process {
        id: 0,
        service: "shop".to_owned(),
        presence,
        started: UNIX_EPOCH + Duration::from_secs(NOW - uptime),
        silence: Duration::from_secs(silence),
        uptime: Duration::from_secs(uptime),
        consumers: vec![Consumer {
            name: "shop".to_owned(),
            queue: "inbox shop".to_owned(),
            handlers: handlers.chars().map(handler).collect(),
            ..Consumer::default()
        }],
        report: Report::default(),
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

#[test]
#[rustfmt::skip]
fn p19_a_worker_owes_programs_that_are_away_and_newer_web_processes_but_no_replaced_version() {
    let own = || worker("a", Running, 1000, 0);
    let cases: [(&str, Vec<Process>, &[i64]); 13] = [
        ("a running version", vec![own(), worker("ab", Running, 5000, 1)], &[1]),
        ("the version that it replaces", vec![own(), worker("ab", Stopped, 5000, 1)], &[]),
        ("a version that has crashed", vec![own(), worker("ab", Silent, 5000, 599)], &[1]),
        ("the same after ten minutes", vec![own(), worker("ab", Silent, 5000, 600)], &[]),
        ("a newer version that may be restarting", vec![own(), worker("ab", Stopped, 500, 20)], &[1]),
        ("another program that has stopped", vec![own(), worker("b", Stopped, 5000, 1)], &[1]),
        ("the same after a day", vec![own(), worker("b", Silent, 99_000, 86_400)], &[1]),
        ("only its last version", vec![own(), worker("bc", Stopped, 9000, 5000), worker("b", Stopped, 6000, 4000)], &[2]),
        ("a newer web process", vec![own(), web("ab", Running, 10, 1)], &[1]),
        ("the same after a restart", vec![restarted(worker("a", Running, 5, 0), 1000), web("ab", Running, 10, 1)], &[1]),
        ("an old web process that has restarted", vec![own(), restarted(web("ab", Running, 10, 1), 5000)], &[]),
        ("a web process that may be restarting", vec![own(), web("ab", Stopped, 100, 20)], &[1]),
        ("one that was rolled back", vec![own(), web("ab", Stopped, 100, 20), web("a", Running, 30, 1)], &[]),
    ];
    for (case, all, expected) in cases {
        let all = numbered(all);
        let owed: Vec<i64> = creditors(&all[0], &all).iter().map(|process| process.id).collect();
        assert_eq!(owed, expected, "{case}");
    }
}

#[test]
#[rustfmt::skip]
fn p19_a_dismissal_spares_a_program_that_is_away_unless_only_that_can_be_meant() {
    let live = || worker("a", Running, 1000, 0);
    let away = |handlers| worker(handlers, Stopped, 5000, 30);
    let cases: [(&str, Vec<Process>, &[i64]); 5] = [
        ("one program is away", vec![live(), away("b"), away("bc")], &[]),
        ("two are", vec![live(), away("b"), away("c")], &[1, 2]),
        ("one is, beside a crashed replica", vec![live(), away("b"), worker("a", Silent, 5000, 30)], &[1]),
        ("one is, beside a replaced version", vec![live(), away("b"), away("ac")], &[]),
        ("the only program is", vec![away("a"), away("ab")], &[]),
    ];
    for (case, all, expected) in cases {
        let all = numbered(all);
        let spared = all.iter().filter(|process| may_be_merely_away(process, &all));
        assert_eq!(spared.map(|process| process.id).collect::<Vec<_>>(), expected, "{case}");
    }
}
