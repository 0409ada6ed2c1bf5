//! A subscriber and a Prometheus exporter that see only the current test.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, Once};

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Metadata};
use tracing_subscriber::Registry;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// An event's fields, with its `level` and `target`, and its parent's fields as `span.NAME`.
pub(crate) type Fields = BTreeMap<String, String>;
type Events = Arc<Mutex<Vec<Fields>>>;

thread_local! {
    static EVENTS: Events = Events::default();
    /// The most verbose level that is enabled for the target `idem`.
    pub(crate) static LEVEL: Cell<tracing::Level> = const { Cell::new(tracing::Level::INFO) };
}

/// It is global, because SQLite logs on its own threads. Their events find their test through their span.
struct Collector;

fn visitor(fields: &mut Fields, prefix: &str) -> impl FnMut(&Field, &dyn Debug) {
    move |field, value| {
        let value = format!("{value:?}");
        fields.insert(format!("{prefix}{field}"), value.trim_matches('"').to_owned());
    }
}

impl Layer<Registry> for Collector {
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::sometimes()
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, Registry>) -> bool {
        metadata.target() != "idem" || *metadata.level() <= LEVEL.get()
    }

    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, Registry>) {
        let mut fields = Fields::from([("span.target".into(), attributes.metadata().target().into())]);
        attributes.record(&mut visitor(&mut fields, "span."));
        let span = context.span(id).unwrap();
        span.extensions_mut().insert((fields, EVENTS.with(Arc::clone)));
    }

    fn on_record(&self, id: &Id, record: &Record<'_>, context: Context<'_, Registry>) {
        let span = context.span(id).unwrap();
        let mut extensions = span.extensions_mut();
        let (fields, _) = extensions.get_mut::<(Fields, Events)>().unwrap();
        record.record(&mut visitor(fields, "span."));
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, Registry>) {
        let (mut fields, events) = match context.event_span(event) {
            Some(span) => span.extensions().get::<(Fields, Events)>().unwrap().clone(),
            None => (Fields::new(), EVENTS.try_with(Arc::clone).unwrap_or_default()),
        };
        fields.insert("target".into(), event.metadata().target().into());
        fields.insert("level".into(), event.metadata().level().to_string());
        event.record(&mut visitor(&mut fields, ""));
        // Each test has its own store, so whichever comes second would get this warning. The suite `tenants` tests it.
        if fields
            .get("message")
            .is_none_or(|text| text != "stores share their keys and ids")
        {
            events.lock().unwrap().push(fields);
        }
    }
}

/// Create it first in every test, so that nothing is logged while the subscriber is being installed.
pub(crate) struct Watch {
    pub(crate) exporter: PrometheusHandle,
    events: Events,
    /// How many failures were asserted so far, by their labels.
    failures: RefCell<BTreeMap<String, u64>>,
    _recorder: metrics::LocalRecorderGuard<'static>,
}

impl Watch {
    pub(crate) fn new() -> Self {
        static INSTALL: Once = Once::new();
        INSTALL.call_once(|| tracing::subscriber::set_global_default(Registry::default().with(Collector)).unwrap());
        let builder = PrometheusBuilder::new().with_recommended_naming(true);
        let builder = builder.set_buckets_for_metric(Matcher::Suffix("duration".into()), &[0.01, 1.0]);
        let recorder = Box::leak(Box::new(builder.unwrap().build_recorder()));
        let watch = Self {
            exporter: recorder.handle(),
            events: EVENTS.with(Arc::clone),
            failures: RefCell::default(),
            _recorder: metrics::set_default_local_recorder(recorder),
        };
        idem::observe::describe();
        watch
    }

    /// The events with this target since the last call.
    pub(crate) fn take(&self, target: &str) -> Vec<Fields> {
        let mut events = self.events.lock().unwrap();
        events.drain(..).filter(|event| event["target"] == target).collect()
    }

    /// The sum of a metric's series whose labels contain this text.
    pub(crate) fn count(&self, name: &str, labels: &str) -> u64 {
        let page = self.exporter.render();
        let lines = page
            .lines()
            .filter(|line| line.starts_with(name) && line.contains(labels));
        lines
            .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
            .sum()
    }

    /// Asserts that exactly one failure was logged and counted since the last call.
    #[track_caller]
    pub(crate) fn failure(&self, kind: &str, transient: Option<bool>) -> Fields {
        let [event] = self
            .take("idem")
            .try_into()
            .unwrap_or_else(|all| panic!("not one event for {kind}: {all:?}"));
        assert_eq!(event["kind"], kind, "{event:?}");
        assert_eq!(
            event["level"],
            if transient == Some(true) { "WARN" } else { "ERROR" },
            "{event:?}"
        );
        let transient = transient.map(|flag| flag.to_string());
        assert_eq!(event.get("transient"), transient.as_ref(), "{event:?}");
        let consumer = event.get("consumer").map_or("_OTHER", String::as_str);
        let transient = transient.as_deref().unwrap_or("unknown");
        let labels = format!("consumer={consumer:?},error_type={kind:?},transient={transient:?}");
        let mut failures = self.failures.borrow_mut();
        *failures.entry(labels.clone()).or_default() += 1;
        assert_eq!(
            self.count("idem_failures_total", &labels),
            failures[&labels],
            "{labels}"
        );
        assert_eq!(self.count("idem_failures_total", ""), failures.values().sum::<u64>());
        event
    }

    /// The same for the library's error in a delivery to `billing`. The event must agree with the error.
    #[track_caller]
    pub(crate) fn failed<T>(&self, kind: &str, result: Result<T, impl Into<anyhow::Error>>) -> Fields {
        let error: idem::Error = result.err().expect(kind).into().downcast().unwrap();
        let event = self.failure(kind, Some(error.is_transient()));
        assert_eq!(event["error"], error.to_string().trim_matches('"'));
        assert_eq!(event["consumer"], "billing");
        assert_eq!(event["span.target"], "idem");
        assert_eq!(event["span.outcome"], "failed");
        event
    }
}
