//! Traces through consumers and services, as OpenTelemetry's SDK exports them.
//!
//! Each test has its own subscriber for its thread, on which its runtime also runs every task.

use std::sync::LazyLock;

use idem_consume::Message;
use opentelemetry::trace::{SpanId, SpanKind, Status, TracerProvider as _};
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider, SpanData};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::DefaultGuard;
use tracing::{Dispatch, Subscriber};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry;

use super::*;

const TRACE: &str = "11112222333344445555666677778888";
const PRODUCER: &str = "aaaabbbbccccdddd";
const PARENT: &str = "00-11112222333344445555666677778888-aaaabbbbccccdddd-01";
const OWN: &str = "00-99999999999999999999999999999999-eeeeeeeeeeeeeeee-01";
const TRACED: &[(&str, &[u8])] = &[("traceparent", PARENT.as_bytes()), ("tracestate", b"shop=1")];

fn subscribe(subscriber: impl Subscriber + Send + Sync) -> DefaultGuard {
    // While a process has one subscriber, `tracing` lets a thread without it disable a span for all threads.
    static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(registry().with(LevelFilter::OFF)));
    LazyLock::force(&SECOND);
    tracing::subscriber::set_default(subscriber)
}

struct Traces {
    exporter: InMemorySpanExporter,
    _subscribed: DefaultGuard,
}

impl Traces {
    fn new() -> Self {
        let exporter = InMemorySpanExporter::default();
        let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone());
        let layer = tracing_opentelemetry::layer().with_tracer(provider.build().tracer("tests"));
        Self {
            exporter,
            _subscribed: subscribe(registry().with(LevelFilter::INFO).with(layer)),
        }
    }

    /// Waits for the first span with this name whose field has this value.
    async fn find(&self, name: &str, key: &str, value: &str) -> SpanData {
        let find = || {
            let mut spans = self.exporter.get_finished_spans().unwrap().into_iter();
            spans.find(|span| span.name == name && field(span, key).as_deref() == Some(value))
        };
        until(&format!("{name} with {key} = {value}"), async || find().is_some()).await;
        find().unwrap()
    }

    async fn consume(&self, topic: &str) -> SpanData {
        self.find("consume", "messaging.destination.name", topic).await
    }
}

fn field(span: &SpanData, key: &str) -> Option<String> {
    let found = span.attributes.iter().find(|attribute| attribute.key.as_str() == key);
    found.map(|attribute| attribute.value.to_string())
}

#[track_caller]
fn assert_continues(span: &SpanData, parent: &str) {
    assert_eq!(span.span_context.trace_id().to_string(), TRACE);
    assert_eq!(span.span_context.trace_state().header(), "shop=1");
    assert_eq!(span.parent_span_id.to_string(), parent);
    let links = span.links.iter().map(|link| &link.span_context);
    let links: Vec<_> = links
        .map(|link| format!("{}-{}", link.trace_id(), link.span_id()))
        .collect();
    assert_eq!(links, [format!("{TRACE}-{parent}")]);
}

#[idempotent(key = "id", consumer = "forwarding", attempts = 3, redelivery = "7d", retain = "30d")]
async fn forward(tx: &mut Tx<'_, Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    tx.publish(Event::new("default", &id))?;
    tx.publish(Event::new("own", &id).traceparent(OWN))?;
    Ok(())
}

/// Has `forward` handle a message with these headers, and returns the trace context of each event by its name.
async fn forwarded(headers: &[(&str, &[u8])]) -> HashMap<String, [Option<String>; 2]> {
    let test = Test::new().await;
    let events = InMemory::new();
    test.broker.publish_to("orders", "m", headers, "");
    let service = test.service(test.consumer().on("#", forward));
    let service = service.publish_to(events.clone());
    service.run_until_settled(&test.broker).await.unwrap();

    let found = Arc::new(Mutex::new(HashMap::new()));
    let noted = Arc::clone(&found);
    let note = move |message: Message<Postgres>| {
        let header = |name| {
            message
                .header(name)
                .map(|value| String::from_utf8(value.to_vec()).unwrap())
        };
        let context = ["traceparent", "tracestate"].map(header);
        noted
            .lock()
            .unwrap()
            .insert(message.topic().unwrap().to_owned(), context);
        async { Ok::<(), Marked>(()) }
    };
    let reader = Consumer::new("reader", events.clone(), Id::Producer);
    reader.run(&test.pool, events.settled(), note).await.unwrap();
    found.lock().unwrap().clone()
}

#[tokio::test]
async fn a_trace_continues_from_one_service_to_the_next_through_an_event() {
    let traces = Traces::new();
    let first = Test::new().await;
    let second = Test::new().await;
    first.broker.publish_to("orders.paid", "m-1", TRACED, "");
    let service = first.service(first.consumer().on("orders.paid", announce));
    let service = service.publish_to(second.broker.clone());
    service.run_until_settled(&first.broker).await.unwrap();
    second.settle(second.consumer().on("events", ship)).await;

    let paid = traces.consume("orders.paid").await;
    assert_continues(&paid, PRODUCER);
    assert_eq!((&paid.span_kind, &paid.status), (&SpanKind::Consumer, &Status::Unset));
    for (key, value) in [
        ("consumer", Some("orders")),
        ("attempt", Some("1")),
        ("redelivered", Some("false")),
        ("messaging.system", Some("in_memory")),
        ("messaging.operation.name", Some("process")),
        ("messaging.operation.type", Some("process")),
        ("messaging.consumer.group.name", Some("orders")),
        ("messaging.message.id", Some("m-1")),
        ("error.type", None),
    ] {
        assert_eq!(field(&paid, key).as_deref(), value, "{key}");
    }
    let publishing = traces.find("delivery", "consumer", "announcements").await;
    assert_eq!(publishing.parent_span_id, paid.span_context.span_id());
    let shipped = traces.consume("events").await;
    assert_continues(&shipped, &publishing.span_context.span_id().to_string());

    // This holds for the rest of the process, so no other test may look for an id.
    idem::observe::hide_keys();
    second.send("hidden", "m-2", "");
    second.settle(second.consumer().on("hidden", ship)).await;
    assert_eq!(field(&traces.consume("hidden").await, "messaging.message.id"), None);
}

#[tokio::test]
async fn a_plain_consumer_continues_valid_trace_contexts_and_ignores_invalid_ones() {
    let traces = Traces::new();
    let test = Test::new().await;
    let invalid = [
        b"".to_vec(),
        b"\xff\xfe".to_vec(),
        PARENT.to_uppercase().into(),
        format!("{PARENT}-more").into(),
        format!("ff-{TRACE}-{PRODUCER}-01").into(),
        format!("00-1-{PRODUCER}-01").into(),
        format!("00-{TRACE}-{PRODUCER}").into(),
        format!("00-{TRACE}-0000000000000000-01").into(),
    ];
    for (number, header) in invalid.iter().enumerate() {
        let name = number.to_string();
        test.broker.publish_to(&name, &name, &[("traceparent", header)], "");
    }
    let later = format!("01-{TRACE}-{PRODUCER}-01-more");
    let later = [("Traceparent", later.as_bytes()), TRACED[1]];
    test.broker.publish_to("later", "later", &later, "");
    test.broker.publish_to("valid", "valid", TRACED, "");
    idem::migrate(&test.pool).await.unwrap();
    let consumer = test.consumer();
    let run = consumer.run(&test.pool, test.broker.settled(), async |_| Ok::<(), Marked>(()));
    run.await.unwrap();

    assert_continues(&traces.consume("valid").await, PRODUCER);
    assert_continues(&traces.consume("later").await, PRODUCER);
    for number in 0..invalid.len() {
        let span = traces.consume(&number.to_string()).await;
        assert_eq!(
            (span.parent_span_id, span.links.len()),
            (SpanId::INVALID, 0),
            "{number}"
        );
        assert_eq!(span.status, Status::Unset);
    }
}

/// The span of the failed delivery has an error status.
#[tokio::test]
async fn a_dead_letters_replay_continues_the_trace_of_the_failed_delivery() {
    let traces = Traces::new();
    let test = Test::new().await;
    test.script.fail("audit m", Fault::Permanent);
    test.broker.publish_to("orders", "m", TRACED, "");
    test.settle(test.consumer().on("#", audit)).await;
    let failed = traces.consume("orders").await;
    assert_eq!(failed.status, Status::error("permanent"));
    assert_eq!(field(&failed, "error.type").as_deref(), Some("permanent"));

    test.script.mend("audit m");
    test.replay_all().await;
    test.settle(test.consumer().on("#", audit)).await;
    let replay = traces.find("consume", "messaging.operation.name", "replay").await;
    assert_continues(&replay, PRODUCER);
    assert_eq!(replay.status, Status::Unset);
}

/// An event that sets its own context keeps it.
#[tokio::test]
async fn an_event_gets_a_new_trace_if_its_message_has_no_valid_trace_context() {
    let traces = Traces::new();
    let events = forwarded(&[("traceparent", b"invalid"), TRACED[1]]).await;
    let span = traces.find("delivery", "consumer", "forwarding").await.span_context;
    let parent = format!("00-{}-{}-01", span.trace_id(), span.span_id());
    assert_eq!(events["default"], [Some(parent), None]);
    assert_eq!(events["own"], [Some(OWN.to_owned()), None]);
}

/// Entries of `tracestate` that brokers cannot carry are dropped.
#[tokio::test]
async fn an_unsampled_trace_context_is_propagated_to_published_events() {
    let _traces = Traces::new();
    let unsampled = format!("00-{TRACE}-{PRODUCER}-00");
    let headers = [("traceparent", unsampled.as_bytes()), ("tracestate", b"a=1,b=x\ny")];
    let [parent, state] = forwarded(&headers).await.remove("default").unwrap();
    let parent = parent.unwrap();
    assert!(parent.contains(TRACE) && parent.ends_with("-00") && parent != unsampled);
    assert_eq!(state.as_deref(), Some("a=1"));
}

#[tokio::test]
async fn without_an_opentelemetry_layer_events_inherit_the_messages_trace_context() {
    let _subscribed = subscribe(registry().with(LevelFilter::INFO));
    let inherited = [PARENT, "shop=1"].map(|value| Some(value.to_owned()));
    assert_eq!(forwarded(TRACED).await["default"], inherited);
}
