//! An effect's write takes several round trips in one transaction, and its future may be dropped between any two.

use std::future::poll_fn;
use std::task::Poll;

use idem_tests::Proxy;
use sqlx::Connection as _;

use super::world::*;

#[tokio::test]
async fn p5_cancelling_an_external_call_leaves_no_open_transaction_on_the_callers_connection() {
    let world = World::new(Once).await;
    // With the delay, the future waits for each answer.
    let proxy = Proxy::start(WIRE.unwrap(), &world.fixture.url, Duration::from_millis(1)).await;
    let mut conn = Conn::connect(&proxy.url(&world.fixture.url)).await.unwrap();
    for polls in 1.. {
        let id = format!("m{polls}");
        let effect = Effect::new("charge", ONCE, &(), async |_| Ok::<_, idem::effects::Failed>(1));
        let delivery = Delivery::of("billing", id.as_str());
        let mut call = Box::pin(delivery.effect(&mut conn, effect));
        let mut left = polls;
        let has_ended = poll_fn(|context| {
            left -= 1;
            match call.as_mut().poll(context) {
                Poll::Ready(result) => Poll::Ready(result.map(|_| true).unwrap()),
                Poll::Pending if left == 0 => Poll::Ready(false),
                Poll::Pending => Poll::Pending,
            }
        });
        let has_ended = has_ended.await;
        drop(call);
        let in_transaction = sqlx::raw_sql("SELECT 1 WHERE now() <> statement_timestamp()");
        assert!(in_transaction.fetch_all(&mut conn).await.unwrap().is_empty(), "{polls}");
        if has_ended {
            break;
        }
    }
}
