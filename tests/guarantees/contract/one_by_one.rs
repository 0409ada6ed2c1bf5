//! P4: `idem::batch` delivers the messages of a failed batch one by one.

use std::sync::atomic::{AtomicUsize, Ordering};

use idem::BatchOutcome;

use super::batch::{TOGETHER, batch_of, effects};
use super::*;

type Results = Vec<Result<Outcome<()>, Fail>>;

/// A handler that refuses batches that contain a poison message, and counts its calls.
async fn batch(test: &Test, messages: &[String], calls: &AtomicUsize) -> Results {
    idem::batch(messages.to_vec(), |messages| async {
        let call = calls.fetch_add(1, Ordering::SeqCst);
        let is_poisoned = messages.iter().any(|message| message.starts_with("poison"));
        let body = if is_poisoned { Body::Fails } else { Body::Succeeds };
        TOGETHER[call % 2].deliver(&test.pool, messages, body).await
    })
    .await
}

#[tokio::test]
async fn p4_a_poison_message_in_a_batch_does_not_block_the_other_messages() {
    let test = Test::new(1).await;
    let mut messages: Vec<_> = (0..20).map(|number| format!("message {number}")).collect();
    messages[11] = "poison".to_owned();
    let calls = AtomicUsize::new(0);
    let results = batch(&test, &messages, &calls).await;
    assert_eq!(results.len(), 20);
    for (index, result) in results.iter().enumerate() {
        let message = &messages[index];
        if index == 11 {
            assert!(matches!(result, Err(Fail::Refused)), "{result:?}");
        } else {
            assert!(matches!(result, Ok(Outcome::Processed(()))), "{result:?}");
        }
        assert_eq!(test.effects_of(message).await, i64::from(index != 11), "{message}");
    }
    assert_eq!(calls.load(Ordering::SeqCst), 21);
    assert_eq!(test.claims().await, 19);
    // When the whole batch is redelivered, the other messages are duplicates.
    let results = batch(&test, &messages, &calls).await;
    for (index, result) in results.iter().enumerate() {
        if index == 11 {
            assert!(matches!(result, Err(Fail::Refused)), "{result:?}");
        } else {
            assert!(matches!(result, Ok(Outcome::Duplicate)), "{result:?}");
        }
    }
    test.assert_pool_is_clean("poisoned").await;
}

#[tokio::test]
async fn p2_a_batch_reports_which_of_its_messages_are_duplicates() {
    let test = Test::new(1).await;
    let _ = on_connection(&test.pool, "a", Body::Succeeds).await.unwrap();
    let calls = AtomicUsize::new(0);
    for (messages, expected_calls) in [
        (batch_of(["a", "b", "c", "b"]), 1),
        // One by one, the first of two equal messages is processed.
        (batch_of(["a", "d", "poison", "d"]), 5),
    ] {
        calls.store(0, Ordering::SeqCst);
        let results = batch(&test, &messages, &calls).await;
        let is = |index: usize, processed: bool| match &results[index] {
            Ok(outcome) => outcome.is_processed() == processed,
            Err(_) => false,
        };
        assert!(is(0, false) && is(1, true) && is(3, false), "{results:?}");
        assert_eq!(is(2, true), expected_calls == 1, "{results:?}");
        assert_eq!(calls.load(Ordering::SeqCst), expected_calls);
    }
    for message in ["a", "b", "c", "d"] {
        assert_eq!(test.effects_of(message).await, 1, "{message}");
    }
}

/// An empty batch has no results.
#[tokio::test]
async fn p4_a_failed_batch_of_one_message_is_not_retried() {
    let test = Test::new(1).await;
    let calls = AtomicUsize::new(0);
    assert!(batch(&test, &[], &calls).await.is_empty());
    let results = batch(&test, &batch_of(["poison"]), &calls).await;
    assert!(matches!(results.as_slice(), [Err(Fail::Refused)]), "{results:?}");
    assert_eq!(calls.load(Ordering::SeqCst), 2, "it is not tried twice");
    let results = batch(&test, &batch_of(["a"]), &calls).await;
    assert!(matches!(results.as_slice(), [Ok(Outcome::Processed(()))]));
}

/// A hundred messages do not wait for a hundred timeouts.
#[tokio::test]
async fn p4_a_batch_is_not_retried_one_by_one_if_the_database_is_unreachable() {
    let test = Test::new(1).await;
    test.pool.close().await;
    let calls = AtomicUsize::new(0);
    let results: Vec<Result<_, Error>> = idem::batch(batch_of(["a", "b", "c"]), |messages| {
        calls.fetch_add(1, Ordering::SeqCst);
        let mut batch = db::batch("billing");
        for message in messages {
            db::push(&mut batch, message);
        }
        let pool = &test.pool;
        async move {
            let claimed = batch.claim(pool).await?;
            Ok(BatchOutcome {
                value: Some(()),
                fresh: claimed.fresh,
                duplicates: claimed.duplicates,
            })
        }
    })
    .await;
    assert_eq!(calls.load(Ordering::SeqCst), 1);
    assert!(
        matches!(
            results.as_slice(),
            [
                Err(Error::Database { .. }),
                Err(Error::NotTried { .. }),
                Err(Error::NotTried { .. })
            ]
        ),
        "{results:?}"
    );
    for result in results {
        assert!(result.unwrap_err().is_transient());
    }
}

/// `#[error(transparent)]` hides that it was the library's own connection, so a second message is tried.
#[tokio::test]
async fn p4_retrying_one_by_one_stops_when_the_database_becomes_unreachable() {
    let test = Test::new(1).await;
    let messages = batch_of(["a", "b", "poison", "c", "d", "e", "f"]);
    let calls = AtomicUsize::new(0);
    let results: Results = idem::batch(messages, |messages| {
        let test = &test;
        let calls = &calls;
        async move {
            // The calls before were the batch, "a", "b" and the poison message.
            if calls.fetch_add(1, Ordering::SeqCst) == 4 {
                test.pool.close().await;
            }
            let is_poisoned = messages.iter().any(|message| message == "poison");
            let body = if is_poisoned { Body::Fails } else { Body::Succeeds };
            TOGETHER[0].deliver(&test.pool, messages, body).await
        }
    })
    .await;
    assert_eq!(calls.load(Ordering::SeqCst), 6);
    assert!(
        matches!(
            results.as_slice(),
            [
                Ok(Outcome::Processed(())),
                Ok(Outcome::Processed(())),
                Err(Fail::Refused),
                Err(Fail::Delivery(Error::Database { .. })),
                Err(Fail::Delivery(Error::Database { .. })),
                Err(Fail::Delivery(Error::NotTried { .. })),
                Err(Fail::Delivery(Error::NotTried { .. })),
            ]
        ),
        "{results:?}"
    );
    for (message, expected) in [("a", 1), ("b", 1), ("c", 0), ("d", 0), ("e", 0)] {
        assert_eq!(test.effects_of(message).await, expected, "{message}");
    }
    for result in results.into_iter().skip(3) {
        assert!(result.unwrap_err().is_transient());
    }
}

/// The handler's own connection to another server says nothing about the other messages.
#[tokio::test]
async fn p4_a_connection_error_from_another_server_does_not_stop_the_rest_of_the_batch() {
    let test = Test::new(1).await;
    let messages = batch_of(["other 1", "a", "other 2", "b"]);
    let results: Results = idem::batch(messages, |messages| async {
        if messages.iter().any(|message| message.starts_with("other")) {
            let error = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
            return Err(Fail::Database(sqlx::Error::Io(error)));
        }
        TOGETHER[1].deliver(&test.pool, messages, Body::Succeeds).await
    })
    .await;
    assert!(
        matches!(
            results.as_slice(),
            [
                Err(Fail::Database(_)),
                Ok(Outcome::Processed(())),
                Err(Fail::Database(_)),
                Ok(Outcome::Processed(())),
            ]
        ),
        "{results:?}"
    );
}

/// Some messages always break their body's connection, wherever they are in the batch: two in a row are not an outage.
#[tokio::test]
async fn p4_messages_that_break_their_own_connection_do_not_stop_the_rest_of_the_batch() {
    let make: [fn() -> sqlx::Error; 3] = [
        || sqlx::Error::Protocol("too many arguments for query: 80000".to_owned()),
        || sqlx::Error::Io(std::io::ErrorKind::BrokenPipe.into()),
        || sqlx::Error::WorkerCrashed,
    ];
    for (index, make) in make.into_iter().enumerate() {
        let test = Test::new(1).await;
        let messages = batch_of(["bad 1", "bad 2", "a", "bad 3", "bad 4", "bad 5", "b"]);
        let results: Results = idem::batch(messages, |messages| {
            let test = &test;
            async move {
                if messages.iter().any(|message| message.starts_with("bad")) {
                    return Err(Fail::Database(make()));
                }
                TOGETHER[index % 2].deliver(&test.pool, messages, Body::Succeeds).await
            }
        })
        .await;
        for (index, result) in results.iter().enumerate() {
            match index {
                2 | 6 => assert!(matches!(result, Ok(Outcome::Processed(()))), "{results:?}"),
                _ => assert!(matches!(result, Err(Fail::Database(_))), "{results:?}"),
            }
        }
        assert_eq!(test.effects_of("a").await + test.effects_of("b").await, 2);
    }
}

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    each = "message in messages"
)]
async fn panicking(#[tx] tx: &mut Conn, messages: Vec<String>) -> Result<(), Fail> {
    effects(tx, &messages).await?;
    let is_poisoned = messages.iter().any(|message| message.starts_with("poison"));
    assert!(!is_poisoned, "the body panics on {messages:?}");
    Ok(())
}

/// P6: the panic reaches the caller once the other messages are done. The message's own transaction is rolled back.
#[tokio::test]
async fn p6_a_message_that_panics_does_not_stop_the_rest_of_the_batch() {
    let test = Test::new(1).await;
    for delivery in 0..3 {
        let pool = test.pool.clone();
        let deliveries = tokio::spawn(async move {
            let messages = batch_of(["a", "poison 1", "b", "poison 2", "c"]);
            idem::batch(messages, |messages| panicking(&pool, messages)).await
        });
        let payload = deliveries.await.unwrap_err().into_panic();
        let said = payload.downcast_ref::<String>().unwrap();
        assert!(said.contains("poison 1"), "the first: {said}");
        for (message, expected) in [("a", 1), ("b", 1), ("c", 1), ("poison 1", 0), ("poison 2", 0)] {
            let times = test.effects_of(message).await;
            assert_eq!(times, expected, "{message}, delivery {delivery}");
        }
        assert_eq!(test.claims().await, 3);
        test.assert_pool_is_clean("panicked").await;
    }
}

/// This also holds if the handler panics before it has returned a future, and for a single message.
#[tokio::test]
async fn p6_a_panic_before_the_handler_returns_its_future_does_not_stop_the_rest_of_the_batch() {
    let test = Test::new(1).await;
    for (messages, expected) in [(batch_of(["poison", "a"]), 1), (batch_of(["poison"]), 1)] {
        let pool = test.pool.clone();
        let deliveries = tokio::spawn(async move {
            idem::batch(messages, |messages| {
                assert!(!messages.contains(&"poison".to_owned()), "at once");
                panicking(&pool, messages)
            })
            .await
        });
        assert!(deliveries.await.unwrap_err().is_panic());
        assert_eq!(test.effects_of("a").await, expected);
    }
}

/// To get results, run the handler in a task, which turns a panic into an error, as the docs say.
#[tokio::test]
async fn p6_a_panic_in_a_spawned_handler_fails_only_that_message() {
    let test = Test::new(1).await;
    let messages = batch_of(["a", "poison", "b"]);
    let results: Vec<anyhow::Result<_>> = idem::batch(messages, |messages| {
        let pool = test.pool.clone();
        async move {
            let run = async move { panicking(&pool, messages).await };
            Ok(tokio::spawn(run).await??)
        }
    })
    .await;
    let [Ok(a), Err(poison), Ok(b)] = results.as_slice() else {
        panic!("{results:?}");
    };
    assert!(a.is_processed() && b.is_processed());
    assert!(!idem::is_transient(&**poison));
}
