struct Order {
    id: String,
    cents: i64,
}

#[idem::idempotent(key = "order.id", consumer = "billing", coalesce)]
async fn bill(tx: &mut sqlx::PgConnection, order: Order) -> sqlx::Result<()> {
    let insert = sqlx::query("INSERT INTO invoices VALUES ($1, $2)");
    insert.bind(order.id).bind(order.cents).execute(tx).await?;
    Ok(())
}

fn main() {}
