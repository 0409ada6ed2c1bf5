//! What the steps of a delivery mean for the health.

use tokio::time::advance;

use super::*;
use crate::health::judge::judge;

const REPORT: Declared = Declared::new("report", "report", "id");

const MINUTE: Duration = Duration::from_mins(1);

fn arrive(progress: &Progress, id: &str) -> ProgressHandle {
    let message = progress.track(Some(vec![1]), SystemTime::now());
    message.identify(&id.into());
    message
}

fn long_call(progress: &Progress, timeout: Option<Duration>) -> ProgressHandle {
    let message = arrive(progress, "long");
    message.is_with(&REPORT, timeout);
    message.enter(Why::Call);
    message
}

async fn is_stalled_after(progress: &Progress, time: Duration) -> bool {
    advance(time).await;
    judge(&progress.snapshot(MINUTE, false)).stall.is_some()
}

#[tokio::test(start_paused = true)]
async fn a_long_call_is_a_stall_only_while_the_broker_may_have_other_messages() {
    let progress = Progress::default();
    progress.note_backlog(true);
    let _message = long_call(&progress, None);
    assert!(is_stalled_after(&progress, MINUTE).await);
    progress.note_backlog(false);
    assert!(!is_stalled_after(&progress, MINUTE).await);
    progress.note_backlog(true);
    assert!(is_stalled_after(&progress, MINUTE).await);
}

#[tokio::test(start_paused = true)]
async fn a_long_call_that_outlives_its_connection_is_a_stall_only_if_more_than_its_redelivery_waits() {
    let progress = Progress::default();
    let _first = long_call(&progress, None);
    advance(2 * MINUTE).await;
    progress.note_backlog(true);
    let _redelivery = arrive(&progress, "long");
    assert!(!is_stalled_after(&progress, Duration::ZERO).await);
    progress.note_backlog(false);
    assert!(!is_stalled_after(&progress, MINUTE).await);
    let _next = arrive(&progress, "next");
    assert!(is_stalled_after(&progress, Duration::ZERO).await);
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_another_process_is_a_stall_after_one_timeout_however_often_it_is_retried() {
    let progress = Progress::default();
    let timeout = Some(5 * MINUTE);
    let message = long_call(&progress, timeout);
    for minute in 1..=6 {
        message.failed(&"in flight".into(), timeout);
        message.enter(Why::Retry);
        message.is_with(&REPORT, timeout);
        message.enter(Why::Call);
        assert_eq!(is_stalled_after(&progress, MINUTE).await, minute == 6);
    }
}

#[tokio::test(start_paused = true)]
async fn the_acknowledgement_of_a_long_call_is_a_stall_only_if_it_hangs() {
    let progress = Progress::default();
    let message = long_call(&progress, Some(60 * MINUTE));
    let _next = arrive(&progress, "next");
    advance(2 * MINUTE).await;
    message.enter(Why::Settlement);
    assert!(!is_stalled_after(&progress, Duration::ZERO).await);
    assert!(is_stalled_after(&progress, MINUTE).await);
}
