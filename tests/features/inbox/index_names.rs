//! A program on MySQL whose own migration has given the inbox's indexes other names.

use idem::{DeadLetters, Event, Outbox, Tx, idempotent};
use idem_consume::Inbox;
use idem_consume::service::MessageId;
use idem_consume::testing::InMemory;
use idem_tests::Fixture;
use idem_tests::consuming::service_on;
use sqlx::MySql;

#[idempotent(key = "id", consumer = "renamed-indexes", retain = "forever")]
async fn note(tx: &mut Tx<'_, MySql>, MessageId(id): MessageId) -> sqlx::Result<()> {
    sqlx::query("INSERT INTO notes (id) VALUES (?)")
        .bind(&id)
        .execute(tx)
        .await?;
    Ok(())
}

#[tokio::test]
async fn the_inbox_delivers_in_order_if_its_indexes_have_other_names() {
    const OWN_MIGRATION: &str = "ALTER TABLE idem_inbox RENAME INDEX idem_inbox_due TO ix_1, \
        RENAME INDEX idem_inbox_lane TO ix_2; CREATE TABLE notes (number serial, id varchar(9))";
    idem::effects::set_namespace("tests");
    let fixture = Fixture::<MySql>::new().await;
    let pool = fixture.pool(4).await;
    let inbox = Inbox::new(&pool, "tests");
    inbox.migrate().await.unwrap();
    DeadLetters::new(&pool).migrate().await.unwrap();
    Outbox::new(&pool).migrate().await.unwrap();
    sqlx::raw_sql(OWN_MIGRATION).execute(&pool).await.unwrap();

    let mut tx = idem::begin(&pool).await.unwrap();
    for id in ["a", "b", "c"] {
        inbox.send(&mut tx, id, Event::new("note", &()).key("k")).await.unwrap();
    }
    tx.commit().await.unwrap();
    let service = service_on(&pool, fixture.name()).without_migrations().on("note", note);
    let broker = InMemory::new();
    let running = tokio::time::timeout(std::time::Duration::from_mins(2), service.run_until_settled(&broker));
    running.await.expect("the inbox to drain").unwrap();

    let notes = sqlx::query_scalar::<_, String>("SELECT id FROM notes ORDER BY number");
    assert_eq!(notes.fetch_all(&pool).await.unwrap(), ["a", "b", "c"]);
}
