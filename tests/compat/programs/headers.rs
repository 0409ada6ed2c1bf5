//! A program may hash all of a message's headers into its id. One more header then changes the ids, and a message that is
//! redelivered after the upgrade takes effect twice. So these lists must never change.

use std::sync::{Arc, Mutex};

use idem::{Outcome, Received};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Order};
use idem_tests::consuming::database;

/// Returns the headers that `Id::with` gets for a message with these, and then those that the handler gets.
async fn seen(order: Order, sent: &[(&str, &[u8])]) -> Vec<String> {
    let (_fixture, pool) = database().await;
    let broker = InMemory::new();
    broker.publish_to("orders", "a", sent, "{}");

    let seen = Arc::new(Mutex::new(Vec::new()));
    let by_id = Arc::clone(&seen);
    let id = Id::with(move |message| {
        by_id.lock().unwrap().push(describe(message));
        Ok("hash".to_owned())
    });
    let by_handler = Arc::clone(&seen);
    let consumer = Consumer::new("headers", broker.clone(), id).order(order);
    let running = consumer.run(&pool, broker.settled(), move |message| {
        by_handler.lock().unwrap().push(describe(&message));
        async { Ok::<_, idem::Error>(Outcome::Processed(())) }
    });
    running.await.unwrap();
    std::mem::take(&mut seen.lock().unwrap())
}

fn describe(message: &Received) -> String {
    let pair = |(name, value): &(String, Vec<u8>)| format!("{name}={}", String::from_utf8_lossy(value));
    message.headers().iter().map(pair).collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn p17_a_message_has_the_same_headers_in_the_same_order_as_in_the_last_release() {
    let origin = "idem-origin-id=a idem-origin-position=0 idem-origin-key=orders idem-origin-topic=orders";
    let own: (&str, &[u8]) = ("own", b"1");
    let key: (&str, &[u8]) = ("event-key", b"k");
    for (order, sent, expected) in [
        (Order::Any, own, format!("own=1 {origin}")),
        (Order::Key, own, format!("own=1 {origin} idem-origin-ordered=true")),
        (Order::Key, key, format!("event-key=k {origin}")),
    ] {
        let with_id = format!("{expected} idem-id=hash");
        assert_eq!(seen(order, &[sent]).await, [expected, with_id]);
    }
}
