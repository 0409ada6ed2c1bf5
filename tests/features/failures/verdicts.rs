use std::io::{self, ErrorKind};
use std::time::Duration;

use idem::error::Marked;
use idem::failures::{Reason, Rule};
use idem::{Outcome, Policy, Received, Verdict};

fn verdict(policy: &Policy, payload: &str, attempt: u32, error: impl Into<anyhow::Error>) -> Verdict {
    Received::new(payload)
        .attempt(attempt)
        .policy(policy)
        .verdict(&Err::<(), _>(error.into().context("billing")))
}

fn delay(policy: &Policy, attempt: u32) -> Option<Duration> {
    match verdict(policy, "m1", attempt, Marked::transient("busy")) {
        Verdict::Redeliver {
            after,
            reason: Reason::Failed,
        } => Some(after),
        Verdict::DeadLetter {
            reason: Reason::Exhausted,
        } => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_failing_message_is_retried_at_once_then_with_backoff_and_then_dead_lettered() {
    let policy = Policy::new()
        .attempts(7)
        .immediate(2)
        .jitter(0)
        .backoff(Duration::from_secs(2), Duration::from_secs(10));
    let delays: Vec<_> = (1..99)
        .map_while(|attempt| delay(&policy, attempt))
        .map(|pause| pause.as_secs())
        .collect();
    assert_eq!(delays, [0, 0, 2, 4, 8, 10]);
    let extreme = policy
        .attempts(u32::MAX)
        .backoff(Duration::MAX, Duration::MAX)
        .jitter(255);
    assert!(delay(&extreme, u32::MAX - 1).is_some());
}

#[test]
fn default_jitter_spreads_delays_between_half_and_all_of_the_backoff() {
    let mut delays: Vec<_> = (0..500)
        .map(|_| delay(&Policy::new(), 2).unwrap().as_millis())
        .collect();
    delays.sort_unstable();
    assert!(
        (500..600).contains(&delays[0]) && (900..=1000).contains(&delays[499]),
        "{delays:?}"
    );
}

#[test]
fn the_retry_decision_depends_on_the_error_the_policy_and_the_messages_age() {
    const MINUTE: Duration = Duration::from_mins(1);
    let policy = Policy::new()
        .max_age(MINUTE)
        .on::<io::Error>(|error| match error.kind() {
            ErrorKind::NotFound => Some(Rule::Retry),
            ErrorKind::TimedOut => Some(Rule::GiveUp),
            ErrorKind::StorageFull => Some(Rule::Outage),
            ErrorKind::QuotaExceeded => Some(Rule::RetryAfter(MINUTE)),
            _ => None,
        });
    for (kind, attempt, expected) in [
        (ErrorKind::NotFound, 1, Reason::Failed),
        (ErrorKind::TimedOut, 1, Reason::Permanent),
        (ErrorKind::InvalidData, 1, Reason::Permanent),
        (ErrorKind::StorageFull, 99, Reason::Outage),
        (ErrorKind::ConnectionRefused, 99, Reason::Undecided),
    ] {
        assert_eq!(
            verdict(&policy, "m1", attempt, io::Error::from(kind)).reason(),
            expected,
            "{kind}"
        );
    }
    let after_a_minute = |reason| Verdict::Redeliver { after: MINUTE, reason };
    assert_eq!(
        verdict(&policy, "m1", 1, io::Error::from(ErrorKind::QuotaExceeded)),
        after_a_minute(Reason::Failed)
    );
    assert_eq!(
        verdict(&policy, "m1", 1, Marked::outage("429").retry_after(MINUTE)),
        after_a_minute(Reason::Outage)
    );
    let old = Received::new("m2").age(2 * MINUTE).policy(&policy);
    assert_eq!(
        old.verdict(&Err::<(), _>(Marked::transient("busy"))),
        Verdict::DeadLetter { reason: Reason::TooOld }
    );
}

#[test]
fn a_message_that_another_worker_is_processing_is_not_dead_lettered_by_a_retry_rule() {
    let policy = Policy::new().on::<sqlx::Error>(|_| Some(Rule::GiveUp));
    assert_eq!(
        verdict(&policy, "m1", 99, idem::Error::InFlight(sqlx::Error::RowNotFound)).reason(),
        Reason::InFlight
    );
}

/// A success closes it again.
#[test]
fn the_circuit_breaker_opens_when_several_different_messages_fail() {
    use Reason::{Failed, Outage, Undecided};
    let fail = |policy: &Policy, id, text| verdict(policy, id, 1, Marked::transient(format!("{text} {id}"))).reason();
    let policy = Policy::new();
    assert_eq!(
        ["m1", "m1", "m1", "m2", "m3", "m1", "m2"].map(|id| fail(&policy, id, "busy")),
        [Failed, Failed, Failed, Failed, Outage, Outage, Undecided]
    );
    assert_eq!(fail(&policy, "m4", "locked"), Outage);
    assert_eq!(policy.outages()[0].error, "billing: busy ?");
    for (outcome, outages) in [(Outcome::Duplicate, 1), (Outcome::Processed(()), 0)] {
        let verdict = Received::new("m5").policy(&policy).verdict(&anyhow::Ok(outcome));
        assert_eq!((verdict.reason(), policy.outages().len()), (Reason::Done, outages));
    }
    let policy = Policy::new().longest_outage(Duration::ZERO);
    assert_eq!(
        ["m1", "m2", "m3", "m4"].map(|id| fail(&policy, id, "busy")),
        [Failed; 4]
    );
    let policy = Policy::new().without_breaker();
    assert_eq!(
        ["m1", "m2", "m3", "m4"].map(|id| fail(&policy, id, "busy")),
        [Failed; 4]
    );
}

fn succeed(policy: &Policy, payload: &str) {
    let verdict = Received::new(payload).policy(policy).verdict(&anyhow::Ok(()));
    assert_eq!(verdict.reason(), Reason::Done);
}

#[test]
fn p15_redeliveries_during_an_outage_do_not_use_up_a_messages_attempts() {
    let policy = Policy::new().attempts(3);
    let fail = |id, attempt| verdict(&policy, id, attempt, Marked::transient("busy")).reason();
    for attempt in 1..=20 {
        for id in ["m1", "m2", "m3"] {
            assert_ne!(fail(id, attempt), Reason::Exhausted);
        }
    }
    for (attempt, expected) in (21..).zip([Reason::Failed, Reason::Failed, Reason::Exhausted]) {
        (0..5).for_each(|number| succeed(&policy, &format!("new {attempt} {number}")));
        assert_eq!(fail("m1", attempt), expected);
    }
}

#[test]
fn p15_after_an_outage_a_failure_counts_only_if_other_messages_have_succeeded_meanwhile() {
    let policy = Policy::new();
    let fail = |id| verdict(&policy, id, 1, Marked::transient("busy")).reason();
    assert_eq!(["m1", "m2", "m3"].map(fail)[2], Reason::Outage);
    (0..50).for_each(|number| succeed(&policy, &format!("new {number}")));
    assert_eq!(["m3", "m3"].map(fail), [Reason::Failed, Reason::Undecided]);
}

#[tokio::test]
async fn the_circuit_breaker_tracks_only_the_thousand_most_recently_failing_consumers() {
    let policy = Policy::new();
    let pool = sqlx::SqlitePool::connect_lazy("sqlite::memory:").unwrap();
    pool.close().await;
    for number in 0..1010 {
        let received = Received::new("").policy(&policy);
        let consumer = format!("tenant-{number}");
        let result = idem::claim(received.on(&pool), &consumer, "m1").await.map(drop);
        assert_eq!(received.verdict(&result).reason(), Reason::Outage);
    }
    let outages = policy.outages();
    assert_eq!(outages.len(), 1000);
    assert!(outages.iter().any(|outage| outage.consumer == "tenant-1009"));
}

#[test]
fn p15_a_failure_does_not_count_as_an_attempt_right_after_other_messages_succeeded_on_retry() {
    let policy = Policy::new();
    let fail = |id| verdict(&policy, id, 1, Marked::transient("busy")).reason();
    for id in ["m1", "m2", "m3"] {
        assert_eq!(fail(id), Reason::Failed);
        succeed(&policy, id);
    }
    assert_eq!((fail("m4"), policy.outages()), (Reason::Undecided, vec![]));
}

#[test]
fn a_policy_rule_cannot_classify_a_decline_or_a_panic_as_an_outage() {
    let policy = Policy::new().on::<Marked>(|_| Some(Rule::Outage));
    for id in ["m1", "m2", "m3", "m4"] {
        for error in [Marked::declined("no funds"), Marked::panicked()] {
            assert_eq!(verdict(&policy, id, 1, error).reason(), Reason::Failed);
        }
    }
}

#[test]
fn a_retry_rule_makes_a_refused_connection_count_as_an_ordinary_failure() {
    let policy = Policy::new().on::<io::Error>(|_| Some(Rule::Retry));
    let refused = io::Error::from(ErrorKind::ConnectionRefused);
    assert_eq!(verdict(&policy, "m1", 1, refused).reason(), Reason::Failed);
}
