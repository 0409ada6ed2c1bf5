//! A handler that retries until another handler's later message has written its row. The order across handlers keeps that
//! message waiting, so the service has to say what to change.

use std::time::Duration;

use idem::error::Marked;
use idem::inbox::{Filter, State};
use idem::operator::{Actions, InboxAction};
use idem::{Event, Tx, idempotent};
use idem_consume::Inbox;
use idem_consume::service::MessageId;
use idem_tests::consuming::{database, effects, letters, service_on, until};
use sqlx::{PgPool, Postgres};

#[idempotent(key = "id", consumer = "invoices", attempts = 2, retain = "forever")]
async fn invoice(tx: &mut Tx<'_, Postgres>, id: MessageId) -> anyhow::Result<()> {
    if sqlx::query("SELECT FROM effects").fetch_optional(tx).await?.is_none() {
        return Err(Marked::transient("no customer yet")
            .retry_after(Duration::from_hours(1))
            .into());
    }
    Ok(())
}

#[idempotent(key = "id", consumer = "customers", retain = "forever")]
async fn customer(tx: &mut Tx<'_, Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO effects (id) VALUES ($1)")
        .bind(&id)
        .execute(tx)
        .await?;
    Ok(())
}

/// Waits until the later message is held up, and then makes each retry due until the first message is a dead letter.
async fn use_up_the_attempts(pool: &PgPool) {
    until("the later message to be held up", async || {
        let entries = Filter::all().list(pool, 10).await.unwrap();
        entries.iter().any(|entry| entry.held_up_by.is_some())
    })
    .await;
    let actions = Actions::new(pool, "tests");
    until("the later message", async || {
        let failed = Filter::all().state(State::Failed);
        if let Ok(plan) = actions.plan_inbox(InboxAction::Run, &failed, 10).await {
            actions.apply_inbox(&plan).await.unwrap();
        }
        !effects(pool).await.is_empty()
    })
    .await;
}

#[tokio::test]
async fn the_first_warning_and_the_dead_letter_name_the_handler_that_is_held_up() {
    let (fixture, pool) = database().await;
    let inbox = Inbox::new(&pool, "tests");
    inbox.migrate().await.unwrap();
    let mut tx = idem::begin(&pool).await.unwrap();
    for topic in ["invoice", "customer"] {
        inbox
            .send(&mut tx, topic, Event::new(topic, &()).key("ann"))
            .await
            .unwrap();
    }
    tx.commit().await.unwrap();

    let log = tempfile::NamedTempFile::new().unwrap();
    // With only one subscriber, another test's thread could disable the event for all.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap());
    let _logging = tracing::subscriber::set_default(subscriber.finish());
    let service = service_on(&pool, fixture.name());
    let service = service.on("invoice", invoice).on("customer", customer);
    Box::pin(service.run_until(use_up_the_attempts(&pool))).await.unwrap();

    let log = std::fs::read_to_string(log.path()).unwrap();
    let warning = log.lines().find(|line| line.contains("a message has failed")).unwrap();
    let letters = letters(&pool).await;
    for text in [warning, &letters[0].letter.error] {
        for part in ["no customer yet", "holds up `customers`", "RowNotFound", "on_lagging"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
