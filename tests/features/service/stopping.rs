//! What a stop does to calls that are running, and to those that have not begun.

use idem::effects::{EffectKey, Failed, Provider};

use super::hazards::assert_has;
use super::*;

const MONTH: Provider = Provider::keyed(Duration::from_hours(30 * 24));
const SLOW: Provider = MONTH.timeout(Duration::from_secs(100));
const TOO_SLOW: Provider = MONTH.timeout(Duration::from_secs(200));

impl Script {
    /// A provider that answers once the script has no fault for this call.
    async fn call(&self, name: &str, _: &EffectKey) -> Result<(), Failed> {
        self.calls.lock().unwrap().push(name.to_owned());
        while self.faults.lock().unwrap().contains_key(name) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }
}

macro_rules! reserve_and_charge {
    ($name:ident, $consumer:literal, $provider:literal) => {
        #[idempotent(key = "id", consumer = $consumer, attempts = 3, redelivery = "1d", retain = "30d")]
        async fn $name(
            tx: &mut PgConnection,
            MessageId(id): MessageId,
            State(script): State<Script>,
            #[effect(via = "SLOW", call = "script.call(\"reserve\", key)")] _reserved: (),
            #[effect(via = $provider, call = "script.call(\"charge\", key)")] _charged: (),
        ) -> anyhow::Result<()> {
            script.perform(tx, format!("sell {id}")).await
        }
    };
}

reserve_and_charge!(sell, "sales", "SLOW");
reserve_and_charge!(sell_slowly, "slow-sales", "TOO_SLOW");

/// Stops a service with a grace of two minutes during the call `reserve`, and returns its findings.
async fn stop_during_the_first_call(test: &Test, routes: Routes) -> String {
    test.script.fail("reserve", Fault::Hang);
    let before = test.script.count("reserve");
    let running = Running::start(test.service(routes).grace(Duration::from_mins(2)));
    until("the first call", async || test.script.count("reserve") > before).await;
    let findings = running.monitor.health().findings.concat();
    running.stop.cancel();
    running.until_health_says("service: the service is stopping").await;
    test.script.mend("reserve");
    running.stop().await;
    findings
}

#[tokio::test]
async fn a_running_delivery_finishes_its_external_calls_during_the_shutdown_grace_period() {
    let test = Test::new().await;
    test.send("paid", "a", "");
    let findings = stop_during_the_first_call(&test, test.consumer().on("#", sell)).await;
    assert_eq!(test.effects().await, ["sell a"]);
    assert!(!findings.contains("[grace]"), "{findings}");
}

#[tokio::test]
async fn an_external_call_that_could_outlast_the_grace_period_is_deferred_until_restart() {
    let test = Test::new().await;
    let routes = || test.consumer().on("#", sell_slowly);
    test.send("paid", "a", "");
    let findings = stop_during_the_first_call(&test, routes()).await;
    assert_has(&findings, "warning [grace]: `sell_slowly` calls a provider");
    assert_eq!((test.script.count("charge"), test.letters().await), (0, vec![]));

    test.settle(routes()).await;
    assert_eq!(test.effects().await, ["sell a"]);
    assert_eq!(["reserve", "charge"].map(|call| test.script.count(call)), [1, 1]);
}

/// Marks a letter that no handler has seen, so that its replay makes both calls.
async fn mark_a_letter(test: &Test) {
    test.send("paid", "a", "");
    test.settle(test.consumer().on("placed", audit)).await;
    test.replay_all().await;
}

#[tokio::test]
async fn a_running_replay_finishes_its_external_calls_during_the_shutdown_grace_period() {
    let test = Test::new().await;
    mark_a_letter(&test).await;
    stop_during_the_first_call(&test, test.consumer().on("#", sell)).await;
    assert_eq!(test.effects().await, ["sell a"]);
    assert_eq!(test.letters().await, [""; 0]);
}

#[tokio::test]
async fn a_dead_letter_stays_marked_for_replay_if_its_call_could_outlast_the_grace_period() {
    let test = Test::new().await;
    let routes = || test.consumer().on("#", sell_slowly);
    mark_a_letter(&test).await;
    stop_during_the_first_call(&test, routes()).await;
    assert_eq!(test.script.count("charge"), 0);

    test.settle(routes()).await;
    assert_eq!(test.effects().await, ["sell a"]);
    assert_eq!(["reserve", "charge"].map(|call| test.script.count(call)), [1, 1]);
}

const POST: Provider = Provider::once().timeout(Duration::from_secs(10));

#[idempotent(key = "id", consumer = "postcards", retain = "forever")]
async fn post(
    tx: &mut Tx<'_, sqlx::Postgres>,
    id: MessageId,
    #[effect(via = "POST", call = "std::future::ready(std::io::Result::Ok(1))")] stamp: i32,
) -> anyhow::Result<()> {
    sqlx::query("SELECT $1").bind(stamp).execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn p18_startup_warns_of_a_timeout_that_is_shorter_than_a_providers_own() {
    for (seconds, is_warned) in [(5, true), (20, false)] {
        let (fixture, pool) = idem_tests::consuming::database().await;
        let service = idem_tests::consuming::service_on(&pool, fixture.name()).on("post", post);
        let service = service.timeout(Duration::from_secs(seconds));
        let monitor = service.monitor();
        let started = until("the start", async || monitor.health().is_healthy());
        service.run_until(started).await.unwrap();
        let findings = monitor.health().findings.concat();
        let warning = "warning [timeout]: `post` calls a provider whose timeout is 10s";
        assert_eq!(findings.contains(warning), is_warned, "{findings}");
    }
}
