//! The core of the contract, with bodies that write through SeaORM.

use futures_util::future::join_all;
use idem::testing::Proof;
use idem::{Outcome, Tx, idempotent};
use idem_sea_orm::{Orm, pool};
use sea_orm::{
    ActiveModelTrait, ConnectionTrait, DatabaseConnection, DbBackend, DbErr, EntityTrait, PaginatorTrait, Set,
    TransactionSession, TransactionTrait,
};

use super::world::{World, add};
use super::{Connection, Db};
use crate::entities::invoice;

#[idempotent(key = "id", consumer = "bill", replay, fingerprint = "cents")]
async fn bill(tx: &mut Tx<'_, Db>, id: &str, cents: i64) -> Result<(i32, u64), DbErr> {
    let db = Orm::new(&mut **tx);
    let mut invoice: invoice::ActiveModel = add(&db, id).await?.into();
    invoice.cents = Set(cents);
    let invoice = invoice.update(&db).await?;
    assert_eq!(invoice::Entity::find().all(&db).await?.last(), Some(&invoice));
    Ok((invoice.id, invoice::Entity::find().count(&db).await?))
}

#[tokio::test]
async fn p1_a_duplicate_message_replays_the_first_return_value_without_running_again() -> Result<(), DbErr> {
    let world = World::new(1).await;
    let name = "it's \"m1\" $1 ?";
    assert_eq!(bill(pool(&world.db)?, name, 5).await?, Outcome::Processed((1, 1)));
    assert_eq!(bill(pool(&world.db)?, name, 5).await?, Outcome::Replayed((1, 1)));
    assert_eq!(bill(pool(&world.db)?, "m2", 5).await?, Outcome::Processed((2, 2)));
    let reused = bill(pool(&world.db)?, name, 6).await.unwrap_err();
    assert!(matches!(idem::Error::find(&reused), Some(idem::Error::Mismatch)));
    assert_eq!(world.names().await, [name, "m2"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn p2_only_one_of_twenty_concurrent_deliveries_runs_the_handler() {
    let world = World::new(4).await;
    let tasks = (0..20).map(|_| {
        let db = world.db.clone();
        tokio::spawn(async move { bill(pool(&db)?, "m1", 5).await })
    });
    let outcomes = join_all(tasks).await.into_iter().map(|joined| joined.unwrap().unwrap());
    assert_eq!(outcomes.filter(Outcome::is_processed).count(), 1);
    assert_eq!(world.names().await, ["m1"]);
}

#[tokio::test]
async fn p3_a_failed_handler_leaves_neither_writes_nor_a_claim() {
    let world = World::new(1).await;
    let failed = world.deliver(async |db| {
        add(&db, "lost").await?;
        let inner = db.begin().await?;
        add(&inner, "committed inside").await?;
        inner.commit().await?;
        Err(DbErr::Custom("no".into()))
    });
    assert_eq!(failed.await, Err(DbErr::Custom("no".into())));
    let again = world.deliver(async |db| add(&db, "kept").await.map(drop));
    assert_eq!(again.await, Ok(Outcome::Processed(())));
    assert_eq!(world.names().await, ["kept"]);
}

#[tokio::test]
async fn p4_a_delivery_fails_if_its_handler_ends_or_aborts_the_transaction() {
    let world = World::new(1).await;
    let mut misdeeds = vec!["ROLLBACK"];
    if world.db.get_database_backend() == DbBackend::Postgres {
        misdeeds.push("SELECT 1 / 0");
    }
    for sql in misdeeds {
        let result = world.deliver(async |db| {
            add(&db, "lost").await?;
            db.execute_unprepared(sql).await.ok();
            Ok(())
        });
        let error = result.await.unwrap_err();
        let found = idem::Error::find(&error);
        assert!(
            matches!(found, Some(idem::Error::TransactionLost(_) | idem::Error::Aborted(_))),
            "{sql}: {error}"
        );
    }
    assert_eq!(world.names().await, [""; 0]);
}

/// Writes in a nested transaction, and drops that without a commit.
async fn add_and_drop(nested: impl ConnectionTrait, name: &str) -> Result<(), DbErr> {
    add(&nested, name).await.map(drop)
}

#[idempotent(key = "id", consumer = "proof")]
async fn with_savepoints(#[tx] tx: &mut Connection, id: &str) -> Result<(), DbErr> {
    let db = Orm::new(tx);
    let kept = db.begin().await?;
    add(&kept, id).await?;
    kept.commit().await?;
    add_and_drop(db.begin().await?, "dropped").await?;
    add(&db, "after").await?;
    add_and_drop(db.begin().await?, "dropped last").await
}

/// The kit cancels the delivery at each `await`, kills its connection, and refuses each write.
#[tokio::test]
async fn p1_p3_p5_a_handler_with_savepoints_passes_fault_injection() {
    let world = World::new(6).await;
    let evidence = Proof::new(world.pool())
        .time_limit(idem_tests::examples::PATIENCE)
        .fresh(async |_| invoice::Entity::delete_many().exec(&world.db).await)
        .state(async |_| Ok::<_, DbErr>(world.names().await))
        .deliver(async |pool| with_savepoints(pool, "m1").await)
        .await;
    evidence.assert();
}

#[idempotent(key = "id", consumer = "group", coalesce, isolation = "read committed")]
async fn in_a_group(#[tx] tx: &mut Connection, id: &str) -> Result<(), DbErr> {
    let db = Orm::new(tx);
    add(&db, id).await?;
    add_and_drop(db.begin().await?, "dropped").await?;
    if id == "bad" {
        return Err(DbErr::Custom("no".into()));
    }
    Ok(())
}

#[tokio::test]
async fn p1_a_failing_handler_in_a_shared_transaction_does_not_undo_other_handlers_writes() {
    let world = World::new(1).await;
    for ids in [["a", "b", "c", "a"], ["d", "e", "bad", "f"]] {
        let results = join_all(ids.map(|id| in_a_group(world.pool(), id))).await;
        let failed: Vec<bool> = results.iter().map(Result::is_err).collect();
        assert_eq!(failed, ids.map(|id| id == "bad"), "{results:?}");
    }
    let mut names = world.names().await;
    names.sort();
    assert_eq!(names, ["a", "b", "c", "d", "e", "f"]);
}

#[test]
fn getting_the_pool_of_a_disconnected_sea_orm_connection_is_an_error() {
    let error = pool::<Db>(&DatabaseConnection::default()).unwrap_err();
    assert!(error.to_string().contains("idem needs a pool of"), "{error}");
}
