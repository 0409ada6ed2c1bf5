//! What a drop relies on to spare the letters that have changed: the database's time, and a last look under the lock.

use idem::failures::Filter;
use idem::operator::Operator;
use sqlx::{Executor as _, MySql, Postgres};

use crate::store::Store;

#[tokio::test]
async fn a_drop_skips_a_dead_letter_that_is_concurrently_marked_for_replay() {
    const WAITS: &str = "SELECT 1 FROM pg_stat_activity WHERE $1 = ANY (pg_blocking_pids(pid))";
    let store = Store::<Postgres>::new().await;
    for key in ["a", "b"] {
        store.give_up(key, b"{}", "no account").await;
    }
    let mut holder = store.pool.begin().await.unwrap();
    let lock = sqlx::query_scalar("SELECT pg_backend_pid() FROM idem_dead_letters WHERE id = 1 FOR UPDATE");
    let pid: i32 = lock.fetch_one(&mut *holder).await.unwrap();
    let all = Filter::all();
    let (discarded, ()) = tokio::join!(store.letters.discard(&all), async {
        let is_waiting = async || {
            store
                .pool
                .fetch_optional(sqlx::query(WAITS).bind(pid))
                .await
                .unwrap()
                .is_some()
        };
        idem_tests::consuming::until("the drop waits", is_waiting).await;
        store.letters.replay(&Filter::all().ids([2])).await.unwrap();
        holder.rollback().await.unwrap();
    });
    assert_eq!(discarded.unwrap().letters, 1);
    assert_eq!(store.states().await, ["2 replay"]);
}

#[tokio::test]
async fn a_confirmation_pages_cutoff_time_is_utc_in_any_session_time_zone() {
    let fixture = idem_tests::Fixture::<MySql>::new().await;
    let pool = fixture.pool(1).await;
    let session = "SET time_zone = '+09:00', timestamp = 86400.25";
    pool.execute(session).await.unwrap();
    assert_eq!(Operator::new(&pool).now().await.unwrap(), "1970-01-02T00:00:00.250000Z");
}
