//! The database behind a consumer's loop, for the suites `in_memory` and `consumers`.

use std::time::{Duration, Instant};

use idem::DeadLetters;
use idem::failures::{Contents, Filter};
use sqlx::{PgPool, Postgres};

use crate::Fixture;

/// Waits for a condition, at most `IDEM_PATIENCE` seconds.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !holds().await {
        assert!(
            start.elapsed() < Duration::from_secs(setting("IDEM_PATIENCE", 180)),
            "waited for {what}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The number in an environment variable.
#[must_use]
pub fn setting(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |value| value.parse().expect(variable))
}

/// A database with the library's tables and a table of effects.
pub async fn database() -> (Fixture<Postgres>, PgPool) {
    let database = Fixture::<Postgres>::new().await;
    let pool = database.pool(4).await;
    DeadLetters::new(&pool).migrate().await.unwrap();
    let table = "CREATE TABLE effects (number bigserial, id text NOT NULL)";
    sqlx::raw_sql(table).execute(&pool).await.unwrap();
    (database, pool)
}

/// The ids of the messages that took effect, in that order.
pub async fn effects(pool: &PgPool) -> Vec<String> {
    sqlx::query_scalar("SELECT id FROM effects ORDER BY number")
        .fetch_all(pool)
        .await
        .unwrap()
}

/// All dead letters.
pub async fn letters(pool: &PgPool) -> Vec<Contents> {
    let table = DeadLetters::new(pool);
    let mut letters = Vec::new();
    for letter in table.list(&Filter::all(), 10_000).await.unwrap() {
        letters.push(table.show(letter.id).await.unwrap().unwrap());
    }
    letters
}

/// A service in the namespace `tests`, which may run beside those of other tests. `store` has to be unique.
pub fn service_on<DB: idem::Backend>(pool: &sqlx::Pool<DB>, store: &str) -> idem_consume::Service<DB> {
    let service = idem_consume::Service::new(pool, "tests").tenant(&idem::Tenant::new(store).unwrap());
    service.waive("durability").waive("tenants")
}
