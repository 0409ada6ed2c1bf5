//! SeaORM's own transactions and nested saves inside a delivery.

use idem::Outcome;
use sea_orm::{AccessMode, DbErr, EntityTrait, IsolationLevel, PaginatorTrait, TransactionSession, TransactionTrait};

use super::world::{World, add};
use crate::entities::{invoice, line};

const PROCESSED: Result<Outcome<()>, DbErr> = Ok(Outcome::Processed(()));

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, DbErr>, text: &str) {
    let error = result.unwrap_err();
    assert!(error.to_string().contains(text), "{error}");
}

#[tokio::test]
async fn only_what_is_committed_at_every_level_remains() {
    let world = World::new(1).await;
    let result = world.deliver(async |db| {
        add(&db, "before").await?;
        let outer = db.begin().await?;
        add(&outer, "outer").await?;
        let inner = outer.begin().await?;
        add(&inner, "rolled back").await?;
        inner.rollback().await?;
        add(&outer.begin().await?, "dropped").await?;
        outer.commit().await?;

        let outer = db.begin().await?;
        let inner = outer.begin().await?;
        add(&inner, "committed into one that is dropped").await?;
        inner.commit().await?;
        drop(outer);
        add(&db, "after").await.map(drop)
    });
    assert_eq!(result.await, PROCESSED);
    assert_eq!(world.names().await, ["before", "outer", "after"]);
}

#[tokio::test]
async fn transactions_that_are_open_when_the_body_returns_are_rolled_back() {
    let world = World::new(1).await;
    let result = world.deliver(async |db| {
        add(&db, "kept").await?;
        let outer = db.begin().await?;
        add(&outer, "outer").await?;
        let inner = outer.begin().await?;
        drop(db);
        add(&inner, "inner").await.map(drop)
    });
    assert_eq!(result.await, PROCESSED);
    assert_eq!(world.names().await, ["kept"]);
}

#[tokio::test]
async fn a_leaked_transaction_fails_the_delivery() {
    let world = World::new(1).await;
    let result = world.deliver(async |db| {
        let inner = db.begin().await?;
        add(&inner, "never committed").await?;
        std::mem::forget(inner);
        Ok(())
    });
    assert_refused(result.await, "the delivery's transaction had ended");
    assert_eq!(world.names().await, [""; 0]);
}

/// On SeaORM's own pool these would be two connections, and the rollback of one would not undo the other's write.
#[tokio::test]
async fn a_write_beside_an_open_transaction_is_refused_rather_than_lost() {
    let world = World::new(1).await;
    let result = world.deliver(async |db| {
        let outer = db.begin().await?;
        assert_refused(add(&db, "beside").await, "is still open");
        assert_refused(db.begin().await, "is still open");
        let orphan = outer.begin().await?;
        add(&orphan, "inside").await?;
        assert_refused(outer.commit().await, "is still open");
        assert_refused(add(&orphan, "orphan").await, "was rolled back");
        // The next savepoint must not be mistaken for the orphan's.
        let next = db.begin().await?;
        add(&next, "kept").await?;
        assert_refused(orphan.rollback().await, "was rolled back");
        next.commit().await
    });
    assert_eq!(result.await, PROCESSED);
    assert_eq!(world.names().await, ["kept"]);
}

#[tokio::test]
async fn what_a_savepoint_cannot_do_is_refused() {
    let world = World::new(1).await;
    let result = world.deliver(async |db| {
        let serializable = db.begin_with_config(Some(IsolationLevel::Serializable), None);
        assert_refused(serializable.await, "set `isolation` on the handler");
        let read_only = db.begin_with_config(None, Some(AccessMode::ReadOnly));
        assert_refused(read_only.await, "cannot be read-only");
        add(&db, "lost").await?;
        db.commit().await
    });
    assert_refused(result.await, "idem ends the delivery's transaction");
    assert_eq!(world.names().await, [""; 0]);
}

#[tokio::test]
async fn a_nested_save_is_kept_or_undone_as_a_whole() {
    let world = World::new(1).await;
    let with_lines = |name: &str, articles: [&str; 2]| {
        let invoice = invoice::ActiveModel::builder().set_name(name).set_cents(1);
        let lines = articles.map(|article| line::ActiveModel::builder().set_article(article));
        lines.into_iter().fold(invoice, invoice::ActiveModelEx::add_line)
    };
    let result = world.deliver(async |db| {
        with_lines("first", ["a", "b"]).save(&db).await?;
        let twice = with_lines("second", ["c", "a"]).save(&db).await.unwrap_err();
        assert!(twice.sql_err().is_some(), "{twice}");
        with_lines("third", ["c", "d"]).save(&db).await.map(drop)
    });
    assert_eq!(result.await, PROCESSED);
    assert_eq!(world.names().await, ["first", "third"]);
    assert_eq!(line::Entity::find().count(&world.db).await, Ok(4));
}

#[tokio::test]
async fn a_closure_is_committed_only_if_it_succeeds() {
    let world = World::new(1).await;
    let result = world.deliver(async |db| {
        let failed = db.transaction::<_, (), DbErr>(|inner| {
            Box::pin(async move {
                add(inner, "lost").await?;
                Err(DbErr::RecordNotUpdated)
            })
        });
        assert_eq!(failed.await, Err(DbErr::RecordNotUpdated));
        let generic = TransactionTrait::transaction(&db, |inner| Box::pin(add(inner, "generic")));
        generic.await.unwrap();
        db.transaction(|inner| Box::pin(add(inner, "own"))).await.map(drop)
    });
    assert_eq!(result.await, PROCESSED);
    assert_eq!(world.names().await, ["generic", "own"]);
}
