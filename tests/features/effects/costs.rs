//! What effects cost, counted on the wire.

use idem::Worker;
use idem_tests::{Proxy, Wire};

use super::world::*;

#[idempotent(key = "id", consumer = "billing", allow_shared_consumer, in_flight = "fail")]
pub(super) async fn plain(#[tx] tx: &mut Conn, id: &str) -> sqlx::Result<usize> {
    receipt(tx, 0, SUCCEED).await
}

#[idempotent(key = "id", consumer = "billing", allow_shared_consumer, in_flight = "fail")]
async fn twice(
    #[tx] tx: &mut Conn,
    id: &str,
    bank: &Bank,
    #[effect(via = ONCE, call = bank.charge(key, 1))] _fee: usize,
    #[effect(via = KEYED, call = bank.charge(key, 5), find = bank.find(key))] charge: usize,
) -> sqlx::Result<usize> {
    receipt(tx, charge, SUCCEED).await
}

/// The round trips of a write that stages its data first, on a connection without prepared statements.
const WRITE: usize = if matches!(WIRE, Some(Wire::Postgres)) { 4 } else { 2 };

/// How a delivery ended, its round trips, and its writes to the ledger.
async fn cost(proxy: &Proxy, delivery: impl Future<Output = sqlx::Result<Outcome<usize>>>) -> (End, usize, usize) {
    let _ = proxy.take();
    let ended = end(delivery.await);
    let (trips, statements) = proxy.take();
    let count = |write| statements.concat().matches(write).count();
    let writes = ["INTO idem_effects", "UPDATE idem_effects", "DELETE FROM idem_effects"];
    (ended, trips, writes.into_iter().map(count).sum())
}

/// A duplicate costs one write in total, and a handler without effects pays nothing.
#[tokio::test]
async fn an_external_call_adds_two_ledger_writes_to_a_new_message() {
    let world = World::new(Once).await;
    let proxy = Proxy::start(WIRE.unwrap(), &world.fixture.url, Duration::ZERO).await;
    let options = world.fixture.options(1).test_before_acquire(false);
    let mut worker = Worker::new(&options.connect(&proxy.url(&world.fixture.url)).await.unwrap());
    let bank = &world.bank;
    let order = (&world.bank, 5, SUCCEED);
    // Prepares the statements of a fresh message and of a duplicate.
    for id in ["warm", "warm", "warmer"] {
        let _ = plain(&mut worker, id).await.unwrap();
    }
    // The first effect also asks which store it is in.
    let _ = once(&mut worker, "warm", order).await.unwrap();

    let (_, fresh, _) = cost(&proxy, plain(&mut worker, "m1")).await;
    let one = cost(&proxy, Box::pin(once(&mut worker, "m2", order))).await;
    assert_eq!(one, (Charged(1), fresh + 2 * WRITE, 2));
    let two = cost(&proxy, Box::pin(twice(&mut worker, "m3", bank))).await;
    assert_eq!(two, (Charged(3), fresh + 4 * WRITE, 4));

    let _ = once(&world.pool, "m4", (bank, 5, FAIL)).await.unwrap_err();
    let stored = cost(&proxy, Box::pin(once(&mut worker, "m4", order))).await;
    assert_eq!(stored, (Charged(4), fresh + WRITE, 1), "the result is stored");

    // The one statement finds the claim, so it inserts nothing, and the second effect is not looked at.
    let duplicate = cost(&proxy, Box::pin(twice(&mut worker, "m1", bank))).await;
    assert_eq!(duplicate, (Duplicate, WRITE, 1));
    let rows = sqlx::query("SELECT 1 FROM idem_effects").fetch_all(&world.pool).await;
    assert_eq!(rows.unwrap().len(), 4);

    world.run("DROP TABLE idem_effects").await;
    let without = cost(&proxy, plain(&mut worker, "m5")).await;
    assert_eq!(
        without,
        (Charged(0), fresh, 0),
        "a handler without effects pays nothing"
    );
}

/// The pool pings a connection when it takes it back, and by default again when it lends it.
#[tokio::test]
async fn an_external_call_on_a_pool_costs_two_extra_pings_to_reacquire_the_connection() {
    let world = World::new(Once).await;
    let proxy = Proxy::start(WIRE.unwrap(), &world.fixture.url, Duration::ZERO).await;
    let pool = world
        .fixture
        .options(1)
        .connect(&proxy.url(&world.fixture.url))
        .await
        .unwrap();
    // Waits for the ping after the last delivery.
    let trips = async || {
        while pool.num_idle() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        proxy.take().0
    };
    let _ = plain(&pool, "warm").await.unwrap();
    trips().await;
    let _ = once(&pool, "warm", (&world.bank, 5, SUCCEED)).await.unwrap();
    trips().await;
    let _ = once(&pool, "warmer", (&world.bank, 5, SUCCEED)).await.unwrap();
    trips().await;
    let _ = plain(&pool, "m1").await.unwrap();
    let fresh = trips().await;
    let charged = end(once(&pool, "m2", (&world.bank, 5, SUCCEED)).await);
    // This connection has prepared statements, so on PostgreSQL each write takes one trip, and so does the read after it.
    let ledger = if WIRE == Some(Wire::Postgres) { 4 } else { 2 * WRITE };
    assert_eq!((charged, trips().await), (Charged(2), fresh + ledger + 2));
}
