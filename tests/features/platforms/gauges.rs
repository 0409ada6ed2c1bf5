//! The gauges of a process that runs a service for each tenant.

use std::time::{Duration, SystemTime};

use idem::operator::Actions;
use idem::replicas::Address;
use idem::{DeadLetters, Delivery, Event, Received};
use idem_consume::Inbox;
use idem_tests::Fixture;
use idem_tests::consuming::until;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use sqlx::{PgPool, Postgres};

use crate::{Running, count, execute, shop};

/// One tenant's tables.
struct Store {
    pool: PgPool,
    fixture: Fixture<Postgres>,
}

impl Store {
    async fn new() -> Self {
        let fixture = Fixture::new().await;
        let pool = fixture.pool(4).await;
        let store = Self { pool, fixture };
        store.start().await.stop().await;
        store
    }

    async fn start(&self) -> Running {
        Running::start(shop(&self.fixture, &self.pool)).await
    }

    /// Creates a store with this many dead letters, and as many delayed messages.
    async fn with_backlog(size: usize) -> Self {
        let store = Self::new().await;
        let later = SystemTime::now() + Duration::from_hours(1);
        for id in 0..size {
            let id = id.to_string();
            store.send(&id, Event::new("bill", &()).not_before(later)).await;
            let letters = DeadLetters::new(&store.pool);
            let delivery = Delivery::of("billing", id.as_str());
            letters.put(delivery, &Received::new("{}"), "no").await.unwrap();
        }
        store
    }

    async fn send(&self, id: &str, event: Event) {
        let mut tx = idem::begin(&self.pool).await.unwrap();
        Inbox::new(&self.pool, "shop").send(&mut tx, id, event).await.unwrap();
        tx.commit().await.unwrap();
    }
}

fn value(recorder: &PrometheusRecorder, series: &str) -> Option<String> {
    let page = recorder.handle().render();
    let value = page.lines().find_map(|line| line.strip_prefix(series))?;
    Some(value.trim().to_owned())
}

async fn until_shown(recorder: &PrometheusRecorder, series: &str, expected: &str) {
    until(&format!("{series} {expected}"), async || {
        value(recorder, series).as_deref() == Some(expected)
    })
    .await;
}

/// Scrapes for three seconds, in which each service writes its consumer's gauges again.
async fn assert_stays(recorder: &PrometheusRecorder, series: &str, expected: &str) {
    for _ in 0..30 {
        assert_eq!(value(recorder, series).as_deref(), Some(expected), "{series}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

const LETTERS: &str = r#"idem_letters_kept{consumer="billing",state="dead"}"#;
const DELAYED: &str = r#"idem_inbox_messages{state="delayed"}"#;

#[tokio::test]
async fn p16_gauges_of_tables_add_up_the_running_tenants_and_count_each_once() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let acme = Store::with_backlog(2).await;
    let globex = Store::with_backlog(3).await;

    let on_acme = acme.start().await;
    let replica = Running::start(shop(&acme.fixture, &acme.fixture.pool(4).await)).await;
    let on_globex = globex.start().await;
    for series in [LETTERS, DELAYED] {
        until_shown(&recorder, series, "5").await;
        assert_stays(&recorder, series, "5").await;
    }

    on_globex.stop().await;
    for series in [LETTERS, DELAYED] {
        until_shown(&recorder, series, "2").await;
    }
    replica.stop().await;
    on_acme.stop().await;
}

#[tokio::test]
async fn p16_a_consumers_gauges_show_the_worst_tenant_until_its_service_stops() {
    const PAUSED: &str = r#"idem_consumer_paused{consumer="shop"}"#;
    const STALLED: &str = r#"idem_consumer_stalled{consumer="shop"}"#;
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let acme = Store::new().await;
    let globex = Store::new().await;
    let on_acme = acme.start().await;
    let on_globex = globex.start().await;

    // A monitor outlives its service, as it does in a program that keeps a list of them.
    let monitor = on_acme.monitor.clone();
    let address = Address::new(&monitor.health().name, "shop", "idem_inbox shop");
    let actions = Actions::new(&acme.pool, "a test");
    actions.pause(&address, None, "").await.unwrap();
    until_shown(&recorder, PAUSED, "1").await;
    assert_stays(&recorder, PAUSED, "1").await;

    on_acme.stop().await;
    until_shown(&recorder, STALLED, "0").await;
    until_shown(&recorder, PAUSED, "0").await;
    assert_stays(&recorder, r#"idem_consumer_connected{consumer="shop"}"#, "1").await;

    on_globex.stop().await;
    until_shown(&recorder, STALLED, "1").await;
}

#[tokio::test]
async fn p16_one_tenants_outage_stays_visible_when_anothers_ends() {
    const OPEN: &str = r#"idem_breaker_open{consumer="billing"}"#;
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let stores = [Store::new().await, Store::new().await];
    let mut services = Vec::new();
    for store in &stores {
        execute(&store.pool, "CREATE TABLE provider_is_down ()").await;
        store.send("first", Event::new("bill", &())).await;
        let running = store.start().await;
        until("the outage", async || {
            running.monitor.health().to_string().contains("the provider is down")
        })
        .await;
        services.push(running);
    }

    for (store, expected) in stores.iter().zip(["1", "0"]) {
        execute(&store.pool, "DROP TABLE provider_is_down").await;
        until("the message", async || count(&store.pool, "idem_inbox").await == 0).await;
        assert_eq!(value(&recorder, OPEN).as_deref(), Some(expected));
    }
    for running in services {
        running.stop().await;
    }
}

#[tokio::test]
async fn p12_a_tenant_whose_pruner_never_completes_a_run_is_not_hidden_by_the_others() {
    const CAUGHT_UP: &str = "idem_pruner_caught_up_timestamp ";
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let has_caught_up = async || value(&recorder, CAUGHT_UP).is_some_and(|time| time != "0");
    let acme = Store::new().await;
    let on_acme = acme.start().await;
    until("a completed run", has_caught_up).await;

    let without_tables = Fixture::<Postgres>::new().await;
    let failing = tokio::spawn(idem::Pruner::new(&without_tables.pool(1).await).run());
    until_shown(&recorder, CAUGHT_UP, "0").await;

    failing.abort();
    until("the other tenant's run", has_caught_up).await;
    on_acme.stop().await;
}
