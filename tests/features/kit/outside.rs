//! What happens outside the delivery's transaction.

use std::sync::atomic::{AtomicU32, Ordering};

use idem::idempotent;

use super::db::{Connection, Pool};
use super::fixture::{NOTE, PAY, database, effect, fresh, lines, proof};

#[idempotent(key = "id", consumer = "second", allow_pool)]
async fn pays_through_a_pool(#[tx] tx: &mut Connection, id: &str, second: &Pool) -> Result<(), sqlx::Error> {
    sqlx::query(NOTE).execute(&mut *tx).await?;
    // A different row from the transaction's, so only SQLite objects.
    sqlx::query(PAY).execute(second).await?;
    // How often it has waited so far depends on the server's speed; here it waits each time.
    for _ in 0..5 {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    Ok(())
}

/// On SQLite, the second connection waits for the first, which is found at once.
#[tokio::test]
async fn the_test_kit_detects_a_write_through_a_second_pool() {
    let (fixture, pool) = database().await;
    let second = fixture.pool(2).await;
    let deliveries = AtomicU32::new(0);
    let report = proof(&pool)
        .deliver(async |pool| {
            deliveries.fetch_add(1, Ordering::SeqCst);
            pays_through_a_pool(pool, "evt-1", &second).await
        })
        .await;
    let found = lines(&report);
    if fixture.url.starts_with("sqlite") {
        assert_eq!(found.len(), 1, "{found:#?}");
        assert!(found[0].starts_with("delivered once: it fails: "), "{found:#?}");
        assert!(found[0].contains("database is locked"), "{found:#?}");
        assert_eq!(deliveries.into_inner(), 1, "each one waits for five seconds");
        return;
    }
    for expected in [
        "failed before commit and redelivered: credits: 10 -> 20",
        "panicked before commit and redelivered: credits: 10 -> 20",
        "connection killed before commit and redelivered: credits: 10 -> 20",
    ] {
        assert!(found.iter().any(|found| found == expected), "{expected}: {found:#?}");
    }
    assert!(
        found.iter().any(|found| found.starts_with("cancelled at await")),
        "{found:#?}"
    );
    // If nothing goes wrong, there is nothing to find.
    assert!(!found.iter().any(|found| found.starts_with("delivered")), "{found:#?}");
    let advice = report.findings()[0].advice();
    assert!(
        advice.contains("a write that bypasses `tx`: through a pool"),
        "{advice}"
    );
}

/// The claims in one database, the effect in another.
#[tokio::test]
async fn the_test_kit_detects_a_write_to_another_database() {
    let (_claims, claims) = database().await;
    let (_other, other) = database().await;
    let report = idem::testing::Proof::new(&claims)
        .fresh(async |_| fresh(&other).await)
        .state(async |_| effect(&other).await)
        .deliver(async |pool| pays_through_a_pool(pool, "evt-1", &other).await)
        .await;
    let expected = "failed before commit and redelivered: credits: 10 -> 20";
    assert!(lines(&report).iter().any(|found| found == expected), "{report}");
}

#[idempotent(key = "id", consumer = "billing", allow_shared_consumer)]
async fn notes(#[tx] tx: &mut Connection, id: &str) -> Result<(), sqlx::Error> {
    sqlx::query(NOTE).execute(&mut *tx).await?;
    Ok(())
}

async fn pays_before_the_claim(pool: &Pool, id: &str) -> Result<(), sqlx::Error> {
    sqlx::query(PAY).execute(pool).await?;
    let _ = notes(pool, id).await?;
    Ok(())
}

#[tokio::test]
async fn the_test_kit_detects_a_write_made_before_the_duplicate_check() {
    let (_fixture, pool) = database().await;
    let report = proof(&pool)
        .deliver(async |pool| pays_before_the_claim(pool, "evt-1").await)
        .await;
    let found = lines(&report);
    assert!(
        found.contains(&"delivered three times, one after the other: credits: 10 -> 30".to_owned()),
        "{found:#?}"
    );
    assert!(report.findings()[0].advice().contains("or before the claim"));
}

#[idempotent(key = "id", consumer = "payments", allow_shared_consumer)]
async fn charges(tx: &mut idem::Tx<'_, super::db::Db>, id: &str, service: &Service) -> Result<(), sqlx::Error> {
    sqlx::query(NOTE).execute(&mut **tx).await?;
    service.charge(None);
    Ok(())
}

#[idempotent(key = "id", consumer = "payments", allow_shared_consumer)]
async fn charges_with_a_key(
    tx: &mut idem::Tx<'_, super::db::Db>,
    id: &str,
    service: &Service,
) -> Result<(), sqlx::Error> {
    sqlx::query(NOTE).execute(&mut **tx).await?;
    let key = tx.key().to_owned();
    service.charge(Some(key));
    Ok(())
}

#[idempotent(key = "id", consumer = "payments", allow_shared_consumer, coalesce)]
async fn charges_in_a_group(
    #[tx] tx: &mut Connection,
    id: &str,
    service: &Service,
    sends_key: bool,
) -> Result<(), sqlx::Error> {
    sqlx::query(NOTE).execute(&mut *tx).await?;
    service.charge(if sends_key { Some(id.to_owned()) } else { None });
    Ok(())
}

/// A service that keeps its promise about keys.
#[derive(Default)]
struct Service {
    charges: AtomicU32,
    keys: std::sync::Mutex<std::collections::HashSet<String>>,
}

impl Service {
    fn charge(&self, key: Option<String>) {
        if key.is_none_or(|key| self.keys.lock().unwrap().insert(key)) {
            self.charges.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn reset(&self) {
        self.charges.store(0, Ordering::SeqCst);
        self.keys.lock().unwrap().clear();
    }
}

#[tokio::test]
async fn the_test_kit_detects_an_external_call_without_an_idempotency_key() {
    let (_fixture, pool) = database().await;
    let service = Service::default();
    let proof = || {
        idem::testing::Proof::new(&pool)
            .fresh(async |pool| {
                service.reset();
                fresh(pool).await
            })
            .state(async |pool| Ok::<_, sqlx::Error>((effect(pool).await?, service.charges.load(Ordering::SeqCst))))
    };
    let report = proof()
        .deliver(async |pool| charges(pool, "evt-1", &service).await)
        .await;
    let expected = "failed before commit and redelivered: element 1: 1 -> 2";
    assert!(lines(&report).iter().any(|found| found == expected), "{report}");
    assert!(report.findings()[0].advice().contains("`#[effect]`"));

    proof()
        .deliver(async |pool| charges_with_a_key(pool, "evt-1", &service).await)
        .await
        .assert();
}

/// A group that is rolled back runs a body again that has succeeded, as a failure before the commit does.
#[tokio::test]
async fn the_test_kit_detects_a_coalescing_handler_that_is_unsafe_to_run_again() {
    let (_fixture, pool) = database().await;
    let service = Service::default();
    let prove = async |sends_key| {
        idem::testing::Proof::new(&pool)
            .fresh(async |pool| {
                service.reset();
                fresh(pool).await
            })
            .state(async |pool| Ok::<_, sqlx::Error>((effect(pool).await?, service.charges.load(Ordering::SeqCst))))
            .time_limit(std::time::Duration::from_secs(30))
            .deliver(async |pool| charges_in_a_group(pool, "evt-1", &service, sends_key).await)
            .await
    };
    let found = lines(&prove(false).await);
    let expected = "failed before commit and redelivered: element 1: 1 -> 2";
    assert!(found.iter().any(|found| found == expected), "{found:#?}");
    prove(true).await.assert();
}
