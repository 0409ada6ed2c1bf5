//! Prepared statements, which pgbouncer before 1.21 does not track: a session has those of its earlier clients.

use idem::{Error, Outcome, Unprepared};

use crate::handlers::{Failed, bill};
use crate::setup::{Setup, pool};

/// The limit: without `Unprepared`, a second client finds the first one's statement under its own statement's name. Its
/// delivery fails with a transient error, and applies nothing.
#[tokio::test]
async fn limit_a_prepared_claim_fails_when_clients_share_a_pooled_session() {
    let setup = Setup::with_sessions(1).await;
    let one = setup.clients(1).await;
    let other = setup.clients(1).await;
    assert_eq!(bill(&one, 0).await.unwrap(), Outcome::Processed(()));
    let error = bill(&other, 1).await.unwrap_err();
    let Failed::Delivery(Error::Database { source, .. }) = &error else {
        panic!("{error:?}");
    };
    let code = source.as_database_error().and_then(sqlx::error::DatabaseError::code);
    // duplicate_prepared_statement
    assert_eq!(code.as_deref(), Some("42P05"));
    assert!(idem::is_transient(&error));
    assert_eq!(bill(Unprepared(&other), 1).await.unwrap(), Outcome::Processed(()));
    setup.assert_once(2).await;
}

/// The second worker meets the first one's statements, and then the first one loses them.
#[tokio::test]
async fn p11_workers_keep_working_when_a_pooler_loses_their_prepared_statements() {
    let setup = Setup::with_sessions(1).await;
    let clients = setup.clients(3).await;
    let mut workers = [idem::Worker::new(&clients), idem::Worker::new(&clients)];
    for (message, worker) in (0..8).zip([0, 1].into_iter().cycle()) {
        if message == 4 {
            sqlx::raw_sql("DEALLOCATE ALL").execute(&clients).await.unwrap();
        }
        for expected in [Outcome::Processed(()), Outcome::Duplicate] {
            assert_eq!(bill(&mut workers[worker], message).await.unwrap(), expected);
        }
    }
    setup.assert_once(8).await;
}

/// `doctor` notices the pooler.
#[tokio::test]
async fn doctor_detects_a_connection_pooler() {
    let setup = Setup::start().await;
    let through = setup.clients(3).await;
    let past = pool(&setup.server.url("postgres"), 3).await;
    let sees = async |pool| {
        let report = idem::doctor(pool).await.unwrap();
        report.findings.iter().any(|finding| finding.check == "pooler")
    };
    assert!(sees(&through).await && !sees(&past).await);
}
