//! Calls that are cut off neither fill the server with sessions, nor keep their caller waiting.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use futures_util::future::join_all;
use idem::failures::Filter;
use idem::{Claimed, DeadLetters, Received, idempotent};
use idem_tests::Fixture;
use sqlx::Pool;
use tokio::time::timeout;

use super::{Conn, Db, SESSIONS, SLOW};

async fn database(connections: u32) -> (Fixture<Db>, Pool<Db>) {
    let fixture = Fixture::<Db>::new().await;
    let pool = fixture.pool(connections).await;
    DeadLetters::new(&pool).migrate().await.unwrap();
    (fixture, pool)
}

#[tokio::test]
async fn p23_callers_that_keep_timing_out_in_their_claims_leave_at_most_three_times_the_pool_on_the_server() {
    let (fixture, pool) = database(10).await;
    let others = fixture.pool(2).await;
    let Claimed::Fresh(rival) = idem::claim(&others, "waits", "a").await.unwrap() else {
        panic!("the message is new");
    };

    let mut most: i64 = 0;
    for _ in 0..10 {
        let calls = (0..10).map(|_| timeout(Duration::from_millis(500), idem::claim(&pool, "waits", "a")));
        assert!(join_all(calls).await.iter().all(Result::is_err));
        most = most.max(sqlx::query_scalar(SESSIONS).fetch_one(&others).await.unwrap());
    }
    assert!(most <= 30, "{most} sessions");

    rival.commit().await.unwrap();
    assert!(matches!(idem::claim(&pool, "waits", "a").await, Ok(Claimed::Duplicate)));
}

#[idempotent(key = "id", consumer = "impatient", attempts = 2)]
async fn impatient(#[tx] tx: &mut Conn, id: &str) -> anyhow::Result<()> {
    let query = timeout(Duration::from_millis(200), sqlx::raw_sql(SLOW).execute(tx)).await;
    query.map_err(idem::error::Marked::declined)??;
    Ok(())
}

#[tokio::test]
async fn p5_a_body_that_gives_up_on_its_query_returns_its_error_and_uses_up_an_attempt() {
    let (_fixture, pool) = database(1).await;
    let deliver = async || {
        let call = timeout(Duration::from_mins(1), impatient(Received::new("{}").on(&pool), "a"));
        call.await.unwrap().unwrap_err()
    };
    assert_eq!(deliver().await.to_string(), "deadline has elapsed");
    deliver().await;
    let letters = DeadLetters::new(&pool).list(&Filter::all(), 9).await.unwrap();
    assert_eq!(letters.iter().map(|letter| letter.attempts).collect::<Vec<_>>(), [2]);
}

/// sqlx itself panics then, which is all that a caller has to expect.
#[test]
fn p5_a_call_that_is_dropped_outside_a_runtime_does_not_abort_the_process() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (_fixture, pool) = runtime.block_on(database(2));
    let claim = runtime.block_on(idem::claim(&pool, "dropped", "a")).unwrap();
    catch_unwind(AssertUnwindSafe(|| drop(claim))).ok();
    runtime.block_on(async {
        assert!(matches!(
            idem::claim(&pool, "dropped", "a").await,
            Ok(Claimed::Fresh(_))
        ));
    });
}
