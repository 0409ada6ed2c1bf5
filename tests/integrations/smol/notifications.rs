//! A notification needs a task, which the runtime only starts if it has found out that sqlx can spawn one.

use idem_runtime::Event;
use idem_runtime::inbox::Queue;
use sqlx::postgres::{PgConnectOptions, PgListener};
use sqlx::{AssertSqlSafe, Executor as _, PgPool};

/// Sends messages until one of them causes a notification. One is given up if no connection is idle in time.
async fn is_notified(pool: &PgPool, inbox: &str) -> bool {
    let queue = Queue::new(pool, inbox);
    queue.migrate().await.unwrap();
    let mut listener = PgListener::connect_with(pool).await.unwrap();
    listener.listen("idem_inbox").await.unwrap();
    for _ in 0..100 {
        let mut tx = pool.begin().await.unwrap();
        queue.send(&mut tx, "a", Event::new("job", &())).await.unwrap();
        tx.commit().await.unwrap();
        queue.until_notified().await;

        listener.execute("SELECT 1").await.unwrap();
        while let Some(notification) = listener.next_buffered() {
            if notification.payload().contains(inbox) {
                return true;
            }
        }
    }
    false
}

#[test]
fn p11_a_message_that_is_sent_on_smol_causes_a_notification() {
    smol::block_on(async {
        let server: PgConnectOptions = std::env::var("IDEM_TEST_POSTGRES").unwrap().parse().unwrap();
        let schema = format!("smol_{}", std::process::id());
        let pool = PgPool::connect_lazy_with(server.options([("search_path", &schema)]));
        let create = AssertSqlSafe(format!("CREATE SCHEMA {schema}"));
        pool.execute(create).await.unwrap();

        let is_notified = is_notified(&pool, &schema).await;
        let drop = AssertSqlSafe(format!("DROP SCHEMA {schema} CASCADE"));
        pool.execute(drop).await.unwrap();
        assert!(is_notified);
    });
}
