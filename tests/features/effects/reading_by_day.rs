//! A skip whose claim is in the table by days, where the ledger's statements do not see it.

use std::time::SystemTime;

use super::world::*;

#[idempotent(key = "id", consumer = "billing", allow_shared_consumer, time = "sent_at", retain = "7d", redelivery = "1d")]
async fn remind(
    #[tx] tx: &mut Conn,
    (id, sent_at): (&str, SystemTime),
    (due, bank, brake): (Option<u32>, &Bank, &Bank),
    #[effect(via = KEYED, call = brake.charge(key, 1))] _first: usize,
    #[effect(via = KEYED, read = async { anyhow::Ok(due) }, call = bank.charge(key, *request))] charge: Option<usize>,
) -> sqlx::Result<usize> {
    receipt(tx, charge.unwrap_or(0), SUCCEED).await
}

/// The first effect holds the rival up after it has found its claim fresh.
#[tokio::test]
async fn p13_with_daily_partitions_a_duplicate_makes_no_call_once_another_delivery_commits_without_one() {
    let world = World::new(Keyed).await;
    let bank = Bank::default();
    let message = ("m1", SystemTime::now());
    idem::retention::Days::new(&world.pool).create().await.unwrap();
    let deliver = async |due| end(Box::pin(remind(&world.pool, message, (due, &bank, &world.bank))).await);
    let rival = world.hold(Step::DelayAnswer, deliver(Some(5))).await;
    world.pass(LEASE).await;
    assert_eq!((deliver(None).await, rival.await), (Charged(0), Duplicate));
    assert_eq!(bank.calls(), []);
}
