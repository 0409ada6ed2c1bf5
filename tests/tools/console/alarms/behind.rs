//! Messages that have long been behind earlier ones of their key are named, unless they are meant to wait.

use std::time::Duration;

use idem::error::Marked;
use idem::prelude::*;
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
