use axum::Json;

#[derive(serde::Deserialize)]
struct Order {
    id: String,
}

#[idem::idempotent(each = "order in orders", key = "order.id", consumer = "billing")]
async fn book(_tx: &mut sqlx::PgConnection, orders: Json<Vec<Order>>) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
