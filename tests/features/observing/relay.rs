//! Each event of a relay is in `monitoring/README.md`, and keeps hidden keys to itself.

use std::time::Duration;

use idem::Outbox;
use idem_tests::Picky;
use sqlx::{AssertSqlSafe, SqlitePool};
use tokio::time::timeout;

use crate::settings::{REFERENCE, in_own_process, read};
use crate::sqlite::events::set_up;
use crate::watch::{Fields, Watch};

#[tokio::test]
async fn hide_keys_removes_keys_from_the_relays_log_events() {
    in_own_process(async || {
        let (watch, _fixture, pool) = set_up().await;
        idem::observe::hide_keys();
        let mut events = crate::sqlite::outbox::provoke(&watch, &pool).await;
        events.push(hide_an_event(&watch, &pool).await);
        let reference = read(REFERENCE);
        for event in events {
            assert!(
                !event.contains_key("error") && !format!("{event:?}").contains("secret"),
                "{event:?}"
            );
            assert!(reference.contains(&format!("| `{}` |", event["message"])), "{event:?}");
        }
    })
    .await;
}

/// Writes an event behind a running relay's cursor, and waits for its sweep, which takes five seconds.
async fn hide_an_event(watch: &Watch, pool: &SqlitePool) -> Fields {
    let outbox = Outbox::new(pool);
    let publisher = Picky::refusing("");
    let insert = async |position: u32| {
        let insert = format!(
            "INSERT INTO outbox (position, id, aggregatetype, type, payload, key_hash, headers, published_at) \
             VALUES ({position}, 'id', 'orders', 'placed', x'00', 1, '{{}}', unixepoch() * 1000)"
        );
        sqlx::raw_sql(AssertSqlSafe(insert)).execute(pool).await.unwrap();
    };
    let sent = async |count: usize| {
        while publisher.payloads().len() < count {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    insert(100).await;
    let relay = outbox.relay(&publisher);
    let run = relay.run(async {
        sent(1).await;
        insert(50).await;
        sent(2).await;
    });
    // On a slow machine, sweeps are further apart.
    timeout(Duration::from_mins(10), run).await.unwrap().unwrap();
    let [event] = watch.take("idem").try_into().unwrap();
    assert_eq!(
        [&event["level"], &event["message"]],
        ["WARN", "events found behind the relay's position"]
    );
    event
}
