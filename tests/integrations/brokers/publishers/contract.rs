//! What every publisher does.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use idem::outbox::{Filter, Publisher as _};
use idem::{Event, Outbox, Tx, idempotent};
use idem_consume::service::{Envelope, MessageId};
use idem_consume::{Id, Message, Service};
use idem_consume_tests::Kind;
use sqlx::Postgres;

use super::{assert_unavailable, flush, header, verdict};
use crate::stage::{World, until};

const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const KEYS: [Option<&str>; 3] = [Some("order-1"), Some("Straße 7"), None];

pub(super) async fn p14_events_arrive_with_their_ids_keys_and_headers(world: World) {
    // Longer than a property of AMQP. Of the headers, SQS refuses one name, and Redis uses the other.
    let correlation = "c".repeat(300);
    let events = (0..12).map(|number| {
        let event = world.event(number).correlation(&correlation).traceparent(TRACE);
        let event = event.subject("Straße \"7\" 5%");
        let event = event.header("aws.tenant", "Müller: & Söhne").header("payload", "mine");
        KEYS[number % 3].into_iter().fold(event, Event::key)
    });
    let ids = world.store(events).await;
    flush(&world, world.setup.relay(&world.pool).cloud_events("/shop")).await;
    assert_eq!(Outbox::new(&world.pool).count(&Filter::all()).await.unwrap(), 0);

    let prefix = match world.setup.kind {
        Kind::Rabbit => "cloudEvents_",
        Kind::Kafka => "ce_",
        _ => "ce-",
    };
    // Only the binding for NATS escapes values, and has the content type among the attributes.
    let (subject, content_type) = match world.setup.kind {
        Kind::Nats => ("Stra%C3%9Fe%20%227%22%205%25", Some("application/json")),
        _ => ("Straße \"7\" 5%", None),
    };
    let mut arrived = Vec::new();
    for message in world.receive(12).await {
        let number: usize = message.json().unwrap();
        let id = ids[number].to_string();
        assert_eq!(message.id(), id);
        for (name, value) in [
            ("message-id", Some(id.as_str())),
            ("event-name", Some("counted")),
            ("event-key", KEYS[number % 3]),
            ("content-type", Some("application/json")),
            ("correlation-id", Some(&correlation)),
            ("traceparent", Some(TRACE)),
            ("aws.tenant", Some("Müller: & Söhne")),
            ("payload", Some("mine")),
            (&format!("{prefix}specversion"), Some("1.0")),
            (&format!("{prefix}id"), Some(&id)),
            (&format!("{prefix}source"), Some("/shop")),
            (&format!("{prefix}type"), Some("counted")),
            (&format!("{prefix}subject"), Some(subject)),
            (&format!("{prefix}datacontenttype"), content_type),
        ] {
            assert_eq!(header(&message, name), value, "{name}");
        }
        assert_eq!(header(&message, "ce-subject").is_some(), prefix == "ce-");
        // Other receivers on SQS do not look into the attribute for the headers beyond the ninth.
        let packed = header(&message, "idem-headers").unwrap_or_default();
        for name in "message-id event-key ce-specversion ce-id ce-source ce-type content-type traceparent".split(' ') {
            assert!(!packed.contains(name), "{name} in {packed}");
        }
        arrived.push(number);
    }
    // A standard queue of SQS keeps no order.
    if world.setup.kind != Kind::Sqs {
        let of_key = |key| arrived.iter().filter(move |number| *number % 3 == key);
        assert!(of_key(0).is_sorted() && of_key(1).is_sorted(), "{arrived:?}");
    }
}

#[idempotent(key = "id", consumer = "cloud-events", retain = "forever")]
async fn note(tx: &mut sqlx::PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    sqlx::query("INSERT INTO effects (id) VALUES ($1)")
        .bind(&id)
        .execute(tx)
        .await
        .map(drop)
}

pub(super) async fn p18_a_cloud_event_has_the_same_id_on_every_broker(world: World) {
    // Only the binding for NATS encodes the percent sign.
    const SOURCE: &str = "/my%20shop";
    let ids = world.store([world.event(1)]).await;
    flush(&world, world.setup.relay(&world.pool).cloud_events(SOURCE)).await;
    let routes = world
        .setup
        .receiver()
        .on("counted", note)
        .envelope(Envelope::CloudEvents);
    let service =
        Service::new(&world.pool, "consumers").consume(routes.switch_id(Id::Envelope, "2020-01-01T00:00:00Z"));
    let service = service.waive("durability").waive("order").waive("tenants");
    service.run_until(world.until_counts(1, 0)).await.unwrap();
    assert_eq!(world.effects().await, [format!("{SOURCE} {}", ids[0])]);
}

pub(super) async fn p14_only_unroutable_events_are_refused_when_many_are_published_concurrently(world: World) {
    let count = if world.setup.kind == Kind::Sqs { 30 } else { 200 };
    let (unroutable, good): (BTreeSet<_>, BTreeSet<_>) = (0..count).partition(|number| number % 5 == 3);
    let events = (0..count).map(|number| {
        let event = world.event(number).key(number.to_string());
        if unroutable.contains(&number) {
            event.topic("idem-nowhere")
        } else {
            event
        }
    });
    world.store(events).await;
    flush(&world, world.setup.relay(&world.pool)).await;

    let left = Outbox::new(&world.pool).list(&Filter::all(), 1000).await.unwrap();
    let number = |payload: &[u8]| serde_json::from_slice::<usize>(payload).unwrap();
    let left: BTreeSet<_> = left.iter().map(|entry| number(entry.event.payload())).collect();
    assert_eq!(left, unroutable);
    let received = world.receive(good.len()).await;
    let received: BTreeSet<_> = received.iter().map(|message| number(message.payload())).collect();
    assert_eq!(received, good);
}

pub(super) async fn p14_a_publisher_reports_an_outage_until_its_cut_connection_is_restored(world: World) {
    let publisher = world.setup.publisher();
    let [first, second] = [
        world.outgoing(world.event(1)).await,
        world.outgoing(world.event(2)).await,
    ];
    verdict(&publisher, &first).await.unwrap();

    world.to_broker.down();
    // The line cuts its connections in tasks of their own.
    until("the cut", async || publisher.publish(&first).await.is_err()).await;
    let unconnected = world.setup.publisher();
    tokio::join!(
        assert_unavailable(&publisher, &second),
        assert_unavailable(&unconnected, &second)
    );

    world.to_broker.up();
    verdict(&publisher, &second).await.unwrap();
    let received = world.receive(2).await;
    let received: BTreeSet<_> = received.iter().map(Message::id).collect();
    assert_eq!(received, BTreeSet::from([first.id(), second.id()]));
}

#[idempotent(key = "id", consumer = "shipping")]
async fn ship(tx: &mut Tx<'_, Postgres>, id: &str, topic: &str) -> sqlx::Result<()> {
    tx.publish(Event::new("shipped", &()).topic(topic))?;
    Ok(())
}

#[idempotent(key = "id", consumer = "invoicing")]
async fn invoice(tx: &mut Tx<'_, Postgres>, id: &str, topic: &str) -> sqlx::Result<()> {
    tx.publish(Event::new("invoiced", &()).topic(topic))?;
    Ok(())
}

/// The services share one outbox and one queue, and only the first names a key or a trace.
pub(super) async fn correlation_id_and_key_propagate_through_three_services(world: World) {
    let placed = world.event(0).key(("eu", 42)).traceparent(TRACE);
    let first = world.store([placed]).await[0].to_string();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let topic = world.setup.destination();
    let kept = Arc::clone(&seen);
    let services = move |message: Message<Postgres>| {
        kept.lock().unwrap().push(message.clone());
        let topic = topic.clone();
        async move {
            match header(&message, "event-name") {
                Some("counted") => ship(message.source(), message.id(), &topic).await.map(drop),
                Some("shipped") => invoice(message.source(), message.id(), &topic).await.map(drop),
                _ => Ok(()),
            }
        }
    };
    let find = |name| {
        let seen = seen.lock().unwrap();
        seen.iter()
            .find(|message| header(message, "event-name") == Some(name))
            .cloned()
    };
    let last = until("the third event", async || find("invoiced").is_some());
    let relay = world.setup.relay(&world.pool);
    tokio::select! {
        consumed = world.setup.receiver().run(&world.pool, last, services) => consumed.unwrap(),
        ended = relay.run(std::future::pending()) => panic!("{ended:?}"),
    }

    let chain = ["counted", "shipped", "invoiced"].map(|name| find(name).unwrap());
    let key = header(&chain[0], "event-key").unwrap();
    for (message, cause) in chain.iter().zip([None, Some(chain[0].id()), Some(chain[1].id())]) {
        assert_eq!(message.correlation_id(), Some(first.as_str()));
        assert_eq!(header(message, "event-key"), Some(key));
        assert_eq!(header(message, "traceparent"), Some(TRACE));
        assert_eq!(header(message, "causation-id"), cause);
    }
}
