//! What only MySQL and MariaDB can get wrong.

use super::server::Server;

/// After a page split, another request's lock can cover the gap in which a new key belongs. The test reads the claim's
/// limit, since the length of a real wait would depend on the machine.
#[tokio::test]
async fn a_new_key_waits_briefly_for_a_lock_instead_of_getting_409() {
    let server = Server::start().await;
    let record_limit = "CREATE TABLE limits (seconds integer); \
        CREATE TRIGGER record_limit AFTER INSERT ON processed_messages \
        FOR EACH ROW INSERT INTO limits VALUES (@@innodb_lock_wait_timeout)";
    sqlx::raw_sql(record_limit).execute(&server.pool).await.unwrap();

    server.request("k1").send().await.assert_fresh(201);
    let limits = sqlx::query_scalar("SELECT seconds FROM limits").fetch_all(&server.pool);
    let limits: Vec<i32> = limits.await.unwrap();
    assert_eq!(limits, [1]);
}
