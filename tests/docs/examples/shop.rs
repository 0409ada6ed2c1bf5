//! Runs `examples/shop.rs` as its readers do, without a server.

use std::path::Path;
use std::process::Command;

use idem_tests::consuming::until;
use idem_tests::examples::{Process, build};
use sqlx::{Connection as _, SqliteConnection};

#[test]
fn each_paid_order_is_charged_and_projected_once() {
    let mut command = Command::new(build("shop"));
    let mut shop = Process::start(command.env("ADMIN", "127.0.0.1:0").env_remove("BROKER_URL"), "shop");
    idem_tests::examples::watch_the_shop(&mut shop);
}

/// The file's number for this query, or 0 while the shop has yet to create a table.
async fn number(file: &Path, select: &'static str) -> i64 {
    let Ok(mut conn) = SqliteConnection::connect(&format!("sqlite:{}", file.display())).await else {
        return 0;
    };
    sqlx::query_scalar(select).fetch_one(&mut conn).await.unwrap_or(0)
}

#[tokio::test]
async fn p19_the_shop_example_loses_no_order_when_its_process_is_killed() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("shop.db");
    let mut command = Command::new(build("shop"));
    command
        .env("ADMIN", "127.0.0.1:0")
        .env("SHOP_FILE", &file)
        .env_remove("BROKER_URL");
    let mut shop = Process::start(&mut command, "shop");
    shop.wait_for("a charge", |line| line.starts_with("charged "));
    shop.kill();

    // Each start places ten orders with a process id in their names, and pays eight.
    let mut shop = Process::start(&mut command, "shop");
    let shipped = "SELECT count(*) FROM orders WHERE id LIKE 'order-%-%' AND state = 'shipped'";
    let billed = "SELECT count(DISTINCT order_id) FROM receipts WHERE order_id LIKE 'order-%-%'";
    let is_done = async || number(&file, shipped).await == 16 && number(&file, billed).await == 16;
    until("both days' orders", is_done).await;
    shop.kill();
    assert_eq!(
        number(&file, "SELECT count(*) FROM receipts WHERE order_id LIKE 'order-%-%'").await,
        16
    );
}
