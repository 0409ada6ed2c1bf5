//! "Started" is an INSERT that reads the claims. Under REPEATABLE READ, MySQL's default, that read would lock them and
//! the gaps between them.

use sqlx::{Connection as _, Executor as _};

use super::costs::plain;
use super::world::*;

#[tokio::test]
async fn an_external_call_can_start_while_its_message_has_an_uncommitted_claim() {
    let world = World::new(Once).await;
    let other = world.fixture.pool(1).await;
    let _running = idem::claim(&other, "billing", "m1").await.unwrap();
    drop(world.hold(Step::DelayRequest, world.deliver()).await);
}

#[tokio::test]
async fn recording_the_start_of_an_external_call_does_not_block_other_messages() {
    let world = World::new(Once).await;
    // Keeps "started" open after it has read the claims.
    world
        .run(
            "CREATE TRIGGER pause AFTER INSERT ON idem_effects FOR EACH ROW \
             DO GET_LOCK(CONCAT(DATABASE(), '.paused'), 0), GET_LOCK(DATABASE(), 600)",
        )
        .await;
    let mut other = Conn::connect(&world.fixture.url).await.unwrap();
    other.execute("DO GET_LOCK(DATABASE(), 0)").await.unwrap();
    let neighbour = async {
        let paused = "SELECT 1 FROM DUAL WHERE IS_USED_LOCK(CONCAT(DATABASE(), '.paused'))";
        while other.fetch_all(paused).await.unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let ended = end(plain(&mut other, "m2").await);
        other.execute("DO RELEASE_LOCK(DATABASE())").await.unwrap();
        ended
    };
    assert_eq!(tokio::join!(world.deliver(), neighbour), (Charged(1), Charged(0)));
}
