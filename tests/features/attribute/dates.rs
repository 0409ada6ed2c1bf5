//! Dates in keys.

use idem::idempotent;
use sqlx::PgConnection;

use crate::{committed, database, increment};

#[idempotent(key = "(account, day)", consumer = "dates", allow_shared_consumer)]
async fn with_chrono(tx: &mut PgConnection, account: u32, day: chrono::NaiveDate) -> sqlx::Result<()> {
    increment(tx).await
}

#[idempotent(key = "(account, day)", consumer = "dates", allow_shared_consumer)]
async fn with_time(tx: &mut PgConnection, account: u32, day: time::Date) -> sqlx::Result<()> {
    increment(tx).await
}

#[tokio::test]
async fn p7_the_dates_of_chrono_and_time_are_stored_as_the_same_text() {
    let (_fixture, pool) = database().await;
    let of_chrono = chrono::NaiveDate::from_ymd_opt(2027, 1, 9).unwrap();
    let of_time = time::Date::from_calendar_date(2027, time::Month::January, 9).unwrap();
    let next_day = of_time.next_day().unwrap();

    assert!(with_chrono(&pool, 7, of_chrono).await.unwrap().is_processed());
    assert!(with_time(&pool, 7, of_time).await.unwrap().is_duplicate());
    assert!(with_time(&pool, 7, next_day).await.unwrap().is_processed());

    let keys = sqlx::query_scalar("SELECT message_id FROM processed_messages ORDER BY 1");
    let keys: Vec<String> = keys.fetch_all(&pool).await.unwrap();
    assert_eq!(keys, ["7|2027-01-09", "7|2027-01-10"]);
    assert_eq!(committed(&pool).await, 2);
}
