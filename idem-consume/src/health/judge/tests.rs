//! A table of snapshots, each with its verdict.

use super::*;
use crate::health::wait::Why::{
    Backlog, Call, Doubt, Failures, Fault, Key, Outage, OwnCalls, Place, Retry, Settlement,
};

/// A wait of this handler that began at second 0, and is expected until second `until`. All have the same key.
fn wait(handler: &'static str, why: Why, until: u64) -> Wait {
    let mut wait = Wait::new(Some(handler).filter(|name| !name.is_empty()), why, Instant::now());
    wait.prolong(Duration::from_secs(until));
    wait.key = Some(b"ann\n".to_vec());
    if matches!(why, Retry | Failures | Doubt | Outage | Fault) {
        wait.set_error(&"503".into());
    }
    wait
}

fn snapshot(second: u64, messages: Vec<Wait>, others: Vec<Wait>) -> Snapshot {
    Snapshot {
        now: Instant::now() + Duration::from_secs(second),
        stall_after: Duration::from_mins(1),
        is_inbox: false,
        last_settled: None,
        messages,
        others,
    }
}

fn alarms(snapshot: &Snapshot) -> Vec<String> {
    let Verdict { stall, wait } = judge(snapshot);
    let stall = stall.map(|stall| format!("red: {}", stall.reason));
    let named = wait.filter(|wait| wait.attention.is_some());
    stall
        .into_iter()
        .chain(named.map(|wait| format!("named: {}", wait.reason)))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn p16_each_kind_of_stuck_work_raises_one_alarm_at_its_threshold_and_none_before() {
    let behind = || wait("", Key, 0);
    let backlog = || wait("", Backlog, 0);
    let export = |timeout| wait("export", Call, timeout);
    // The messages, the other waits, the second of the alarm, and how it begins.
    #[rustfmt::skip]
    let table = [
        (vec![], vec![wait("", Fault, 0)], 0, "red: 503"),
        (vec![], vec![wait("", Outage, 0)], 10, "red: 503"),
        (vec![], vec![wait("mail", Outage, 0)], 10, "red: `mail` waits for an outage to end: 503"),
        (vec![], vec![wait("mail", Outage, 600)], 600, "red: `mail` waits for an outage"),
        (vec![], vec![wait("mail", Doubt, 70), wait("mail", Failures, 70)], 60, "red: no delivery succeeds: 503"),
        (vec![], vec![wait("mail", Failures, 70)], 60, "named: `mail` gets nothing done: 503"),
        (vec![], vec![wait("export", OwnCalls, 0), export(0), wait("pay", Place, 0)], 60, "red: `export` is stuck"),
        (vec![], vec![wait("export", OwnCalls, 600), export(600)], 660, "red: `export` is stuck"),
        (vec![], vec![wait("pay", Place, 0), export(0)], 60, "red: no progress: the messages of `pay`"),
        (vec![], vec![wait("pay", Place, 0), wait("pay", Call, 600)], 60, "red: no progress: the messages of `pay`"),
        (vec![], vec![wait("news", Place, 3600)], 3660, "red: no progress: the messages of `news`"),
        (vec![wait("pay", Place, 0)], vec![wait("pay", Place, 0), export(600), backlog()], 60, "named: `pay` gets no place"),
        (vec![wait("", Place, 0), wait("", Call, 0)], vec![], 60, "red: no progress: a message is still in its handler"),
        (vec![wait("pay", Retry, 100)], vec![], 160, "red: no progress: a message is being retried"),
        (vec![wait("pay", Settlement, 0)], vec![], 60, "red: no progress: a message is waiting for its dead letter"),
        (vec![wait("pay", Retry, 60), behind()], vec![], 0, "red: a backlog of 1 with the same ordering key"),
        (vec![export(0), behind()], vec![], 60, "red: a backlog of 1 with the same ordering key"),
        (vec![export(600), behind(), behind()], vec![], 600, "red: a backlog of 2 with the same ordering key"),
        (vec![], vec![backlog()], 30, "red: the broker is not delivering"),
        (vec![export(0)], vec![backlog()], 60, "red: other messages are waiting behind"),
        (vec![export(600)], vec![backlog()], 600, "red: other messages are waiting behind"),
        (vec![wait("pay", Retry, 600)], vec![backlog()], 60, "red: other messages are waiting behind"),
        (vec![export(600), behind(), behind()], vec![backlog()], 60,
            "named: a long call of `export` keeps other ordering keys waiting: 2 later messages with the ordering key `ann\\n`"),
    ];
    for (row, (messages, others, second, expected)) in table.into_iter().enumerate() {
        let at = |second| alarms(&snapshot(second, messages.clone(), others.clone()));
        let found = at(second);
        assert!(
            found.len() == 1 && found[0].starts_with(expected),
            "row {row}: {found:?}"
        );
        assert!((0..second).all(|earlier| at(earlier).is_empty()), "row {row}");
    }
}

#[tokio::test(start_paused = true)]
async fn p16_a_wait_that_is_expected_or_holds_up_nothing_raises_no_alarm() {
    #[rustfmt::skip]
    let table = [
        (vec![wait("export", Call, 0)], vec![wait("export", Call, 0)]),
        (vec![wait("export", Call, 600), wait("", Key, 0)], vec![wait("", Backlog, 0)]),
        (vec![wait("news", Place, 600), wait("", Key, 0), wait("", Key, 0)], vec![wait("", Backlog, 0)]),
        (vec![wait("pay", Retry, 600)], vec![wait("", Retry, 600)]),
        (vec![], vec![wait("mail", Doubt, 59), wait("mail", Failures, 59)]),
    ];
    for (row, (messages, others)) in table.into_iter().enumerate() {
        assert_eq!(alarms(&snapshot(599, messages, others)), [""; 0], "row {row}");
    }
}

#[tokio::test(start_paused = true)]
async fn p16_other_messages_progress_excuses_a_slow_message_but_not_its_blocked_key() {
    let mut facts = snapshot(100, vec![wait("", Call, 0)], vec![]);
    facts.last_settled = Some(facts.now);
    assert!(judge(&facts).stall.is_none() && judge(&facts).wait.is_some());
    facts.messages.push(wait("", Key, 0));
    assert!(judge(&facts).stall.is_some());
}

#[tokio::test(start_paused = true)]
async fn p16_one_handlers_outage_hides_only_its_own_failures() {
    let others = vec![
        wait("mail", Outage, 0),
        wait("mail", Failures, 70),
        wait("pay", Failures, 70),
    ];
    let expected = [
        "red: `mail` waits for an outage to end: 503",
        "named: `pay` gets nothing done: 503",
    ];
    assert_eq!(alarms(&snapshot(60, vec![], others)), expected);
}
