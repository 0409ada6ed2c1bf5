//! The promises on `Workers`, outside a service. Each case follows a delivery whose connection it can take over.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;
use idem::delivery::Workers;

use super::cancel::is_done_within;
use super::*;

/// Leaves a connection with the workers, on which BEGIN is sent with the claim.
async fn warm_up(workers: &Workers<Db>, message: &str) {
    for number in 0..2 {
        let outcome = on_connection(workers.clone(), &format!("{number} before {message}"), Body::Succeeds).await;
        assert_eq!(outcome.unwrap(), Outcome::Processed(7), "{message}");
    }
}

#[tokio::test]
async fn p6_an_error_or_a_panic_on_workers_commits_nothing_and_leaves_the_pool_clean() {
    let test = Test::new(2).await;
    let workers = Workers::new(&test.pool, 1);
    for (form, body) in FORMS
        .into_iter()
        .flat_map(|form| [(form, Body::Fails), (form, Body::Panics)])
    {
        let message = format!("{form:?} {body:?}");
        warm_up(&workers, &message).await;
        let failing = AssertUnwindSafe(deliver(form, workers.clone(), &message, body));
        match failing.catch_unwind().await {
            Ok(result) => assert!(matches!(result, Err(Fail::Refused)), "{message}: {result:?}"),
            Err(_) => assert_eq!(body, Body::Panics),
        }
        assert_eq!(test.effects_of(&message).await, 0, "{message}");
        for expected in [Outcome::Processed(7), Outcome::Duplicate] {
            let again = deliver(form, workers.clone(), &message, Body::Succeeds).await;
            assert_eq!(again.unwrap(), expected, "{message}");
        }
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
        test.assert_pool_is_clean(&message).await;
    }
}

#[tokio::test]
async fn p5_a_delivery_on_workers_that_is_cancelled_at_any_point_is_all_or_nothing() {
    let test = Test::slow(2).await;
    let workers = Workers::new(&test.pool, 1);
    for (form, answered) in FORMS.into_iter().flat_map(|form| [(form, false), (form, true)]) {
        for polls in 0.. {
            let message = format!("{form:?} {answered} {polls}");
            warm_up(&workers, &message).await;
            let delivery = deliver(form, workers.clone(), &message, Body::Succeeds);
            let done = is_done_within(polls, answered, delivery).await;
            let again = on_connection(workers.clone(), &message, Body::Succeeds).await;
            assert!(again.is_ok(), "{message}: {again:?}");
            assert_eq!(test.effects_of(&message).await, 1, "{message}");
            test.assert_pool_is_clean(&message).await;
            if done {
                assert!(polls >= db::WAITS, "cancelled at {polls} places only");
                break;
            }
            assert!(polls < 500, "a delivery has an end");
        }
    }
}

#[db::only_on(postgres, mysql)]
#[tokio::test]
async fn p4_a_connection_of_workers_that_is_cut_gives_a_transient_error_and_one_effect() {
    let mut test = Test::new(2).await;
    let url = test.fixture.url.clone();
    let proxy = idem_tests::Proxy::start(db::WIRE.unwrap(), &url, std::time::Duration::ZERO).await;
    test.pool = test.fixture.options(2).connect(&proxy.url(&url)).await.unwrap();
    let workers = Workers::new(&test.pool, 1);
    for (is_at_commit, redelivered) in [(false, Outcome::Processed(7)), (true, Outcome::Duplicate)] {
        let message = is_at_commit.to_string();
        warm_up(&workers, &message).await;
        let cut = db::once(workers.clone(), "billing", &message, async |tx: &mut Conn| {
            effect(tx, &message).await?;
            proxy.cut_answer_to(if is_at_commit { "COMMIT" } else { "SELECT 42" });
            Ok::<_, Fail>(run(tx, "SELECT 42").await?)
        });
        let error = cut.await.unwrap_err();
        assert!(proxy.has_cut() && error.is_transient(), "{message}: {error:?}");
        let is_unknown = matches!(error, Fail::Delivery(Error::CommitUnknown(_)));
        assert_eq!(is_unknown, is_at_commit, "{error:?}");

        let again = on_connection(workers.clone(), &message, Body::Succeeds).await;
        assert_eq!(again.unwrap(), redelivered, "{message}");
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
        test.assert_pool_is_clean(&message).await;
    }
}
