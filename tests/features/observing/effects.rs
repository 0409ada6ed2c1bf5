//! On each database: each failure of an effect makes one event, and each call is measured.

use std::time::Duration;

use idem::effects::{Effect, Failed, Provider};
use sqlx::Executor as _;

use super::events::{of, set_up};

#[tokio::test]
async fn a_failed_external_call_logs_one_event() {
    let (watch, _fixture, pool) = set_up().await;
    assert!(idem::effects::set_namespace("test"));
    let call = async |key, provider, answer: Result<f64, Failed>| {
        let effect = Effect::new("charge", provider, &(), async |_| answer);
        of(key).effect(&pool, effect).await
    };
    let keyed = Provider::keyed(Duration::from_hours(1));
    let lost = || Err(Failed::unknown("no answer"));
    watch.failed("effect_failed", call("a", keyed, lost()).await);
    pool.execute("UPDATE idem_effects SET age = 3600000").await.unwrap();
    watch.failed("effect_too_old", call("a", keyed, Ok(1.0)).await);
    watch.failed("effect_uncertain", call("b", Provider::once(), lost()).await);
    watch.failed("effect_result", call("c", keyed, Ok(f64::NAN)).await);
    let calls = |outcome| watch.count("idem_effect_duration_seconds_count", outcome);
    assert_eq!([calls("unknown"), calls("done")], [2, 1]);
}
