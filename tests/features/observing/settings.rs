//! Hidden keys, bounded labels, the features, and the table of metrics.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use idem::observe::{MAX_CONSUMERS, METRICS};

use crate::sqlite::events::{Body, WORKS, handler, set_up};
use crate::watch::LEVEL;

pub(crate) const REFERENCE: &str = "monitoring/README.md";

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join(file)
}

pub(crate) fn read(file: &str) -> String {
    std::fs::read_to_string(path(file)).unwrap()
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs the current test in its own process, because it changes that process for good.
pub(crate) async fn in_own_process(test: impl AsyncFnOnce()) {
    if std::env::var_os("IDEM_TEST_ALONE").is_some() {
        return Box::pin(test()).await;
    }
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", std::thread::current().name().unwrap()]);
    assert!(output(command.env("IDEM_TEST_ALONE", "1")).contains(" 1 passed"));
}

#[tokio::test]
async fn hide_keys_removes_keys_and_error_texts_from_the_log() {
    in_own_process(async || {
        let (watch, _fixture, pool) = set_up().await;
        let quotes = "CREATE TRIGGER t BEFORE INSERT ON processed_messages BEGIN SELECT RAISE(ABORT, 'secret'); END";
        sqlx::raw_sql(quotes).execute(&pool).await.unwrap();
        let shown = watch.failed("database", handler(&pool, "secret", WORKS).await);
        for field in ["key", "span.key", "error"] {
            assert!(shown[field].contains("secret"), "{shown:?}");
        }
        assert!(!watch.exporter.render().contains("secret"));
        idem::observe::hide_keys();
        handler(&pool, "secret", WORKS).await.unwrap_err();
        let hidden = watch.failure("database", shown["transient"].parse().ok());
        assert_eq!(hidden["span.consumer"], "billing");
        assert!(!format!("{hidden:?}").contains("secret"), "{hidden:?}");
    })
    .await;
}

#[tokio::test]
async fn hide_keys_removes_keys_from_log_events_about_dead_letters() {
    in_own_process(async || {
        let (watch, _fixture, pool) = set_up().await;
        idem::observe::hide_keys();
        let events = crate::sqlite::letters::provoke(&watch, &pool).await;
        assert!(events.iter().any(|event| event["message"] == "message given up"));
        let reference = read(REFERENCE);
        for event in events {
            assert!(
                !event.contains_key("error") && !format!("{event:?}").contains("secret"),
                "{event:?}"
            );
            assert!(reference.contains(&format!("| `{}` |", event["message"])), "{event:?}");
        }
    })
    .await;
}

#[tokio::test]
async fn consumers_beyond_the_cardinality_limit_share_one_metric_label() {
    in_own_process(async || {
        let (watch, _fixture, pool) = set_up().await;
        pool.close().await;
        for tenant in (0..MAX_CONSUMERS + 7).chain([0]) {
            assert!(idem::claim(&pool, &format!("tenant-{tenant}"), "a").await.is_err());
        }
        assert_eq!(
            watch.exporter.render().matches("idem_deliveries_total{").count(),
            MAX_CONSUMERS + 1
        );
        assert_eq!(watch.count("idem_deliveries_total", "_OTHER"), 7);
        assert_eq!(watch.count("idem_deliveries_total", "tenant-0"), 2);
    })
    .await;
}

#[tokio::test]
async fn a_log_event_includes_its_consumer_and_key_even_if_spans_are_filtered_out() {
    let (watch, _fixture, pool) = set_up().await;
    LEVEL.set(tracing::Level::WARN);
    handler(&pool, "a", Body::Fails).await.unwrap_err();
    let event = watch.failure("body", Some(false));
    assert!(!event.contains_key("span.key"));
    assert_eq!([&event["consumer"], &event["key"]], ["billing", "a"]);
}

/// Without the dependency, no code that uses it can be compiled. `protocol/trace.rs` asserts at compile time that
/// what remains has no size and no destructor.
#[test]
fn tracing_and_metrics_are_not_dependencies_without_their_features() {
    let others = "postgres,mysql,sqlite,uuid,chrono,time,replay,fingerprint,archive,testing";
    for feature in ["", "metrics", "tracing"] {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args("tree --offline --locked -p idem-sqlx -e normal --depth 2 --prefix none -F".split(' '));
        let tree = output(cargo.arg(format!("{others},{feature}")));
        for name in ["metrics", "tracing"] {
            assert_eq!(tree.contains(&format!("\n{name} v")), name == feature, "{tree}");
        }
    }
}

#[test]
fn the_documented_table_of_metrics_matches_the_codes_catalog() {
    const HEAD: &str = "| Metric | Instrument | Unit | Labels | Meaning |";
    let reference = read(REFERENCE);
    let (before, rest) = reference.split_once(HEAD).unwrap();
    let mut expected = format!("{before}{HEAD}\n|---|---|---|---|---|");
    for metric in METRICS {
        let labels: Vec<_> = metric.labels.iter().map(|label| format!("`{label}`")).collect();
        let name = metric.name;
        let instrument = metric.instrument;
        let meaning = metric.description;
        let unit = metric.unit.as_str();
        let labels = labels.join(", ");
        write!(
            expected,
            "\n| `{name}` | {instrument:?} | {unit} | {labels} | {meaning} |"
        )
        .unwrap();
    }
    expected += &rest[rest.find("\n\n").unwrap()..];
    if std::env::var_os("IDEM_OVERWRITE").is_some() {
        std::fs::write(path(REFERENCE), &expected).unwrap();
    }
    assert!(read(REFERENCE) == expected, "run this test with IDEM_OVERWRITE=1");
    assert!(reference.contains(&format!("the first {MAX_CONSUMERS} names")));
}

#[idem::idempotent(key = "key", consumer = "timed", timeout = "30s", backoff = "1s..5m")]
async fn timed(_: &mut sqlx::SqliteConnection, key: &str) -> sqlx::Result<()> {
    Ok(())
}

#[tokio::test]
async fn p22_a_direct_call_warns_once_of_each_setting_that_it_cannot_honour() {
    let (watch, _fixture, pool) = set_up().await;
    let warnings = || -> Vec<String> {
        watch
            .take("idem")
            .iter()
            .map(|event| event["warning"].clone())
            .collect()
    };

    // A loop that asks for a verdict gets the handler's backoff.
    let outcome = timed(idem::Received::new("{}").on(&pool), "a").await;
    assert!(outcome.unwrap().is_processed());
    let [timeout] = warnings().try_into().unwrap();
    assert!(timeout.starts_with("`timed` was called directly, so its `timeout` has no effect"));

    for key in ["b", "c"] {
        assert!(timed(&pool, key).await.unwrap().is_processed());
    }
    let [backoff] = warnings().try_into().unwrap();
    assert!(backoff.starts_with("`timed` was called directly, so its `backoff` has no effect"));
}
