//! Letters of a closure with several handlers, and those that the loop makes.

use idem::failures::Filter;
use idem::{DeadLetters, Outcome, idempotent};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Message};
use idem_tests::consuming::{database, effects, letters};
use sqlx::{PgConnection, PgPool, Postgres};

use crate::{Act, perform, settled};

#[idempotent(key = "id", consumer = "invoices", attempts = 3)]
async fn bill(tx: &mut PgConnection, id: &str, broken: &str) -> anyhow::Result<()> {
    anyhow::ensure!(broken != "bill", "no account");
    perform(tx, "billed", Act::Pay).await
}

#[idempotent(key = "id", consumer = "parcels")]
async fn ship(tx: &mut PgConnection, id: &str, broken: &str) -> anyhow::Result<()> {
    anyhow::ensure!(broken != "ship", "no address");
    perform(tx, "shipped", Act::Pay).await
}

async fn handle(message: Message<Postgres>, broken: &str) -> anyhow::Result<Outcome<()>> {
    anyhow::ensure!(broken != "decode", "unknown event type");
    let _ = bill(message.source(), message.id(), broken).await?;
    ship(message.source(), message.id(), broken).await
}

async fn replay(pool: &PgPool, broken: &'static str) -> u64 {
    let marked = DeadLetters::new(pool).replay(&Filter::all().key("m1")).await;
    assert_eq!(marked.unwrap(), 1);
    let mut worker = DeadLetters::worker(pool);
    for consumer in ["orders", "invoices"] {
        worker = worker.on(consumer, move |letter| async move {
            handle(Message::of_letter(&letter)?, broken).await
        });
    }
    worker.run_once().await.unwrap().done
}

#[tokio::test]
async fn p15_a_replayed_dead_letter_is_kept_until_all_of_its_handlers_succeed() {
    for broken in ["bill", "decode", "ship"] {
        let (_database, pool) = database().await;
        let broker = InMemory::new();
        broker.publish("m1", "");
        Consumer::new("orders", broker.clone(), Id::Producer)
            .run(&pool, settled(&broker), move |message| handle(message, broken))
            .await
            .unwrap();
        assert_eq!((replay(&pool, "ship").await, letters(&pool).await.len()), (0, 1));
        assert_eq!((replay(&pool, "").await, letters(&pool).await.len()), (1, 0));
        assert_eq!(effects(&pool).await, ["billed", "shipped"]);
    }
}
