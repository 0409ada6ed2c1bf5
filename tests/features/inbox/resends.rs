//! A job that sends itself again.

use std::time::Duration;

use idem::{Event, Tx, idempotent};
use idem_consume::Inbox;
use idem_consume::service::{MessageId, State};
use idem_tests::consuming::until;

use super::Db;
use super::world::{Running, Script, World};

fn later(kind: &str) -> Event {
    Event::new(kind, &()).delay(Duration::from_hours(1))
}

/// Its id says how it sends itself again.
#[idempotent(key = "id", consumer = "polls")]
async fn poll(
    tx: &mut Tx<'_, Db>,
    id: MessageId,
    inbox: Inbox<Db>,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    match &*id.0 {
        "new id" => inbox.send(tx, "new id 2", later("poll")).await?,
        "new type" => inbox.send(tx, &id.0, later("other")).await?,
        "other inbox" => Inbox::new(inbox.pool(), "other").send(tx, &id.0, later("poll")).await?,
        _ => inbox.send(tx, &id.0, later("poll")).await?,
    }
    script.perform(tx, format!("poll {}", id.0)).await
}

#[idempotent(key = "(&id.0, 1)", consumer = "rounds")]
async fn by_round(
    tx: &mut Tx<'_, Db>,
    id: MessageId,
    inbox: Inbox<Db>,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    inbox.send(tx, &id.0, later("round")).await?;
    script.perform(tx, format!("poll {}", id.0)).await
}

#[idempotent(
    key = "id",
    version = "u32::from(id.0.is_ascii())",
    consumer = "versions",
    allow_shared_consumer
)]
async fn by_version(
    tx: &mut Tx<'_, Db>,
    id: MessageId,
    inbox: Inbox<Db>,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    inbox.send(tx, &id.0, later("version")).await?;
    script.perform(tx, format!("poll {}", id.0)).await
}

#[tokio::test]
async fn p18_a_job_that_sends_its_own_id_and_type_again_gets_a_warning_and_no_other_does() {
    let world = World::new().await;
    let service = world.short_form().on("poll", poll).on("round", by_round);
    let running = Running::start(service.on("version", by_version).ignore("other"));
    until("the start", async || running.monitor.health().is_healthy()).await;
    let warnings = || {
        running
            .monitor
            .health()
            .findings
            .into_iter()
            .filter(|finding| finding.contains("Marked::snooze"))
    };

    world.send("poll", ["new id", "new type", "other inbox"]).await;
    world.send("round", ["a"]).await;
    world.send("version", ["b"]).await;
    world.until_applied("poll", 5).await;
    assert_eq!(warnings().count(), 0);

    world.send("poll", ["itself", "itself too"]).await;
    world.until_applied("poll", 7).await;
    let [warning] = warnings().collect::<Vec<_>>().try_into().unwrap();
    assert!(warning.contains("`poll`") && warning.contains("a new id"), "{warning}");
    running.stop().await;
}

#[idempotent(key = "id", consumer = "forwards")]
async fn forward(tx: &mut Tx<'_, Db>, id: MessageId, inbox: Inbox<Db>) -> anyhow::Result<()> {
    Ok(inbox.send(tx, &id.0, Event::new("poll", &())).await?)
}

#[tokio::test]
async fn a_handler_that_forwards_another_inboxs_message_with_its_id_and_type_gets_no_warning() {
    let world = World::new().await;
    let other = Inbox::new(&world.pool, "other");
    let service = world.short_form().on("poll", poll);
    let running = Running::start(service.consume(other.consumer().on("poll", forward)));
    until("the start", async || running.monitor.health().is_healthy()).await;

    let mut tx = idem::begin(&world.pool).await.unwrap();
    other.send(&mut tx, "new id", Event::new("poll", &())).await.unwrap();
    tx.commit().await.unwrap();
    world.until_applied("poll", 1).await;
    let findings = running.monitor.health().findings.concat();
    assert!(!findings.contains("Marked::snooze"), "{findings}");
    running.stop().await;
}
