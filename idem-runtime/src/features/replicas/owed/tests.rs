//! Table tests of the rule for who is owed messages.

mod simulation;

use std::time::{Duration, UNIX_EPOCH};

use super::*;
use crate::features::replicas::report::Presence::{self, Running, Silent, Stopped};
use crate::features::replicas::report::{Handler, Report};

const NOW: u64 = 100_000;

/// A worker that started and last reported this many seconds ago. Each word is a handler with its patterns, as in `a:paid`. By
/// default, its name is its only pattern.
fn worker(handlers: &str, presence: Presence, uptime: u64, silence: u64) -> Process {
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

/// Each case has a name, some processes, and the indexes of those that the first one owes messages.
fn assert_owed<'a>(cases: impl IntoIterator<Item = (&'a str, Vec<Process>, &'a [i64])>) {
    let mut wrong = Vec::new();
    for (case, all, expected) in cases {
        let all = numbered(all);
        let creditors = creditors(&all[0], &Programs::new(&all));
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
    let own = || worker("a", Running, 1000, 0);
    let cases: [(&str, Vec<Process>, &[i64]); 13] = [
        ("a running version", vec![own(), worker("a b", Running, 5000, 1)], &[1]),
        ("the version that it replaces", vec![own(), worker("a b", Stopped, 5000, 500)], &[]),
        ("a version that has crashed", vec![own(), worker("a b", Silent, 5000, 599)], &[1]),
        ("the same after ten minutes", vec![own(), worker("a b", Silent, 5000, 600)], &[]),
        ("a newer version that may be restarting", vec![own(), worker("a b", Stopped, 500, 20)], &[1]),
        ("another program that has stopped", vec![own(), worker("b", Stopped, 5000, 1)], &[1]),
        ("the same after a day", vec![own(), worker("b", Silent, 99_000, 86_400)], &[1]),
        ("only its last version", vec![own(), worker("b c", Stopped, 9000, 5900), worker("b", Stopped, 6000, 4000)], &[2]),
        ("a newer web process", vec![own(), web("a b", Running, 10, 1)], &[1]),
        ("the same after a restart", vec![restarted(worker("a", Running, 5, 0), 1000), web("a b", Running, 10, 1)], &[1]),
        ("an old web process that has restarted", vec![own(), restarted(web("a b", Running, 10, 1), 5000)], &[]),
        ("a web process that may be restarting", vec![own(), web("a b", Stopped, 100, 20)], &[1]),
        ("one that was rolled back", vec![own(), web("a b", Stopped, 100, 20), web("a", Running, 30, 1)], &[]),
    ];
    assert_owed(cases);
}

#[test]
#[rustfmt::skip]
fn p20_a_worker_is_replaced_by_one_with_its_types_unless_the_two_have_run_side_by_side() {
    let own = |handlers| worker(handlers, Running, 1000, 0);
    let stopped_for_it = |handlers| worker(handlers, Stopped, 5000, 990);
    let just_stopped = |handlers| worker(handlers, Stopped, 5000, 590);
    let stopped_for_it_late = |handlers| worker(handlers, Stopped, 5000, 1);
    let cases: [(&str, Vec<Process>, &[i64]); 12] = [
        ("a rewritten handler", vec![own("a:paid"), just_stopped("b:paid")], &[]),
        ("one with another type too", vec![own("a:paid"), stopped_for_it("b:paid,sent")], &[1]),
        ("a wildcard that may be a new program's", vec![own("a:order.*"), just_stopped("b:order.paid")], &[1]),
        ("the same after ten minutes", vec![own("a:order.*"), stopped_for_it("b:order.paid")], &[]),
        ("a script that takes everything", vec![own("a:#"), stopped_for_it("b:paid")], &[1]),
        ("a rewritten handler that takes everything", vec![own("a:#"), just_stopped("b:#")], &[]),
        ("a program after its first short run", vec![own("a:paid"), worker("b:paid", Stopped, 700, 650)], &[1]),
        ("a program with the same type", vec![own("a:paid"), worker("b:paid", Stopped, 5000, 1)], &[1]),
        ("a program that shares a handler", vec![own("a"), worker("a b", Stopped, 5000, 1)], &[1]),
        ("a long canary that has added a handler", vec![own("a b"), stopped_for_it_late("a")], &[]),
        ("one that has only run beside the last version", vec![own("a c"), stopped_for_it("a b"), stopped_for_it("a c d")], &[1]),
        ("a rewrite that fits two programs", vec![own("c:paid"), stopped_for_it("a:paid"), stopped_for_it("b:paid")], &[1, 2]),
    ];
    assert_owed(cases);
}

#[test]
#[rustfmt::skip]
fn p20_a_program_that_comes_and_goes_or_is_stopped_is_not_taken_for_a_rewritten_handler() {
    let old = |process| restarted(process, 90_000);
    let gone = |uptime, silence| old(worker("b:paid", Stopped, uptime, silence));
    let own = |uptime| old(worker("a:paid", Running, uptime, 0));
    let cases: [(&str, Vec<Process>, &[i64]); 8] = [
        ("a job that runs for two minutes each hour", vec![own(50_000), gone(1000, 880)], &[1]),
        ("its first run", vec![own(50_000), worker("b:paid", Stopped, 1000, 880)], &[1]),
        ("a restart soon after that", vec![own(60), worker("b:paid", Stopped, 300, 180), old(worker("a:paid", Stopped, 50_000, 50))], &[1]),
        ("the same after a restart", vec![own(100), gone(1000, 880), old(worker("a:paid", Stopped, 50_000, 90))], &[1]),
        ("a stopped program, without the rows that ran beside it", vec![own(5000), gone(90_000, 20_000)], &[1]),
        ("a handler that was rewritten back then", vec![restarted(own(5000), 20_100), gone(90_000, 20_000)], &[]),
        ("a rewrite that was rolled back", vec![own(1000), gone(5000, 900)], &[]),
        ("two programs that take turns", vec![own(100), gone(5000, 2000), old(worker("a:paid", Stopped, 90_000, 4900))], &[1]),
    ];
    assert_owed(cases);
}

#[test]
#[rustfmt::skip]
fn p20_a_third_set_of_routes_neither_replaces_a_program_nor_brings_a_replaced_version_back() {
    let live = |handlers, uptime| worker(handlers, Running, uptime, 0);
    let gone = |handlers, uptime, silence| worker(handlers, Stopped, uptime, silence);
    let cases: [(&str, Vec<Process>, &[i64]); 11] = [
        ("a job that starts just before the service", vec![live("a:paid", 100), gone("b:paid", 105, 50)], &[1]),
        ("a frequent job while the service is stopped", vec![live("b:paid", 10), gone("a:paid", 9000, 60), gone("b:paid", 310, 300)], &[1]),
        ("a restart during such a job's run", vec![live("a:paid", 50), gone("b:paid", 60, 10), gone("a:paid", 9000, 40), gone("b:paid", 360, 300)], &[1]),
        ("two jobs in a row", vec![live("a:paid x", 9000), gone("b:paid", 300, 200), gone("c:paid", 190, 100)], &[1, 2]),
        ("two jobs that take turns", vec![live("c:paid", 60), gone("b:paid", 4000, 3900)], &[1]),
        ("a job after a program has stopped", vec![live("a:paid x", 9000), gone("b:paid", 8000, 50), live("c:paid", 40)], &[1, 2]),
        ("a deploy after a job's first run", vec![live("a:paid x", 60), gone("b:paid", 300, 180), gone("a:paid", 9000, 50)], &[1]),
        ("a split", vec![live("a y", 5000), live("b", 5000), gone("a x b", 9000, 4990)], &[1]),
        ("one whose halves share a handler", vec![live("s a y", 5000), live("s b", 5000), gone("s a x b", 9000, 4990)], &[1]),
        ("a version that drops a shared handler", vec![live("a y", 5000), live("s b", 5100), gone("s a x", 5100, 4990)], &[1]),
        ("a trial that has moved in", vec![live("a y", 60), gone("y", 5000, 4900), gone("a x", 9000, 50)], &[]),
    ];
    assert_owed(cases);
}

#[test]
#[rustfmt::skip]
fn p20_a_second_program_stays_owed_through_the_deploys_and_restarts_of_the_first() {
    let live = |handlers, uptime| worker(handlers, Running, uptime, 0);
    let gone = |handlers, uptime, silence| worker(handlers, Stopped, uptime, silence);
    let mut elsewhere = live("c", 9000);
    elsewhere.consumers[0].queue = "inbox pdfs".to_owned();
    elsewhere.report.waives_shared_source = true;
    let cases: [(&str, Vec<Process>, &[i64]); 7] = [
        ("a deploy that drops their shared handler", vec![live("a:paid", 130), gone("s:paid b:paid", 9000, 10), gone("s:paid a:paid", 9000, 120)], &[1]),
        ("a restart during a job's long run", vec![live("a:paid", 400), gone("b:paid", 750, 30), gone("a:paid", 9000, 390)], &[1]),
        ("a deploy during such a run", vec![live("a:paid x", 400), gone("b:paid", 750, 30), gone("a:paid", 9000, 410)], &[1]),
        ("a rewrite that has run alone before its rollback", vec![live("a:paid", 400), gone("b:paid", 1500, 390), gone("a:paid", 9000, 1490)], &[]),
        ("two short jobs in their second round", vec![live("a:paid", 10), gone("b:paid", 3420, 3360), gone("a:paid", 3600, 3540)], &[1]),
        ("a long job that is late for a short one", vec![live("a:paid", 10), gone("b:paid", 2400, 300), gone("a:paid", 86_400, 86_340), gone("b:paid", 88_800, 87_900)], &[1]),
        ("a waiver on another source", vec![live("a", 9000), gone("b", 5000, 4000), elsewhere], &[1, 2]),
    ];
    assert_owed(cases);
}

#[test]
fn p20_an_old_replica_that_starts_during_a_rewrite_is_no_sign_of_a_second_program() {
    let all = numbered(vec![
        worker("a:paid", Running, 0, 0),
        worker("a:paid", Running, 9000, 0),
        worker("b:paid", Running, 60, 1),
    ]);
    assert!(Programs::new(&all).evidence(&all[0]).is_empty());
}

#[test]
fn p20_a_long_canary_that_added_a_handler_does_not_keep_a_later_version_from_replacing_it() {
    let all = numbered(vec![
        worker("a rewritten:paid", Running, 1000, 0),
        worker("a added:paid", Stopped, 50_000, 990),
        worker("a", Stopped, 90_000, 48_000),
    ]);
    assert_eq!(creditors(&all[0], &Programs::new(&all)).len(), 0);
}

#[test]
#[rustfmt::skip]
fn p19_a_dismissal_spares_a_program_that_is_away_unless_only_that_can_be_meant() {
    let live = || worker("a", Running, 1000, 0);
    let away = |handlers| worker(handlers, Stopped, 5000, 30);
    let cases: [(&str, Vec<Process>, &[i64]); 5] = [
        ("one program is away", vec![live(), away("b"), worker("b c", Stopped, 9000, 4990)], &[]),
        ("two are", vec![live(), away("b"), away("c")], &[1, 2]),
        ("one is, beside a crashed replica", vec![live(), away("b"), worker("a", Silent, 5000, 30)], &[1]),
        ("one is, beside a replaced version", vec![live(), away("b"), worker("a c", Stopped, 5000, 900)], &[]),
        ("the only program is", vec![away("a"), worker("a b", Stopped, 100, 30)], &[]),
    ];
    for (case, all, expected) in cases {
        let all = numbered(all);
        assert_eq!(Vec::from_iter(away_but_not_meant(&all)), expected, "{case}");
    }
}
