//! SeaORM's own transactions and nested saves inside a delivery.

use idem::{Event, Outcome, Tx, idempotent};
use idem_sea_orm::Orm;
use sea_orm::{
    AccessMode, ConnectionTrait, DbErr, EntityTrait, IsolationLevel, PaginatorTrait, TransactionSession,
    TransactionTrait,
};

use super::Db;
use super::world::{World, add};
use crate::entities::{invoice, line};

const PROCESSED: Result<Outcome<()>, DbErr> = Ok(Outcome::Processed(()));

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, DbErr>, text: &str) {
    let error = result.unwrap_err();
    assert!(error.to_string().contains(text), "{error}");
}

#[tokio::test]
async fn a_nested_write_persists_only_if_every_enclosing_transaction_commits() {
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
async fn nested_transactions_left_open_by_the_handler_are_rolled_back() {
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
async fn a_write_outside_an_open_nested_transaction_is_refused_rather_than_lost() {
    let world = World::new(1).await;
    let result = world.deliver(async |db| {
        let outer = db.begin().await?;
        let (beside, second) = tokio::join!(add(&db, "beside"), db.begin());
        assert!(beside.as_ref().is_err_and(|error| idem::is_transient(error)));
        assert_refused(beside, "is still open");
        assert_refused(second, "is still open");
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
async fn transaction_options_that_a_savepoint_cannot_support_are_refused() {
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
async fn saving_a_model_with_its_children_is_atomic() {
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
async fn a_transaction_closure_is_committed_only_if_it_succeeds() {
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

#[tokio::test]
async fn concurrent_nested_transactions_run_one_after_another() {
    let world = World::new(1).await;
    let result = world.deliver(async |db| {
        let part = async |name: &str, is_kept: bool| {
            let inner = db.begin().await?;
            add(&inner, name).await?;
            tokio::task::yield_now().await;
            add(&inner, &name.repeat(2)).await?;
            if is_kept { inner.commit().await } else { Ok(()) }
        };
        tokio::try_join!(part("a", true), part("b", false), add(&db, "c"), part("d", true)).map(drop)
    });
    assert_eq!(result.await, PROCESSED);
    let mut names = world.names().await;
    names.sort();
    assert_eq!(names, ["a", "aa", "c", "d", "dd"]);
}

#[tokio::test]
async fn p14_events_published_in_a_nested_transaction_commit_or_roll_back_with_it() {
    #[idempotent(key = "id", consumer = "publishes")]
    async fn publishes(tx: &mut Tx<'_, Db>, id: &str) -> Result<(), DbErr> {
        let event = |name| Event::new(name, &id);
        let db = Orm::new(tx);
        db.publish(event("before")).await?;
        for (name, result) in [("undone", Err(DbErr::RecordNotUpdated)), ("kept", Ok(()))] {
            let ended = db.transaction_async(async |inner| {
                add(inner, name).await?;
                inner.publish(event(name)).await?;
                result.clone()
            });
            assert_eq!(ended.await, result);
        }
        db.begin().await?.publish(event("dropped")).await?;
        db.publish(event("after")).await?;
        db.begin().await?.publish(event("dropped last")).await?;
        drop(db);
        tx.publish(event("on the tx"))?;
        Ok(())
    }
    let world = World::new(1).await;
    idem::Outbox::new(world.pool()).migrate().await.unwrap();
    let pool = world.pool().clone();
    let delivery = tokio::spawn(async move { publishes(&pool, "m1").await });
    assert_eq!(
        (delivery.await.unwrap(), world.names().await),
        (PROCESSED, vec!["kept".to_owned()])
    );
    for (condition, expected) in [("1 = 1", 4), ("type IN ('before', 'kept', 'after', 'on the tx')", 4)] {
        let select = format!("SELECT 1 FROM outbox WHERE {condition}");
        let rows = world
            .db
            .query_all_raw(sea_orm::Statement::from_string(world.db.get_database_backend(), select));
        assert_eq!(rows.await.unwrap().len(), expected);
    }
}

#[tokio::test]
async fn publishing_without_a_tx_parameter_fails_with_a_hint_to_declare_one() {
    let world = World::new(1).await;
    let result = world.deliver(async |db| db.publish(Event::new("lost", &1)).await.map(drop));
    assert_refused(result.await, "declare `tx: &mut idem::Tx");
}

/// These forms compiled before `Orm::new` took a `Tx`.
#[expect(dead_code, reason = "it only has to compile")]
fn earlier_forms<D: idem_sea_orm::Driver>(conn: &mut D::Connection, mut transaction: sqlx::Transaction<'_, Db>) {
    drop(Orm::<D>::new(conn));
    drop(Orm::<Db>::new(&mut transaction));
    drop(Orm::new::<super::Connection>(&mut transaction));
}
