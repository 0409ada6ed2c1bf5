//! Another program holds SQLite's write lock between two handlers of one message.

use std::time::Duration;

use idem_consume::service::Call;
use sqlx::Connection as _;

use super::world::{Running, World, book, mail};

#[tokio::test]
async fn p19_a_handler_that_a_busy_writer_has_locked_out_is_not_overtaken_by_the_next() {
    let world = World::new().await;
    let url = world.fixture.url.clone();
    let script = world.script.clone();

    // The first call of all finds the lock held, for longer than it waits.
    let service = world
        .short_form()
        .on("paid", book)
        .on("paid", mail)
        .around(move |call: Call| {
            let is_first = script.count("call") == 0;
            script.note("call");
            let url = url.clone();
            async move {
                if !is_first {
                    return call.run().await;
                }
                let mut writer = sqlx::SqliteConnection::connect(&url).await.unwrap();
                sqlx::raw_sql("BEGIN IMMEDIATE").execute(&mut writer).await.unwrap();
                let result = tokio::time::timeout(Duration::from_mins(1), call.run()).await;
                writer.close().await.unwrap();
                result.unwrap()
            }
        });
    let running = Running::start(service);
    world.send("paid", ["1"]).await;
    world.until_applied("", 2).await;
    world.finish([running]).await;
    assert_eq!(world.applied("").await, ["book 1", "mail 1"]);
}
