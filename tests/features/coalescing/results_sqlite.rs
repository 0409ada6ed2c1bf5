// What could change a result in a group on SQLite.

#[tokio::test]
async fn p18_a_handler_that_defers_foreign_keys_gets_a_transaction_of_its_own() {
    let scripts = [
        "PRAGMA defer_foreign_keys = ON",
        "INSERT INTO children VALUES (1)",
        "INSERT INTO parents VALUES (1)",
    ];
    let (world, page) = assert_same(&FAMILY.replace("DEFERRED", ""), &scripts).await;
    world.assert_refused(&page, "deferred", "defer_foreign_keys").await;
}
