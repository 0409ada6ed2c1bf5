//! P18: a message that only looks like a duplicate is not acknowledged as one.

use idem::message::InvalidKey;
use idem::{BatchOutcome, Delivery};

use super::*;

#[idempotent(key = "id", consumer = "order-service")]
async fn bill(#[tx] tx: &mut Conn, id: &str) -> Result<(), Fail> {
    Ok(run(tx, "SELECT 1").await?)
}

#[idempotent(key = "id", consumer = "order-service")]
async fn ship(#[tx] tx: &mut Conn, id: &str) -> Result<(), Fail> {
    Ok(run(tx, "SELECT 1").await?)
}

#[idempotent(key = "id", each = "id in ids", consumer = "order-service")]
async fn ship_all(#[tx] tx: &mut Conn, ids: Vec<&str>) -> Result<usize, Fail> {
    run(tx, "SELECT 1").await?;
    Ok(ids.len())
}

#[idempotent(key = "id", consumer = "missing-ids", allow_shared_consumer)]
async fn import(#[tx] tx: &mut Conn, id: &str) -> Result<(), Fail> {
    Ok(run(tx, "SELECT 1").await?)
}

#[idempotent(key = "id", each = "id in ids", consumer = "missing-ids", allow_shared_consumer)]
async fn import_all(#[tx] tx: &mut Conn, ids: Vec<&str>) -> Result<usize, Fail> {
    run(tx, "SELECT 1").await?;
    Ok(ids.len())
}

#[track_caller]
fn assert_shared(error: &Fail, other: &str) {
    let Fail::Delivery(error @ Error::SharedConsumer { .. }) = error else {
        panic!("{error:?}");
    };
    assert!(error.is_transient());
    for part in ["`bill`", other, "false_duplicates.rs", "`allow_shared_consumer`"] {
        assert!(error.to_string().contains(part), "{part}: {error}");
    }
}

#[tokio::test]
async fn p18_a_duplicate_is_an_error_once_two_handlers_of_one_consumer_have_used_the_table() {
    let test = Test::new(1).await;
    let elsewhere = Test::new(1).await;
    assert!(bill(&test.pool, "1").await.unwrap().is_processed());
    assert!(ship(&elsewhere.pool, "1").await.unwrap().is_processed());
    assert!(bill(&test.pool, "1").await.unwrap().is_duplicate());

    let mut conn = test.pool.acquire().await.unwrap();
    assert_shared(&ship(&mut conn, "1").await.unwrap_err(), "`ship`");
    drop(conn);
    let batch: Result<BatchOutcome<usize>, _> = ship_all(&test.pool, vec!["1", "2"]).await;
    assert_shared(&batch.unwrap_err(), "`ship_all`");

    assert!(ship(&test.pool, "2").await.unwrap().is_processed());
    assert!(ship(&elsewhere.pool, "1").await.unwrap().is_duplicate());
    test.assert_pool_is_clean("shared").await;
}

#[tokio::test]
async fn p18_a_memory_does_not_hide_that_another_handler_has_made_the_claim() {
    let test = Test::new(1).await;
    let memory = idem::Memory::new(&test.pool, 10, std::time::Duration::from_hours(1));
    assert!(bill(&memory, "1").await.unwrap().is_processed());
    assert!(bill(&memory, "2").await.unwrap().is_processed());
    assert!(bill(&memory, "2").await.unwrap().is_duplicate());
    assert_shared(&ship(&memory, "2").await.unwrap_err(), "`ship`");
}

#[track_caller]
fn assert_placeholder(error: &Fail) {
    let is_placeholder = matches!(error, Fail::Delivery(Error::InvalidKey(InvalidKey::Placeholder { .. })));
    assert!(is_placeholder && !idem::is_transient(error), "{error:?}");
}

#[tokio::test]
async fn p18_a_second_message_without_an_id_is_a_permanent_error() {
    let test = Test::new(1).await;
    for id in ["null", "undefined", "None", "[object Object]", "\"null\""] {
        assert!(import(&test.pool, id).await.unwrap().is_processed());
        assert_placeholder(&import(&test.pool, id).await.unwrap_err());
    }

    let results = idem::batch(vec!["1", "null", "2"], |ids| import_all(&test.pool, ids)).await;
    assert!(results[0].as_ref().unwrap().is_processed() && results[2].as_ref().unwrap().is_processed());
    assert_placeholder(results[1].as_ref().unwrap_err());
    test.assert_pool_is_clean("placeholders").await;
}

#[tokio::test]
async fn p18_a_second_message_whose_key_or_business_key_ends_in_a_placeholder_is_an_error() {
    let test = Test::new(1).await;
    let deliver =
        async |delivery: Delivery<'_>| delivery.once(&test.pool, async |_: &mut Conn| Ok::<_, Fail>(())).await;
    for is_first in [true, false] {
        let deliveries = [
            Delivery::of("missing-ids", ("acme", "null")),
            Delivery::of("missing-ids", "/shop undefined"),
            Delivery::with_business_key("missing-ids", u8::from(is_first), "null"),
            Delivery::with_business_key("missing-ids", None::<u8>, ("acme", "None")),
        ];
        for delivery in deliveries {
            match deliver(delivery).await {
                Ok(outcome) => assert!(is_first && outcome.is_processed(), "{outcome:?}"),
                Err(error) if is_first => panic!("{error:?}"),
                Err(error) => assert_placeholder(&error),
            }
        }
    }

    // The message that failed has left no claim, and the one that ran is still known by its own key.
    let with_id = |id: u8| Delivery::with_business_key("missing-ids", id, "null");
    assert_placeholder(&deliver(with_id(0)).await.unwrap_err());
    assert!(deliver(with_id(1)).await.unwrap().is_duplicate());
    test.assert_pool_is_clean("placeholders").await;
}

#[idempotent(key = (id, line.unwrap_or("None")), consumer = "own-fallback")]
async fn import_line(#[tx] tx: &mut Conn, id: &str, line: Option<&str>) -> Result<(), Fail> {
    Ok(run(tx, "SELECT 1").await?)
}

#[idempotent(key = format!("order:{id:?}"), consumer = "debug-id")]
async fn debug_id(#[tx] tx: &mut Conn, id: Option<u8>) -> Result<(), Fail> {
    Ok(run(tx, "SELECT 1").await?)
}

#[idempotent(key = ("annulled", format!("{plan:?}"), id), consumer = "other-words")]
async fn other_words(#[tx] tx: &mut Conn, plan: u8, id: &str) -> Result<(), Fail> {
    Ok(run(tx, "SELECT 1").await?)
}

#[tokio::test]
async fn p18_only_a_fallback_beside_another_part_exempts_a_placeholder() {
    let test = Test::new(1).await;
    assert!(debug_id(&test.pool, None).await.unwrap().is_processed());
    assert_placeholder(&debug_id(&test.pool, None).await.unwrap_err());
    for id in ["null", "None"] {
        assert!(other_words(&test.pool, 1, id).await.unwrap().is_processed());
        assert_placeholder(&other_words(&test.pool, 1, id).await.unwrap_err());
    }
}

#[tokio::test]
async fn p18_a_keys_own_fallback_an_earlier_part_and_the_nil_uuid_still_make_duplicates() {
    let test = Test::new(1).await;
    for is_first in [true, false] {
        let deliveries = [
            Delivery::of("missing-ids", ("null", 7)),
            Delivery::of("missing-ids", "00000000-0000-0000-0000-000000000000"),
        ];
        for delivery in deliveries {
            let outcome = delivery.once(&test.pool, async |_: &mut Conn| Ok::<_, Fail>(())).await;
            assert_eq!(outcome.unwrap().is_processed(), is_first);
        }
        assert_eq!(
            import_line(&test.pool, "7", None).await.unwrap().is_processed(),
            is_first
        );
    }
    assert!(
        import_line(&test.pool, "7", Some("undefined"))
            .await
            .unwrap()
            .is_processed()
    );
    assert_placeholder(&import_line(&test.pool, "7", Some("undefined")).await.unwrap_err());
}
