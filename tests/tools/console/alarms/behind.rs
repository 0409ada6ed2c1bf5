//! Messages that have long been behind earlier ones of their key are named, unless they are meant to wait.

use std::time::Duration;

use idem::error::Marked;
use idem::inbox::Filter;
use idem::operator::Actions;
use idem::prelude::*;
use idem::replicas::Replicas;
use idem_console::Concern;
use idem_tests::consuming::until;
use sqlx::Postgres;

use crate::stage::{Calls, Stage, export, pay, run};

#[idempotent(key = "id", consumer = "refunds", attempts = 3, retain = "forever")]
async fn refund(_: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    Err(Marked::transient("not yet").retry_after(Duration::from_hours(1)).into())
}

/// Sends twenty messages with one key, and waits until nearly all are behind the first: as copies for `handler`, or as
/// they were sent if that is empty. Returns what is named once they are six minutes old.
async fn named(stage: &Stage, service: Service<Postgres, Calls>, handler: &str) -> Vec<Concern> {
    let inbox = Inbox::new(&stage.pool, "jobs");
    let behind = async || {
        let mut concerns = stage.concerns().await;
        concerns.retain(|concern| concern.kind == "inbox_lag");
        concerns
    };
    let mut found = Vec::new();
    run(service, async |monitor| {
        let mut tx = idem::begin(&stage.pool).await.unwrap();
        for number in 0..20 {
            inbox
                .send(&mut tx, &format!("m-{number}"), Event::new("job", &()).key("ann"))
                .await
                .unwrap();
        }
        tx.commit().await.unwrap();
        until("the messages to line up", async || {
            let count =
                sqlx::query_scalar::<_, i64>("SELECT count(*) FROM idem_inbox WHERE due_at IS NULL AND handler = $1");
            count.bind(handler).fetch_one(&stage.pool).await.unwrap() >= 18
        })
        .await;
        assert_eq!(behind().await, []);

        let backdate = sqlx::raw_sql(
            "UPDATE idem_inbox SET waits_from = waits_from - 360000 WHERE message_id NOT IN ('m-0', 'm-1')",
        );
        backdate.execute(&stage.pool).await.unwrap();
        found = behind().await;
        assert!(monitor.health().is_healthy());
    })
    .await;
    found
}

#[tokio::test]
async fn p16_messages_behind_a_retry_are_named_after_five_minutes_unless_their_handler_lags() {
    let stage = Stage::new().await;
    let routes = Inbox::new(&stage.pool, "jobs").consumer().on("job", refund);
    let found = named(&stage, stage.service(routes), "refunds").await;
    assert!(
        matches!(&found[..], [one] if one.what.contains("`refunds`")),
        "{found:?}"
    );

    let stage = Stage::new().await;
    let routes = Inbox::new(&stage.pool, "jobs")
        .consumer()
        .on_lagging("job", refund)
        .on("pay", pay);
    assert_eq!(named(&stage, stage.service(routes), "refunds").await, []);
}

#[tokio::test]
async fn p16_a_backlog_of_one_key_is_named_after_five_minutes_unless_its_handler_has_a_rate() {
    let stage = Stage::new().await;
    let routes = Inbox::new(&stage.pool, "jobs").consumer().on("job", export);
    let found = named(&stage, stage.service(routes), "").await;
    assert!(matches!(&found[..], [one] if one.what.contains("`jobs`")), "{found:?}");

    let stage = Stage::new().await;
    let service = stage.service(Inbox::new(&stage.pool, "jobs").consumer().on("job", pay));
    assert_eq!(
        named(&stage, service.rate_of(pay, 1, Duration::from_hours(1)), "").await,
        []
    );
}

#[idempotent(key = "id", consumer = "downloads", attempts = 3, retain = "forever")]
async fn download(_: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    Err(Marked::snooze("not ready", Duration::from_hours(2)).into())
}

/// Sends a download with a payment behind it, and another with a timer behind it. Waits until both are held up.
async fn hold_up_a_payment_and_a_timer(stage: &Stage) {
    let download = || Event::new("download", &());
    let payment = || Event::new("pay", &());
    let messages = [
        ("d-1", download().key("ann")),
        ("p-1", payment().key("ann")),
        ("d-2", download().key("bob")),
        ("p-2", payment().key("bob").delay(Duration::ZERO)),
    ];
    let mut tx = idem::begin(&stage.pool).await.unwrap();
    let inbox = Inbox::new(&stage.pool, "jobs");
    inbox.send_all(&mut tx, messages).await.unwrap();
    tx.commit().await.unwrap();

    // Keep both from looking again, during which they would not be behind.
    until("both to be held up", async || {
        let postpone = "UPDATE idem_inbox SET due_at = due_at + 3600000 WHERE held_up_by IS NOT NULL AND leased_by = 0";
        sqlx::raw_sql(postpone).execute(&stage.pool).await.unwrap();
        let entries = Filter::all().list(&stage.pool, 10).await.unwrap();
        entries.iter().filter(|entry| entry.held_up_by.is_some()).count() == 2
    })
    .await;
}

async fn named_after_more_minutes(stage: &Stage, minutes: i64) -> Vec<Concern> {
    let backdate = sqlx::query("UPDATE idem_inbox SET waits_from = waits_from - $1").bind(minutes * 60_000);
    backdate.execute(&stage.pool).await.unwrap();
    let mut concerns = stage.concerns().await;
    concerns.retain(|concern| concern.kind == "inbox_lag");
    concerns
}

#[tokio::test]
async fn p16_messages_behind_a_snooze_are_named_after_an_hour_and_those_behind_a_pause_never() {
    let stage = Stage::new().await;
    let consumer = Inbox::new(&stage.pool, "jobs").consumer();
    let service = stage.service(consumer.on("download", download).on("pay", pay));
    run(service, async |monitor| {
        hold_up_a_payment_and_a_timer(&stage).await;
        assert_eq!(named_after_more_minutes(&stage, 50).await, []);
        let found = named_after_more_minutes(&stage, 11).await;
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(
            found.iter().all(|one| one.next_step.contains("keeps snoozing")),
            "{found:?}"
        );

        let process = &Replicas::read(&stage.pool).await.unwrap().processes[0];
        let actions = Actions::new(&stage.pool, "tests");
        actions.pause_handler(&process.service, "downloads", "").await.unwrap();
        assert_eq!(named_after_more_minutes(&stage, 600).await, []);
        assert!(monitor.health().is_healthy());
    })
    .await;
}
