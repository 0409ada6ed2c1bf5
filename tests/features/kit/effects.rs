//! Handlers with effects, against a provider that counts its charges.

use std::sync::Mutex;
use std::time::Duration;

use idem::effects::{EffectKey, Found, Provider};
use idem::testing::{Evidence, Proof};
use idem::{Received, idempotent};
use idem_tests::Fixture;

use super::db::{Connection, Db, Pool};
use super::fixture::{NOTE, database, effect, fresh, lines};

/// Longer than the proof's time limit, so a proof that waited for it would fail.
const LONG: Duration = Duration::from_mins(10);
const KEYED: Provider = Provider::keyed(Duration::from_hours(24)).lease(LONG);
const ONCE: Provider = Provider::once().lease(LONG);

const BEFORE_CALL: &str = "worker killed before call and redelivered";
const AFTER_CALL: &str = "worker killed after call and redelivered";
const AFTER_RESULT: &str = "worker killed after storing result and redelivered";

/// The key of each charge.
#[derive(Default)]
struct Bank(Mutex<Vec<String>>);

impl Bank {
    async fn charge(&self, key: &EffectKey) -> anyhow::Result<usize> {
        match self.find(&key.to_string()).await? {
            Found::Done(charge) => Ok(charge),
            _ => self.charge_anyway(key).await,
        }
    }

    async fn charge_anyway(&self, key: &EffectKey) -> anyhow::Result<usize> {
        self.0.lock().unwrap().push(key.to_string());
        tokio::task::yield_now().await;
        Ok(self.charges())
    }

    async fn find(&self, key: &str) -> anyhow::Result<Found<usize>> {
        tokio::task::yield_now().await;
        let index = self.0.lock().unwrap().iter().position(|charged| charged == key);
        Ok(index.map(|index| index + 1).into())
    }

    fn charges(&self) -> usize {
        self.0.lock().unwrap().len()
    }
}

async fn world() -> (Fixture<Db>, Pool, Bank) {
    assert!(idem::effects::set_namespace("test"));
    let (fixture, pool) = database().await;
    (fixture, pool, Bank::default())
}

async fn prove<T>(pool: &Pool, bank: &Bank, deliver: impl AsyncFn(&Pool) -> anyhow::Result<T>) -> Evidence {
    Proof::new(pool)
        .fresh(async |pool| {
            bank.0.lock().unwrap().clear();
            fresh(pool).await
        })
        .state(async |pool| anyhow::Ok((effect(pool).await?, bank.charges())))
        .time_limit(Duration::from_secs(30))
        .deliver(async |pool| Box::pin(deliver(pool)).await.map(drop))
        .await
}

async fn note(tx: &mut Connection) -> anyhow::Result<()> {
    sqlx::query(NOTE).execute(tx).await?;
    Ok(())
}

async fn count(pool: &Pool, query: &'static str) -> i64 {
    sqlx::query_scalar(query).fetch_one(pool).await.unwrap()
}

#[idempotent(key = "id", consumer = "billing", allow_shared_consumer)]
async fn keyed(
    #[tx] tx: &mut Connection,
    id: &str,
    bank: &Bank,
    #[effect(via = "KEYED", call = "bank.charge(key)")] _charge: usize,
) -> anyhow::Result<()> {
    note(tx).await
}

/// It removes only its own rows from the ledger.
#[tokio::test]
async fn the_test_kit_passes_a_handler_whose_external_call_sends_its_idempotency_key() {
    let (_fixture, pool, bank) = world().await;
    let _ = keyed(&pool, "evt-2", &bank).await.unwrap();
    // From a proof that was interrupted.
    let _ = keyed(&pool, "evt-1", &bank).await.unwrap();
    let report = prove(&pool, &bank, async |pool| keyed(pool, "evt-1", &bank).await).await;
    report.assert();
    for name in [BEFORE_CALL, AFTER_CALL, AFTER_RESULT, "write 1 refused by the database"] {
        assert!(report.steps().iter().any(|step| step == name), "{name}: {report:?}");
    }
    assert_eq!(report.uncertain_steps(), [""; 0]);
    assert_eq!(count(&pool, "SELECT count(*) FROM idem_effects").await, 1);
    let others = "SELECT count(*) FROM idem_effects WHERE message_id = 'evt-2'";
    assert_eq!(count(&pool, others).await, 1);
}

/// It leaves no dead letter behind.
#[tokio::test]
async fn the_test_kit_lists_calls_with_an_unknown_outcome_without_failing_the_handler() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, attempts = 1)]
    async fn once(
        #[tx] tx: &mut Connection,
        id: &str,
        bank: &Bank,
        #[effect(via = "ONCE", call = "bank.charge_anyway(key)")] _charge: usize,
    ) -> anyhow::Result<()> {
        note(tx).await
    }
    let (_fixture, pool, bank) = world().await;
    let deliver = async |pool: &Pool| once(Received::new("evt-1").on(pool), "evt-1", &bank).await;
    let report = prove(&pool, &bank, deliver).await;
    report.assert();
    let (killed, cancelled) = report.uncertain_steps().split_at(2);
    assert_eq!(killed, [BEFORE_CALL, AFTER_CALL]);
    assert!(cancelled.iter().all(|step| step.starts_with("cancelled")), "{report:?}");
    assert!(report.to_string().contains("at most once"), "{report}");
    assert_eq!(count(&pool, "SELECT count(*) FROM idem_dead_letters").await, 0);
    assert_eq!(count(&pool, "SELECT count(*) FROM idem_attempts").await, 0);
}

#[tokio::test]
async fn the_test_kit_checks_two_external_calls_without_waiting_for_the_settle_time() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, business_key = "order")]
    async fn both(
        #[tx] tx: &mut Connection,
        (id, order): (&str, &str),
        bank: &Bank,
        #[effect(via = "KEYED", call = "bank.charge(key)")] _fee: usize,
        #[effect(
            via = "ONCE.settles_within(LONG)",
            call = "bank.charge_anyway(key)",
            find = "bank.find(&key.to_string())"
        )]
        _charge: usize,
    ) -> anyhow::Result<()> {
        note(tx).await
    }
    let (_fixture, pool, bank) = world().await;
    let report = prove(&pool, &bank, async |pool| both(pool, ("evt-1", "order-1"), &bank).await).await;
    report.assert();
    let second = "worker killed after call 2 and redelivered";
    assert!(report.steps().iter().any(|step| step == second), "{report:?}");
    assert_eq!(report.uncertain_steps(), [""; 0]);
    assert_eq!(count(&pool, "SELECT count(*) FROM idem_effects").await, 0);
}

#[tokio::test]
async fn the_test_kit_detects_an_external_call_that_does_not_send_its_idempotency_key() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer)]
    async fn with_ledger(
        #[tx] tx: &mut Connection,
        id: &str,
        bank: &Bank,
        #[effect(via = "KEYED", call = "bank.charge_anyway(key)")] _charge: usize,
    ) -> anyhow::Result<()> {
        note(tx).await
    }
    #[idempotent(key = "id", consumer = "cheap", redelivery = "12h", retain = "2d")]
    async fn without(
        #[tx] tx: &mut Connection,
        id: &str,
        bank: &Bank,
        #[effect(via = "KEYED", call = "bank.charge_anyway(key)", no_ledger)] _charge: usize,
    ) -> anyhow::Result<()> {
        note(tx).await
    }
    let (_fixture, pool, bank) = world().await;
    let twice = format!("{AFTER_CALL}: element 1: 1 -> 2");
    let report = prove(&pool, &bank, async |pool| with_ledger(pool, "evt-1", &bank).await).await;
    assert_eq!(lines(&report).first(), Some(&twice), "{report}");
    assert!(report.findings()[0].advice().contains("must send `key`"));

    sqlx::raw_sql("DROP TABLE idem_effects").execute(&pool).await.unwrap();
    let report = prove(&pool, &bank, async |pool| without(pool, "evt-1", &bank).await).await;
    assert!(lines(&report).contains(&twice), "{report}");
}

/// Within the window, the provider's memory hides this fault.
#[tokio::test]
async fn the_test_kit_detects_a_lookup_that_formats_the_idempotency_key_differently() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer)]
    async fn blind(
        #[tx] tx: &mut Connection,
        id: &str,
        bank: &Bank,
        #[effect(via = "KEYED", call = "bank.charge(key)", find = "bank.find(&key.uuid())")] _charge: usize,
    ) -> anyhow::Result<()> {
        note(tx).await
    }
    let (_fixture, pool, bank) = world().await;
    let report = prove(&pool, &bank, async |pool| blind(pool, "evt-1", &bank).await).await;
    let missed = format!("{AFTER_CALL}: `find` does not find the call");
    assert_eq!(lines(&report).first(), Some(&missed), "{report}");
}
