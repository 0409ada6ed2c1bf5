use idem::Event;
use sqlx::PgPool;

async fn place(mut pool: PgPool, order: i64) -> Result<(), idem::Error> {
    idem::publish(&mut pool, Event::new("orders.placed", &order)).await?;
    Ok(())
}

fn main() {}
