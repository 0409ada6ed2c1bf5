//! Handlers whose own methods and types have names for which the attribute also has a compile error.

use idem::{Outcome, idempotent};
use idem_tests::consuming::{database, effects};
use sqlx::{PgConnection, Postgres, Transaction};

/// A publishing house's operations.
trait Editing {
    async fn publish(&mut self, title: &str) -> sqlx::Result<()>;

    async fn commit(&mut self) -> sqlx::Result<()> {
        self.publish("commitment").await
    }

    async fn rollback(&mut self) -> sqlx::Result<()> {
        self.publish("earlier edition").await
    }
}

impl Editing for PgConnection {
    async fn publish(&mut self, title: &str) -> sqlx::Result<()> {
        let insert = sqlx::query("INSERT INTO effects (id) VALUES ($1)");
        insert.bind(title).execute(self).await.map(drop)
    }
}

impl Editing for Transaction<'_, Postgres> {
    async fn publish(&mut self, title: &str) -> sqlx::Result<()> {
        PgConnection::publish(self, title).await
    }
}

type Tx = PgConnection;
type Json = Vec<String>;

#[idempotent(key = "title", consumer = "on-an-alias")]
async fn on_an_alias(#[tx] tx: &mut Tx, title: &str) -> sqlx::Result<()> {
    tx.publish(title).await?;
    tx.commit().await?;
    (*tx).rollback().await
}

#[idempotent(key = "title", consumer = "on-a-transaction")]
async fn on_a_transaction(tx: &mut Transaction<'_, Postgres>, title: &str) -> sqlx::Result<()> {
    tx.publish(title).await?;
    tx.commit().await?;
    (&mut **tx).rollback().await
}

#[idempotent(each = "title in titles", key = "title", consumer = "of-an-alias")]
async fn each_of_an_alias(tx: &mut PgConnection, titles: Json) -> sqlx::Result<()> {
    for title in titles {
        tx.publish(&title).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_handler_may_call_its_own_publish_commit_and_rollback() {
    let (_fixture, pool) = database().await;
    assert_eq!(on_an_alias(&pool, "a").await.unwrap(), Outcome::Processed(()));
    assert_eq!(on_a_transaction(&pool, "b").await.unwrap(), Outcome::Processed(()));
    let expected = [
        "a",
        "commitment",
        "earlier edition",
        "b",
        "commitment",
        "earlier edition",
    ];
    assert_eq!(effects(&pool).await, expected);
}

#[tokio::test]
async fn each_may_go_through_an_alias_that_is_named_json() {
    let (_fixture, pool) = database().await;
    let outcome = each_of_an_alias(&pool, vec!["a".to_owned(), "a".to_owned()]).await;
    assert_eq!(outcome.unwrap().value, Some(()));
    assert_eq!(effects(&pool).await, ["a"]);
}
