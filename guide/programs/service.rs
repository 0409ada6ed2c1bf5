//! The chapter on routing. It is only compiled; the suite `service` runs such services.
#![expect(dead_code, reason = "nothing runs this service")]

use idem::prelude::*;

#[derive(serde::Deserialize)]
struct Order { id: String, cents: i64 }

#[idempotent(key = "id", consumer = "orders")]
async fn placed(tx: &mut Tx<Postgres>, id: MessageId, Json(order): Json<Order>) -> anyhow::Result<()> {
    let insert = sqlx::query("INSERT INTO orders (id, cents) VALUES ($1, $2)");
    insert.bind(&order.id).bind(order.cents).execute(&mut *tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "order-audit")]
async fn audit(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO audit VALUES ($1)").bind(&id.0).execute(tx).await?;
    Ok(())
}

fn routes(pool: &sqlx::PgPool) -> Service<Postgres> {
    let service = Service::new(pool, "shop")
        .on("orders.placed", placed)
        .on("orders.#", audit)
        .ignore("newsletter.*");
    service.admin("127.0.0.1:9090")
}

async fn beside_your_server(service: Service<Postgres>, listener: tokio::net::TcpListener, router: axum::Router) -> anyhow::Result<()> {
    let server = axum::serve(listener, router).with_graceful_shutdown(your_signal());
    service.run_until(async { server.await.ok() }).await?;
    Ok(())
}

async fn your_signal() {
    std::future::pending::<()>().await;
}
