//! P3: a body that commits its own claim and then fails. A redelivery would be a duplicate, so the error is permanent.

use crate::contract::*;

const SCRIPT: &str = "BEGIN; INSERT INTO effects VALUES ('booked'); COMMIT";

#[idempotent(key = "message", consumer = "scripts", allow_shared_consumer)]
async fn runs(#[tx] tx: &mut Conn, message: &str, scripts: [&str; 2]) -> Result<(), Fail> {
    for script in scripts {
        run(tx, script).await?;
    }
    Ok(())
}

#[idempotent(
    key = "message",
    each = "message in messages",
    consumer = "scripts",
    allow_shared_consumer
)]
async fn batched(#[tx] tx: &mut Conn, messages: Vec<&str>, scripts: [&str; 2]) -> Result<(), Fail> {
    assert_eq!(messages.len(), 2);
    for script in scripts {
        run(tx, script).await?;
    }
    Ok(())
}

#[track_caller]
fn assert_committed(error: &Fail) {
    assert!(
        matches!(error, Fail::Delivery(Error::ClaimCommitted { .. })),
        "{error:?}"
    );
    assert!(!error.is_transient());
}

#[tokio::test]
async fn p3_a_body_that_fails_after_a_script_has_committed_its_claim_gets_a_permanent_error() {
    let test = Test::new(2).await;
    for failure in [
        "DO 'BEGIN RAISE serialization_failure; END'",
        "BEGIN; SELECT 1 / 0",
        "SELECT pg_terminate_backend(pg_backend_pid())",
    ] {
        let id = |form| format!("{form} {failure}");
        let scripts = [SCRIPT, failure];
        assert_committed(&runs(&test.pool, &id("pool"), scripts).await.unwrap_err());
        assert_committed(
            &batched(&test.pool, vec![&id("a"), &id("b")], scripts)
                .await
                .unwrap_err(),
        );
        let mut worker = idem::Worker::new(&test.pool);
        assert_committed(&runs(&mut worker, &id("worker"), scripts).await.unwrap_err());
    }

    let mut outer = idem::begin(&test.pool).await.unwrap();
    assert_committed(&runs(&mut outer, "joined", [SCRIPT, "SELECT 1 / 0"]).await.unwrap_err());
}

#[tokio::test]
async fn p3_a_body_that_fails_without_having_committed_keeps_its_error_and_runs_again() {
    let test = Test::new(2).await;
    for before in ["SELECT 1", "ROLLBACK"] {
        for failure in [
            "DO 'BEGIN RAISE serialization_failure; END'",
            "SELECT pg_terminate_backend(pg_backend_pid())",
        ] {
            let message = format!("{before} {failure}");
            let error = runs(&test.pool, &message, [before, failure]).await.unwrap_err();
            assert!(matches!(error, Fail::Database(_)) && error.is_transient(), "{error:?}");
            assert!(runs(&test.pool, &message, ["", ""]).await.unwrap().is_processed());
        }
    }
}
