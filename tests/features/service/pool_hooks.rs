//! A pool's hook that takes a tenant from a task-local, which the service's `around` hook sets.

use super::*;

tokio::task_local! {
    static TENANT: String;
}

#[idempotent(key = "id", consumer = "tenants", retain = "forever")]
async fn note_tenant(tx: &mut sqlx::PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    let insert = "INSERT INTO effects (id) VALUES ($1 || ' as ' || coalesce(current_setting('app.tenant', true), ''))";
    sqlx::query(insert).bind(&id).execute(tx).await.map(drop)
}

async fn set_tenant(conn: &mut sqlx::PgConnection) -> sqlx::Result<()> {
    if let Ok(tenant) = TENANT.try_with(String::clone) {
        let set = sqlx::query("SELECT set_config('app.tenant', $1, false)");
        set.bind(tenant).execute(conn).await?;
    }
    Ok(())
}

#[tokio::test]
async fn p18_each_delivery_gets_its_own_tenant_from_the_pools_hook_even_if_the_first_message_had_none() {
    let mut test = Test::new().await;
    test.pool = test
        .fixture
        .options(5)
        .after_connect(|conn, _| Box::pin(set_tenant(conn)))
        .before_acquire(|conn, _| Box::pin(async { set_tenant(conn).await.map(|()| true) }))
        .connect(&test.fixture.url)
        .await
        .unwrap();
    let service = test.service(test.consumer().on("#", note_tenant));
    let running = Running::start(service.around(async |call| match call.message().id().to_owned() {
        id if id == "first" => call.run().await,
        id => TENANT.scope(id, call.run()).await,
    }));
    test.send("paid", "first", "");
    test.broker.settled().await;

    let ids = test.send_all("t", 50);
    test.broker.settled().await;
    running.stop().await;
    let expected: Vec<String> = ids.iter().map(|id| format!("{id} as {id}")).collect();
    assert_eq!(test.sorted_effects().await[1..], expected);
}
