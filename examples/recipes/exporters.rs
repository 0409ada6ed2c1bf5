//! The recipes for exporting metrics and traces.

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing_subscriber::{filter::LevelFilter, layer::SubscriberExt as _};

fn install_exporter() -> anyhow::Result<PrometheusHandle> {
    let seconds = [0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0, 60.0];
    let exporter = PrometheusBuilder::new()
        .with_recommended_naming(true) // adds `_total` and `_seconds`, which the alerts need
        .set_buckets_for_metric(Matcher::Suffix("duration".into()), &seconds)?
        .install_recorder()?;
    idem::observe::describe();
    Ok(exporter)
}

#[expect(dead_code, reason = "a global subscriber would take the spans of all other tests")]
fn export_traces(provider: &SdkTracerProvider) -> anyhow::Result<()> {
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("shop"));
    let subscriber = tracing_subscriber::registry().with(LevelFilter::INFO).with(layer);
    tracing::subscriber::set_global_default(subscriber)?;
    Ok(())
}

#[idem::idempotent(key = "id", consumer = "observed", retain = "forever")]
async fn credit(tx: &mut sqlx::PgConnection, id: &str) -> sqlx::Result<()> {
    let update = sqlx::query("UPDATE accounts SET credits = credits + 10");
    update.execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn the_exporter_shows_a_delivery_under_the_names_that_the_alerts_use() -> anyhow::Result<()> {
    let exporter = install_exporter()?;
    let db = crate::sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    let _ = credit(&db.pool, "evt-1").await?;
    let page = exporter.render();
    assert!(page.contains(r#"idem_deliveries_total{consumer="observed",outcome="processed"} 1"#));
    assert!(page.contains("idem_phase_duration_seconds_bucket"));
    db.close_with(10).await
}
