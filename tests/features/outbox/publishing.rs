//! Events are sent if and only if their delivery commits.

use idem::{Claimed, Worker};
use idem_tests::{Wire, cancelled_after};
use sqlx::Connection;

use super::world::*;

#[tokio::test]
async fn p14_an_event_is_sent_only_after_its_handlers_transaction_commits() {
    let world = World::new().await;
    let failed = ship(&world.pool, "m1", "a1 a2", "fail").await.unwrap_err();
    let Ok(Claimed::Fresh(mut claim)) = idem::claim(&world.pool, "shipping", "m2").await else {
        panic!()
    };
    claim.publish(event("b1")).unwrap();
    claim.rollback().await;
    assert_eq!(world.flush().await, NONE);

    let Outcome::Processed(ids) = ship(&mut Worker::new(&world.pool), "m1", "a1 a2", "").await.unwrap() else {
        panic!()
    };
    assert_eq!(ids.join(" "), failed.to_string(), "the second run has the same ids");
    assert_eq!(ship(&world.pool, "m1", "a3", "").await.unwrap(), Outcome::Duplicate);
    assert_eq!(world.flush().await, ["a1", "a2"]);
    assert!(world.broker.events().iter().map(idem::outbox::Outgoing::id).eq(&ids));
    assert_eq!(world.rows("outbox").await, 0);
}

#[tokio::test]
async fn p14_a_cancelled_delivery_commits_its_claim_and_events_together_or_not_at_all() {
    let world = World::new().await;
    for polls in 1.. {
        let id = format!("m{polls}");
        let ended = cancelled_after(polls, ship(&world.pool, &id, "a1 b1", "")).await;
        ship(&world.pool, &id, "a1 b1", "").await.map(drop).unwrap();
        assert_eq!(world.rows("outbox").await, 2 * world.rows("processed_messages").await);
        if ended.is_some() {
            return;
        }
    }
}

#[tokio::test]
async fn p14_a_handler_that_rolls_back_its_own_transaction_publishes_nothing() {
    let world = World::new().await;
    let mut worker = Worker::new(&world.pool);
    for then in ["ROLLBACK", "ROLLBACK; SET autocommit = 1", "ROLLBACK; BEGIN"] {
        let own = ship(&world.pool, "m1", "a1", then).await;
        let parked = ship(&mut worker, "m1", "a1", then).await;
        let mut outer = world.pool.begin().await.unwrap();
        let joined = ship(&mut outer, "m1", "a1", then).await;
        drop(outer);
        for result in [own, parked, joined] {
            let error = result.unwrap_err();
            assert!(
                matches!(error.downcast_ref(), Some(Error::TransactionLost(_))),
                "{then}: {error}"
            );
        }
        assert_eq!(world.rows("outbox").await, 0, "{then}");
    }
}

#[tokio::test]
async fn p14_events_are_stored_in_the_original_schema_even_if_the_handler_switches_schemas() {
    let world = World::new().await;
    let other = World::new().await;
    let then = match WIRE {
        Some(Wire::Postgres) => format!("SET search_path = {}", other.fixture.name()),
        Some(Wire::MySql) => format!("USE {}", other.fixture.name()),
        None => "PRAGMA case_sensitive_like = 1".to_owned(),
    };
    ship(&world.pool, "m1", "a1", &then).await.map(drop).unwrap();
    assert_eq!((world.rows("outbox").await, other.rows("outbox").await), (1, 0));
}

#[tokio::test]
async fn p14_events_in_the_callers_transaction_commit_or_roll_back_with_it() {
    let world = World::new().await;
    for commits in [false, true] {
        let mut outer = idem::begin(&world.pool).await.unwrap();
        ship(&mut outer, "m1", "a1", "").await.map(drop).unwrap();
        ship(&mut outer, "m2", "a2", "fail").await.unwrap_err();
        let id = idem::publish(&mut outer, event("a3")).await.unwrap();
        assert_eq!(uuid::Uuid::from(id).get_version_num(), 7);
        if commits {
            outer.commit().await.unwrap();
        } else {
            outer.rollback().await;
        }
    }
    let mut plain = world.pool.begin().await.unwrap();
    let first = idem::publish(&mut plain, event("b1").id_from(("order", 1))).await;
    let again = idem::publish(&mut plain, event("b2").id_from(("order", 1))).await;
    assert_eq!(first.unwrap(), again.unwrap());
    plain.commit().await.unwrap();
    assert_eq!(world.flush().await, ["a1", "a3", "b1", "b2"]);
}

#[tokio::test]
async fn p14_rolling_back_a_savepoint_discards_the_events_published_in_it() {
    #[idempotent(key = "id", consumer = "shipping", allow_shared_consumer, replay)]
    async fn partly(tx: &mut Tx<'_, Db>, id: &str) -> anyhow::Result<String> {
        tx.publish(event("a1"))?;
        for (word, fails) in [("a2", true), ("a3", false)] {
            let part = tx.nested(async |tx: &mut Tx<'_, Db>| {
                tx.publish(event(word))?;
                anyhow::ensure!(!fails);
                Ok(())
            });
            assert_eq!(part.await.is_err(), fails);
        }
        Ok(tx.publish(event("a4"))?.to_string())
    }

    let world = World::new().await;
    let plain = ship(&world.pool, "m1", "a1 a3 a4", "fail").await.unwrap_err();
    let last = tokio::spawn({
        let pool = world.pool.clone();
        async move { partly(&pool, "m1").await.unwrap() }
    });
    let last = last.await.unwrap();
    assert_eq!(world.flush().await, ["a1", "a3", "a4"]);
    assert!(matches!(last, Outcome::Processed(id) if plain.to_string().ends_with(&id)));
}

#[tokio::test]
async fn p14_a_cancelled_savepoint_keeps_or_discards_its_writes_and_events_together() {
    #[idempotent(key = "polls", consumer = "shipping", allow_shared_consumer)]
    async fn dropping(tx: &mut Tx<'_, Db>, polls: u32, has_ended: &mut bool) -> anyhow::Result<()> {
        let part = tx.nested(async |tx: &mut Tx<'_, Db>| {
            tx.publish(event("a1"))?;
            sqlx::raw_sql("INSERT INTO parts VALUES (1)").execute(&mut **tx).await?;
            anyhow::Ok(())
        });
        *has_ended = cancelled_after(polls as usize, part).await.is_some();
        Ok(())
    }

    let world = World::new().await;
    world.run("CREATE TABLE parts (number int)").await;
    // A run takes fewer polls if its answers are early, so one that has ended does not prove that all points were tried.
    let mut polls = 0;
    let mut ends = 0;
    while ends < 3 {
        let mut has_ended = false;
        polls += 1;
        if let Err(error) = dropping(&world.pool, polls, &mut has_ended).await {
            assert!(idem::is_transient(&*error), "{error}");
        }
        assert_eq!(world.rows("outbox").await, world.rows("parts").await, "{polls}");
        ends += usize::from(has_ended);
    }
    assert_ne!(world.rows("parts").await, 0);
}

#[tokio::test]
async fn p14_a_savepoint_that_fails_after_a_cancelled_begin_discards_its_writes_and_events() {
    #[idempotent(key = "id", consumer = "shipping", allow_shared_consumer)]
    async fn partly(tx: &mut Tx<'_, Db>, id: &str) -> anyhow::Result<()> {
        let part = tx.nested(async |tx: &mut Tx<'_, Db>| {
            tx.publish(event("a1"))?;
            sqlx::raw_sql("INSERT INTO parts VALUES (1)").execute(&mut **tx).await?;
            let mut nested = tx.begin().await?;
            // SQLite may be too fast for a future to be dropped half-way.
            while let Some(inner) = cancelled_after(1, nested.begin()).await {
                inner?.commit().await?;
            }
            anyhow::Ok(nested.commit().await?)
        });
        assert!(part.await.is_err());
        tx.publish(event("a2"))?;
        Ok(())
    }

    let world = World::new().await;
    world.run("CREATE TABLE parts (number int)").await;
    let result = partly(&world.pool, "m1").await;
    assert_eq!(world.rows("parts").await, 0);
    // With sqlx 0.9.0 on PostgreSQL, the cancelled `begin()` ends one more level, and the delivery fails.
    let is_on_0_9_0 = std::env::var("IDEM_TEST_SQLX").is_ok_and(|oldest| oldest == "0.9.0");
    if !is_on_0_9_0 {
        assert!(result.unwrap().is_processed());
        assert_eq!(world.flush().await, ["a2"]);
    }
}

#[tokio::test]
async fn a_missing_outbox_table_counts_as_an_outage_and_the_error_names_the_migration() {
    let world = World::new().await;
    world.run("DROP TABLE outbox").await;
    let mut outer = idem::begin(&world.pool).await.unwrap();
    let joined = ship(&mut outer, "m1", "a1", "").await;
    outer.commit().await.unwrap();
    for result in [joined, ship(&world.pool, "m1", "a1", "").await] {
        let verdict = idem::Received::new("").policy(&idem::Policy::new()).verdict(&result);
        assert_eq!(verdict.reason(), idem::failures::Reason::Outage);
        assert!(result.unwrap_err().to_string().contains("`Outbox::migrate`"));
    }
    assert_eq!(world.rows("processed_messages").await, 0);
    let error = world.relay().flush().await.unwrap_err();
    assert!(error.to_string().contains("`Outbox::migrate`"), "{error}");

    world.outbox.migrate().await.unwrap();
    world.publish("a1").await;
    assert_eq!(world.flush().await, ["a1"]);
}
