//! The loop's metrics and spans.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use idem::error::Marked;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Limit};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};

use crate::stage::{database, until};

pub(crate) fn recorder() -> PrometheusRecorder {
    PrometheusBuilder::new().with_recommended_naming(true).build_recorder()
}

#[tokio::test]
async fn a_handler_outage_pauses_the_consumer_and_shows_in_its_metrics() {
    let (_database, pool) = database().await;
    let broker = InMemory::new();
    let recorder = recorder();
    let calls = Arc::new(AtomicUsize::new(0));
    let _recorder = metrics::set_default_local_recorder(&recorder);
    tracing::subscriber::set_global_default(tracing_subscriber::registry()).unwrap();
    (0..5).for_each(|_| broker.publish("m", ""));
    let counted = Arc::clone(&calls);
    let handler = move |_| {
        assert_eq!(tracing::Span::current().metadata().unwrap().name(), "consume");
        counted.fetch_add(1, SeqCst);
        async { Err::<(), _>(Marked::outage("away").retry_after(Duration::from_hours(1))) }
    };
    let expected = [
        "unsettled{consumer=\"billing\"} 5",
        "stalled{consumer=\"billing\"} 1",
        "held{consumer=\"billing\"} 1",
        "connected{consumer=\"billing\"} 1",
    ];
    let shown = until("the metrics", async || {
        let text = recorder.handle().render();
        expected
            .iter()
            .all(|line| text.contains(&format!("idem_consumer_{line}")))
    });
    Consumer::new("billing", broker, Id::Producer)
        .limit(&Limit::new(1))
        .run(&pool, shown, handler)
        .await
        .unwrap();
    assert_eq!(calls.load(SeqCst), 1);
}

#[test]
fn the_docs_and_dashboard_list_exactly_the_metrics_that_the_consumer_exports() {
    let recorder = recorder();
    let _consumer = metrics::with_local_recorder(&recorder, || Consumer::new("billing", InMemory::new(), Id::Producer));
    let page = recorder.handle().render();

    let rows = include_str!("../../../monitoring/README.md").lines();
    let rows = rows.filter_map(|row| row.strip_prefix("| `idem.consumer."));
    let documented = rows.map(|row| {
        let cells: Vec<_> = row.trim_end_matches(" |").split(" | ").collect();
        let suffix = if cells[1] == "Counter" { "_total" } else { "" };
        format!(
            "# HELP idem_consumer_{}{suffix} {}",
            cells[0].trim_end_matches('`').replace('.', "_"),
            cells[4]
        )
    });
    let described = page.lines().filter(|line| line.starts_with("# HELP "));
    assert_eq!(
        documented.collect::<BTreeSet<_>>(),
        described.map(str::to_owned).collect()
    );
    assert_eq!(names(include_str!("../../../monitoring/dashboard.json")), names(&page));
    assert!(names(include_str!("../../../monitoring/alerts.yml")).is_subset(&names(&page)));
}

fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("idem_consumer_")).collect()
}
