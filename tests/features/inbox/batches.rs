//! A batch handler under an order, fed by the inbox and by a broker.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use idem::{Tx, idempotent};
use idem_consume::inbox::Waiting;
use idem_consume::service::{Call, MessageId, State};
use idem_tests::consuming::until;

use super::Db;
use super::world::{Fault, Running, Script, World, assert_in_order};

const KEYS: usize = 12;
const EACH: usize = 5;

#[idempotent(
    each = "MessageId(id) in ids",
    key = "id",
    consumer = "batches",
    attempts = 5,
    retain = "forever"
)]
pub(super) async fn book_all(
    tx: &mut Tx<'_, Db>,
    ids: Vec<MessageId>,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    if ids.len() > 1 {
        script.note("a shared batch");
    }
    for MessageId(id) in ids {
        script.perform(tx, format!("book {id}")).await?;
    }
    Ok(())
}

#[tokio::test]
async fn p19_an_outage_for_one_message_of_a_batch_blocks_only_messages_with_its_key() {
    for world in World::both().await {
        let ids = (0..EACH).flat_map(|number| (0..KEYS).map(move |key| format!("k{key:02}/{number}")));
        world.send("book", ids).await;
        world.script.fail("book k03/2", Fault::Outage);
        world.script.fail("book", Fault::Hang);
        let begun = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&begun);
        let service = world.service(world.consumer(Waiting::new()).on("book", book_all));
        let running = Running::start(service.around(move |call: Call| {
            counted.fetch_add(1, SeqCst);
            call.run()
        }));
        until("a call for each key", async || begun.load(SeqCst) >= KEYS).await;
        world.script.fix_only("book");

        world.until_applied("book", KEYS * EACH - 3).await;
        assert_eq!(world.applied("book k03").await, ["book k03/0", "book k03/1"]);
        assert_ne!(world.script.count("a shared batch"), 0);

        world.script.fix();
        world.finish([running]).await;
        let applied = world.applied("book").await;
        assert_eq!(applied.len(), KEYS * EACH);
        assert_in_order(&applied);
    }
}
