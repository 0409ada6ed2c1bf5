//! The table of crash points in the documentation of `Provider`, with a test for each cell.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use idem_tests::Proxy;
use sqlx::Pool;
use tokio::sync::OnceCell;

use super::world::*;

macro_rules! cells {
    ($($row:ident)*) => {$(
        mod $row {
            cells!($row: keyed Keyed, keyed_with_find KeyedWithFind, once Once, once_with_find OnceWithFind);
        }
    )*};
    ($row:ident: $($name:ident $column:ident),*) => {$(
        #[tokio::test]
        async fn $name() {
            super::$row(super::World::new(super::$column).await).await;
        }
    )*};
}

cells! {
    p13_the_provider_is_not_called_if_the_call_cannot_be_recorded_first
    p13_a_call_interrupted_by_a_crash_is_retried_only_if_the_provider_is_idempotent
    p13_a_call_whose_response_is_lost_charges_once
    p13_a_crash_before_the_answer_is_stored_charges_once
    p13_the_customer_is_charged_once_if_the_provider_responds_after_the_workers_lease_expires
    p13_a_redelivery_after_a_crash_in_the_handler_reuses_the_calls_stored_result
    p13_a_redelivery_after_a_rollback_reuses_the_calls_stored_result
    p13_a_redelivery_after_a_lost_commit_response_makes_no_call
    p13_the_customer_is_charged_once_if_a_second_worker_takes_over_a_running_call
    p13_the_customer_is_charged_once_if_a_delayed_request_arrives_after_another_worker_took_over
    p13_an_unanswered_call_is_resent_unchanged_even_after_one_of_its_retries_was_rejected
    p13_a_worker_that_is_frozen_past_its_lease_sends_no_request
    p13_a_call_is_not_repeated_after_the_providers_idempotency_key_expires
}

async fn p13_the_provider_is_not_called_if_the_call_cannot_be_recorded_first(world: World) {
    world.run("ALTER TABLE idem_effects RENAME TO away").await;
    assert_eq!((world.deliver().await, world.tally().await), (Other, [0; 4]));
    world.run("ALTER TABLE away RENAME TO idem_effects").await;
    assert_eq!((world.deliver().await, world.tally().await), (Charged(1), [1; 4]));
}

async fn p13_a_call_interrupted_by_a_crash_is_retried_only_if_the_provider_is_idempotent(world: World) {
    drop(world.hold(Step::DelayRequest, world.deliver()).await);
    assert_eq!(world.deliver().await, InFlight);
    world.pass(LEASE).await;
    let again = (Charged(1), [2, 1, 1, 1]);
    let stuck = (Uncertain, [1, 1, 0, 0]);
    assert_eq!(
        (world.deliver().await, world.tally().await),
        world.of([again, again, stuck, stuck])
    );
}

async fn p13_a_call_whose_response_is_lost_charges_once(world: World) {
    assert_eq!(
        world.deliver_after(Step::LoseAnswer).await,
        world.of([Unknown, Unknown, Uncertain, Unknown])
    );
    after_a_charge_without_a_result(&world).await;
}

async fn p13_a_crash_before_the_answer_is_stored_charges_once(world: World) {
    drop(world.hold(Step::DelayAnswer, world.deliver()).await);
    world.pass(LEASE).await;
    after_a_charge_without_a_result(&world).await;
}

async fn after_a_charge_without_a_result(world: &World) {
    let answered_again = (Charged(1), [2, 1, 1, 1]);
    let found = (Charged(1), [1; 4]);
    let expected = world.of([answered_again, found, (Uncertain, [1, 1, 1, 0]), found]);
    assert_eq!((world.deliver().await, world.tally().await), expected);
}

async fn p13_the_customer_is_charged_once_if_the_provider_responds_after_the_workers_lease_expires(world: World) {
    let first = world.hold(Step::DelayAnswer, world.deliver()).await;
    world.pass(LEASE).await;
    let answered_again = (Charged(1), Duplicate, [2, 1, 1, 1]);
    let found = (Charged(1), Duplicate, [1; 4]);
    let expected = world.of([answered_again, found, (Uncertain, Charged(1), [1; 4]), found]);
    assert_eq!((world.deliver().await, first.await, world.tally().await), expected);
}

async fn p13_a_redelivery_after_a_crash_in_the_handler_reuses_the_calls_stored_result(world: World) {
    drop(
        world
            .hold(Step::Answer, world.deliver_with(&world.pool, 5, STALL))
            .await,
    );
    assert_eq!((world.deliver().await, world.tally().await), (Charged(1), [1; 4]));
}

async fn p13_a_redelivery_after_a_rollback_reuses_the_calls_stored_result(world: World) {
    assert_eq!(
        (world.deliver_with(&world.pool, 5, FAIL).await, world.tally().await),
        (Other, [1, 1, 1, 0])
    );
    world.pass(9 * DAY).await;
    assert_eq!((world.deliver().await, world.tally().await), (Charged(1), [1; 4]));
}

async fn p13_a_redelivery_after_a_lost_commit_response_makes_no_call(world: World) {
    if let Some(wire) = WIRE {
        let proxy = Proxy::start(wire, &world.fixture.url, Duration::ZERO).await;
        let pool = Pool::connect(&proxy.url(&world.fixture.url)).await.unwrap();
        proxy.cut_answer_to(if wire == idem_tests::Wire::MySql {
            "RELEASE SAVEPOINT idem_mark_"
        } else {
            // The request that is only a COMMIT, after the last byte of its length.
            "\x0bCOMMIT\0"
        });
        assert_eq!(
            (world.deliver_with(&pool, 5, SUCCEED).await, proxy.has_cut()),
            (Other, true)
        );
    } else {
        world.deliver().await;
    }
    world.run("DELETE FROM idem_effects").await;
    assert_eq!(
        (world.deliver().await, world.tally().await),
        (Duplicate, [1; 4]),
        "the claim alone stops a call"
    );
}

async fn p13_the_customer_is_charged_once_if_a_second_worker_takes_over_a_running_call(world: World) {
    let first = world.hold(Step::DelayRequest, world.deliver()).await;
    world.pass(LEASE).await;
    let same_key = (Charged(1), Duplicate, [2, 1, 1, 1]);
    let late_success = (Uncertain, Charged(1), [1; 4]);
    let expected = world.of([same_key, same_key, late_success, late_success]);
    assert_eq!((world.deliver().await, first.await, world.tally().await), expected);
}

async fn p13_the_customer_is_charged_once_if_a_delayed_request_arrives_after_another_worker_took_over(world: World) {
    drop(world.hold(Step::DelayRequest, world.deliver()).await);
    world.pass(LEASE).await;
    let second = world.deliver().await;
    world.bank.charge(&world.key(), 5).await.unwrap();
    let same_key = (Charged(1), Duplicate, [3, 1, 1, 1]);
    let stuck = (Uncertain, Uncertain, [2, 1, 1, 0]);
    let found = (Uncertain, Charged(1), [2, 1, 1, 1]);
    assert_eq!(
        (second, world.deliver().await, world.tally().await),
        world.of([same_key, same_key, stuck, found])
    );
}

async fn p13_an_unanswered_call_is_resent_unchanged_even_after_one_of_its_retries_was_rejected(world: World) {
    let first = world.hold(Step::DelayRequest, world.deliver()).await;
    world.pass(LEASE).await;
    assert_eq!(
        world.deliver_after(Step::Reject).await,
        world.of([Unknown, Unknown, Uncertain, Uncertain])
    );
    world.deliver_with(&world.pool, 6, SUCCEED).await;
    first.await;
    assert_eq!(world.tally().await, [world.of([3, 3, 1, 1]), 1, 1, 1]);
    assert!(
        world.bank.calls().iter().all(|(_, amount)| *amount == 5),
        "a newer program sends the same request"
    );
}

async fn p13_a_worker_that_is_frozen_past_its_lease_sends_no_request(world: World) {
    static OUTPUT: OnceCell<Vec<String>> = OnceCell::const_new();
    let output = OUTPUT.get_or_init(async || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_freeze"));
        let mut child = command
            .arg(&world.fixture.url)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(lines.by_ref().take(4).collect::<Vec<_>>(), ["ready"; 4]);
        let id = child.id();
        let signal = |name| {
            assert!(
                Command::new("sh")
                    .args(["-c", &format!("kill -{name} {id}")])
                    .status()
                    .unwrap()
                    .success()
            );
        };
        signal("STOP");
        tokio::time::sleep(Duration::from_millis(4100)).await;
        child.stdin.take().unwrap().write_all(b"\n").unwrap();
        signal("CONT");
        child.wait().unwrap();
        lines.collect()
    });
    let name = format!("{:?} ", world.column);
    let own: Vec<_> = output
        .await
        .iter()
        .filter_map(|line| line.strip_prefix(&name))
        .collect();
    assert_eq!(own, ["has failed: true"]);
}

async fn p13_a_call_is_not_repeated_after_the_providers_idempotency_key_expires(world: World) {
    world.deliver_after(Step::LoseAnswer).await;
    // The last hour is the margin.
    world.pass(Duration::from_hours(23)).await;
    assert_eq!(
        world.deliver().await,
        world.of([TooOld, Charged(1), Uncertain, Charged(1)])
    );
    assert_eq!(world.bank.calls().len(), 1);
}
