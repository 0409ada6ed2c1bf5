//! Puts the sequences back to their start, where logical replication leaves them, and follows the doctor's remedies.

use std::collections::BTreeSet;

use idem::doctor::{Finding, Severity};
use idem::inbox::Queue;
use idem::{DeadLetters, Event, Outbox, Received};
use idem_tests::Fixture;
use idem_tests::findings::{Place, steps};
use sqlx::{PgPool, Postgres};

use super::letters::{Guest, run};

async fn finds(pool: &PgPool) -> Vec<Finding> {
    let mut findings = Box::pin(idem::doctor(pool)).await.unwrap().findings;
    findings.retain(|finding| finding.check.ends_with("sequence"));
    findings
}

pub(crate) async fn walk() -> BTreeSet<Place> {
    let fixture = Fixture::<Postgres>::new().await;
    let owner = fixture.pool(1).await;
    let inbox = Queue::new(&owner, "shop");
    let letters = DeadLetters::new(&owner);
    letters.migrate().await.unwrap();
    inbox.migrate().await.unwrap();
    Outbox::new(&owner).migrate().await.unwrap();
    for id in ["a", "b", "c", "d", "e"] {
        let mut tx = owner.begin().await.unwrap();
        inbox.send(&mut tx, id, Event::new("paid", &1)).await.unwrap();
        idem::publish(&mut tx, Event::new("paid", &1)).await.unwrap();
        tx.commit().await.unwrap();
        letters
            .put_without_key("billing", &Received::new(id), "no")
            .await
            .unwrap();
    }
    // The next id of the inbox is free, but a later one is not.
    run(&owner, "DELETE FROM idem_inbox WHERE id < 5").await;

    // The guest has the guide's grants, which do not let it read the sequences.
    let guest = Guest::new(&fixture, &owner, idem::sql::SIDE_TABLES).await;
    run(&owner, &format!("GRANT ALL ON idem_inbox, outbox TO {}", guest.name)).await;
    let mut walked = BTreeSet::new();
    for pool in [&owner, &guest.pool] {
        assert_eq!(finds(pool).await, []);
        for sequence in ["idem_dead_letters_id_seq", "idem_inbox_id_seq", "outbox_position_seq"] {
            run(&owner, &format!("ALTER SEQUENCE {sequence} RESTART")).await;
        }
        let findings = finds(pool).await;
        assert_eq!(findings.len(), 3, "{findings:?}");
        for finding in &findings {
            assert_eq!(finding.severity, Severity::Error);
            run(&owner, steps(finding)[0]).await;
            walked.insert(finding.place());
        }
        assert_eq!(finds(pool).await, []);
    }
    let rows = sqlx::query_scalar("SELECT count(*) FROM idem_inbox").fetch_one(&owner);
    assert_eq!(rows.await.ok(), Some(1_i64), "the check leaves no row behind");

    // A user who may only read is told what was left out, and which grant allows the check.
    run(
        &owner,
        &format!("REVOKE INSERT ON idem_inbox, outbox FROM {}", guest.name),
    )
    .await;
    let findings = finds(&guest.pool).await;
    let [note] = &findings[..] else { panic!("{findings:?}") };
    assert_eq!(note.severity, Severity::Note);
    run(&owner, &format!("{} {}", steps(note)[0], guest.name)).await;
    assert_eq!(finds(&guest.pool).await, []);
    walked.insert(note.place());
    guest.remove(&owner).await;
    walked
}
