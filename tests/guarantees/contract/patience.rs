//! `migrate` in a rolling deploy: it needs exclusive use of the table for a moment, and a slow body must not stop all
//! consumers meanwhile.

use std::time::Duration;

use tokio::sync::oneshot;

use crate::contract::*;
use crate::limits_sent::Watched;

#[tokio::test]
async fn p9_migrate_does_not_block_new_deliveries_while_it_waits_for_a_table_lock() {
    let fixture = Fixture::new().await;
    let pool = fixture.pool(4).await;
    let mut conn = pool.acquire().await.unwrap();
    run(&mut conn, db::OLDER).await.unwrap();
    run(&mut conn, db::EFFECTS).await.unwrap();
    drop(conn);
    let test = Test::of(fixture, pool);

    let (started, is_started) = oneshot::channel();
    let (end, ends) = oneshot::channel::<()>();
    let slow = tokio::spawn({
        let pool = test.pool.clone();
        async move {
            let Claimed::Fresh(mut claim) = db::claim(&pool, "billing", "slow").await? else {
                panic!("it is new");
            };
            effect(&mut claim, "slow").await.unwrap();
            started.send(()).unwrap();
            ends.await.unwrap();
            claim.commit().await
        }
    });
    is_started.await.unwrap();
    let watched = Watched::new(&test).await;
    let migration = tokio::spawn({
        let pool = watched.pool.clone();
        async move { idem::migrate(&pool).await }
    });
    for round in 0..3 {
        while test.number(db::LOCKS_WAITED_FOR).await == 0 {
            assert!(!migration.is_finished(), "it waits for the slow one");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        // This delivery queues behind the migration, and only gets through if that steps back.
        let message = format!("message {round}");
        let outcome = on_connection(&test.pool, &message, Body::Succeeds).await;
        assert_eq!(outcome.unwrap(), Outcome::Processed(7), "{message}");
    }
    assert!(!migration.is_finished(), "it waits for the slow one");
    for limit in watched.limits(db::MIGRATION_LIMIT) {
        assert!(limit <= Duration::from_secs(1), "deliveries would queue for {limit:?}");
    }
    end.send(()).unwrap();
    slow.await.unwrap().unwrap();
    migration.await.unwrap().unwrap();
    test.assert_pool_is_clean("migrated").await;
    let delivery = Delivery::of("billing", "new").version(1);
    let outcome = delivery.once(&test.pool, async |_: &mut Conn| Ok::<_, Fail>(()));
    assert!(outcome.await.unwrap().is_processed(), "the columns are there");
    assert_eq!(test.effects_of("slow").await, 1);
}
