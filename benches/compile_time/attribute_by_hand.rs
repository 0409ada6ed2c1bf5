//! The README's first program, without idem.

use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;

struct OrderPaid {
    id: String,
    amount: i64,
}

async fn credit(pool: &PgPool, event: &OrderPaid) -> sqlx::Result<Option<i64>> {
    let mut tx = pool.begin().await?;
    let claim = sqlx::query("INSERT INTO claims VALUES ($1) ON CONFLICT DO NOTHING").bind(&event.id);
    if claim.execute(&mut *tx).await?.rows_affected() == 0 {
        return Ok(None);
    }
    let update = sqlx::query_scalar("UPDATE account SET credits = credits + $1 RETURNING credits");
    let credits = update.bind(event.amount).fetch_one(&mut *tx).await?;
    tx.commit().await?;
    Ok(Some(credits))
}

#[tokio::main]
async fn main() -> sqlx::Result<()> {
    let pool = PgPoolOptions::new().max_connections(1).connect("postgres://").await?;
    let tables = "CREATE TABLE claims (id text PRIMARY KEY); CREATE TABLE account AS SELECT 0::bigint AS credits";
    sqlx::raw_sql(tables).execute(&pool).await?;

    let event = OrderPaid {
        id: "evt-1".into(),
        amount: 100,
    };
    assert_eq!(credit(&pool, &event).await?, Some(100));
    assert_eq!(credit(&pool, &event).await?, None);
    println!("delivered twice, credited once");
    Ok(())
}
