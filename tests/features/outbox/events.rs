//! What an event carries, and which events are refused.

use std::collections::{BTreeMap, HashSet};
use std::time::SystemTime;

use idem::message::{InvalidEvent, MAX_EVENT_BYTES};
use idem::outbox::{EventId, Outgoing};
use idem::{Claimed, Delivery, Received};

use super::world::*;

/// Publishes the events in a claim that is rolled back.
async fn tried(world: &World, delivery: Delivery<'_>, events: Vec<Event>) -> Vec<Result<EventId, Error>> {
    let Ok(Claimed::Fresh(mut claim)) = delivery.claim(&world.pool).await else {
        panic!()
    };
    let ids = events.into_iter().map(|event| claim.publish(event)).collect();
    claim.rollback().await;
    ids
}

fn headers(event: &Outgoing) -> BTreeMap<&str, &str> {
    event.headers().collect()
}

#[tokio::test]
async fn p14_an_event_id_depends_on_the_business_key_and_not_on_the_message_id() {
    let world = World::new().await;
    let id = async |delivery| tried(&world, delivery, vec![event("a1")]).await.remove(0).unwrap();
    let action = id(Delivery::with_business_key("shipping", "m1", "order")).await;
    assert_eq!(id(Delivery::with_business_key("shipping", "m2", "order")).await, action);
    let ids = [
        action,
        id(Delivery::of("shipping", "order")).await,
        id(Delivery::of("billing", "order")).await,
        id(Delivery::of("shipping", "order").version(1)).await,
        id(Delivery::of("shipping", "order").version(2)).await,
    ];
    assert_eq!(HashSet::from(ids).len(), 5);

    // An event of another name, which a newer body publishes first, does not move the others.
    let events = vec![Event::new("audited", &1), event("a1")];
    let newer = tried(&world, Delivery::of("shipping", "order"), events).await;
    assert_eq!(*newer[1].as_ref().unwrap(), ids[1]);
}

#[tokio::test]
async fn p14_an_event_gets_the_same_id_from_a_batch_handler_as_from_a_single_delivery() {
    #[idempotent(each = "id in ids", key = "id", consumer = "shipping", allow_shared_consumer)]
    async fn ship_all(tx: &mut Tx<'_, Db>, ids: Vec<&str>) -> Result<(), Error> {
        for stranger in [event("x1"), event("x1").caused_by("m1")] {
            let refused = tx.publish(stranger);
            assert!(matches!(refused, Err(Error::InvalidEvent(InvalidEvent::NoMessage))));
        }
        for id in ids {
            tx.publish(event("a1").caused_by(id))?;
        }
        Ok(())
    }

    let world = World::new().await;
    ship(&world.pool, "m1", "", "").await.map(drop).unwrap();
    let alone = ship(&world.pool, "m3", "a1", "fail").await.unwrap_err();
    ship_all(&world.pool, vec!["m1", "m2", "m3"]).await.map(drop).unwrap();
    assert_eq!(world.flush().await, ["a1", "a1"]);
    let last = &world.broker.events()[1];
    assert_eq!((last.id(), headers(last)["causation-id"]), (&*alone.to_string(), "m3"));
}

#[tokio::test]
async fn events_inherit_correlation_id_trace_and_key_through_a_chain_of_handlers() {
    #[idempotent(key = "id", consumer = "next", allow_shared_consumer)]
    async fn pass_on(tx: &mut Tx<'_, Db>, id: &str) -> Result<(), Error> {
        tx.publish(Event::new("passed", &id)).map(drop)
    }

    const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let world = World::new().await;
    let mut transaction = world.pool.begin().await.unwrap();
    let first = Event::new("placed", &1)
        .key(42)
        .traceparent(TRACE)
        .header("tenant", "acme");
    let first = idem::publish(&mut transaction, first).await.unwrap().to_string();
    transaction.commit().await.unwrap();
    for _ in 0..2 {
        world.flush().await;
        let cause = world.broker.events().pop().unwrap();
        let with = |received: Received, (name, value)| received.header(name, value);
        let received = cause.headers().fold(Received::new(cause.payload()), with);
        pass_on(received.on(&world.pool), cause.id()).await.map(drop).unwrap();
    }
    world.flush().await;
    let events = world.broker.events();
    assert_eq!(headers(&events[0])["tenant"], "acme");
    let expected = [
        ("causation-id", events[1].id()),
        ("content-type", "application/json"),
        ("correlation-id", &first),
        ("event-key", "42"),
        ("event-name", "passed"),
        ("message-id", events[2].id()),
        ("traceparent", TRACE),
    ];
    assert_eq!(headers(&events[2]), BTreeMap::from(expected));

    // A producer cannot fail the delivery, or inject a header, with what is passed on.
    let hostile = Received::new("")
        .correlation("a\r\nCC: b")
        .header("event-key", "k".repeat(300));
    pass_on(hostile.on(&world.pool), "line\nbreak").await.map(drop).unwrap();
    world.flush().await;
    let last = world.broker.events().pop().unwrap();
    assert_eq!((last.key(), last.correlation_id()), (None, Some("line\\nbreak")));
}

/// It inherits `tracestate` only if it stays in the same trace.
#[tokio::test]
async fn an_event_inherits_its_messages_trace_headers_whatever_their_case() {
    #[idempotent(key = "id", consumer = "next", allow_shared_consumer)]
    async fn pass_on(tx: &mut Tx<'_, Db>, id: usize, event: Event) -> Result<(), Error> {
        tx.publish(event).map(drop)
    }

    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    const CHILD: &str = "00-0af7651916cd43dd8448eb211c80319c-00f067aa0ba902b7-01";
    const OTHER: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let world = World::new().await;
    let plain = || event("a1");
    let stateful = |state: &str| Received::new("").header("TraceState", state);
    let traced = |state: &str| stateful(state).header("Traceparent", PARENT);
    let entries = |count: usize| {
        (0..count)
            .map(|key| format!("{key}={:0120}", 0))
            .collect::<Vec<_>>()
            .join(",")
    };
    let long = format!("long={:0200},{}", 0, entries(9));
    let shortened = entries(8);
    let cases = [
        (
            traced("a=1"),
            plain().traceparent(CHILD).tracestate(""),
            Some(CHILD),
            Some("a=1"),
        ),
        (traced("a=1"), plain(), Some(PARENT), Some("a=1")),
        (traced("a=1"), plain().traceparent(OTHER), Some(OTHER), None),
        (
            traced("a=1"),
            plain().traceparent(OTHER).tracestate("b=2"),
            Some(OTHER),
            Some("b=2"),
        ),
        (
            traced("a=1,\t, b=2").header("tracestate", "c=3"),
            plain(),
            Some(PARENT),
            Some("a=1,b=2,c=3"),
        ),
        (traced(&long), plain(), Some(PARENT), Some(shortened.as_str())),
        (stateful("a=1"), plain(), None, None),
        (Received::new(""), plain().tracestate("b=2"), None, None),
    ];
    for (id, (received, event, parent, state)) in cases.into_iter().enumerate() {
        let received = received.header("Correlation-Id", "c");
        pass_on(received.on(&world.pool), id, event).await.map(drop).unwrap();
        world.flush().await;
        let sent = world.broker.events().pop().unwrap();
        let found = ["traceparent", "tracestate", "correlation-id"].map(|name| headers(&sent).get(name).copied());
        assert_eq!(
            found,
            [parent, state, received.correlation_id().and(Some("c"))],
            "case {id}"
        );
    }
}

#[tokio::test]
async fn an_events_payload_and_headers_reach_the_broker_byte_for_byte() {
    const TEXT: &str = "'); DROP TABLE outbox; -- \\' \"$1\" ? é 🦀 ";
    let world = World::new().await;
    let bytes: Vec<u8> = (0..=255).cycle().take(MAX_EVENT_BYTES - 1000).collect();
    let hostile = Event::bytes(TEXT, TEXT, bytes.clone())
        .topic(TEXT)
        .key("'🦀 ")
        .header("note", TEXT);
    let empty = Event::bytes("empty", "text/plain", "").key("'🦀 ");
    world
        .publish_all([hostile.clone(), hostile.clone(), hostile.clone(), hostile, empty])
        .await;
    world.relay().cloud_events("/shop").flush().await.unwrap();
    let events = world.broker.events();
    let first = &events[0];
    assert!(first.payload() == bytes && events[4].payload().is_empty());
    assert_eq!(
        [
            first.name(),
            first.topic(),
            first.content_type().unwrap(),
            headers(first)["note"]
        ],
        [TEXT; 4]
    );
    let attributes: BTreeMap<_, _> = first.cloud_events().collect();
    assert_eq!(
        ["specversion", "id", "source", "type", "partitionkey"].map(|name| attributes[name]),
        ["1.0", first.id(), "/shop", TEXT, "'🦀 "]
    );
    assert!(attributes["time"].ends_with('Z'));
}

#[tokio::test]
async fn publishing_an_invalid_event_fails_with_a_permanent_error() {
    let world = World::new().await;
    let large = |bytes| Event::bytes("large", "text/plain", vec![0; bytes]);
    let cases = [
        (Event::new("", &1), "name is empty"),
        (event("a").topic(""), "topic is empty"),
        (event("a").topic("a\nb"), "topic contains a control character"),
        (event("a").key("k".repeat(256)), "key is too long"),
        (event("a").key(""), "the event's `key` cannot be used"),
        (
            Event::new("map", &BTreeMap::from([((1, 2), 3)])),
            "cannot be written as JSON",
        ),
        (event("a").header("Message-ID", "1"), "`Message-ID` is reserved"),
        (event("a").header("traceparent", "1"), "is reserved"),
        (event("a").header("ce_id", "1"), "is reserved"),
        (event("a").header("BCC", "1"), "is reserved"),
        (event("a").header("a: b", "1"), "cannot travel"),
        (event("a").header("note", "a\r\nb"), "cannot travel"),
        (event("a").correlation(""), "cannot travel"),
        (large(MAX_EVENT_BYTES), "brokers take at most"),
    ];
    let (events, texts): (Vec<_>, Vec<_>) = cases.into_iter().unzip();
    for (result, text) in tried(&world, Delivery::of("shipping", "m1"), events)
        .await
        .iter()
        .zip(texts)
    {
        let error = result.as_ref().unwrap_err();
        assert!(error.to_string().contains(text) && !error.is_transient(), "{error}");
    }
    let results = tried(&world, Delivery::of("shipping", "m1"), vec![large(900_000); 5]).await;
    assert!(matches!(
        results[3..],
        [Ok(_), Err(Error::InvalidEvent(InvalidEvent::TooMany))]
    ));
}

#[tokio::test]
async fn a_delayed_event_waits_for_its_time_and_does_not_block_its_key() {
    let world = World::new().await;
    let after = |seconds| SystemTime::now() + Duration::from_secs(seconds);
    let soon = after(2);
    let past = SystemTime::UNIX_EPOCH;
    let events = [event("a1").not_before(after(3600)), event("b1").not_before(soon)];
    world
        .publish_all(events.into_iter().chain([event("a2").not_before(past), event("a3")]))
        .await;
    let relay = start(world.relay());
    world.broker.receives("b1").await;
    assert!(SystemTime::now() >= soon);
    relay.stop().await;
    // `a2` is outside its key's order, so it leaves together with `a3`.
    let mut got = world.flush().await;
    got.sort();
    assert_eq!(got, ["a2", "a3", "b1"]);
    assert_eq!(world.count(State::Later).await, 1);
    assert_eq!(world.outbox.status().await.unwrap().oldest, None);
}
