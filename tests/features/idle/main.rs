//! What an idle service costs its database, and that it still notices work.
//!
//! The databases go through the same steps together, because a message in one would wake the loops of all.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]
#![allow(clippy::duplicate_mod, reason = "the service is compiled once for each database")]

use std::time::{Duration, Instant};

use idem_tests::consuming::setting;
use tokio::time::sleep;

#[path = "."]
mod postgres {
    type Db = sqlx::Postgres;
    const WIRE: Option<idem_tests::Wire> = Some(idem_tests::Wire::Postgres);
    pub(crate) mod shop;
}

#[path = "."]
mod mysql {
    type Db = sqlx::MySql;
    const WIRE: Option<idem_tests::Wire> = Some(idem_tests::Wire::MySql);
    pub(crate) mod shop;
}

#[path = "."]
mod sqlite {
    type Db = sqlx::Sqlite;
    const WIRE: Option<idem_tests::Wire> = None;
    pub(crate) mod shop;
}

/// The loops need ten seconds without work before they rest.
const UNTIL_IDLE: Duration = Duration::from_secs(14);

/// `IDEM_IDLE` is the number of seconds to measure. The default covers the work that is due every two minutes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_service_keeps_to_its_budget_and_still_notices_what_other_processes_write() {
    let (on_postgres, on_mysql, on_sqlite) = tokio::join!(
        Box::pin(postgres::shop::Shop::start()),
        Box::pin(mysql::shop::Shop::start()),
        Box::pin(sqlite::shop::Shop::start()),
    );
    sleep(UNTIL_IDLE).await;

    let began = Instant::now();
    tokio::join!(on_postgres.meter(), on_mysql.meter(), on_sqlite.meter());
    sleep(Duration::from_secs(setting("IDEM_IDLE", 120))).await;
    let after = tokio::join!(on_postgres.meter(), on_mysql.meter(), on_sqlite.meter());
    let seconds = began.elapsed().as_secs_f64();
    let per_second = |count: usize| f64::from(u32::try_from(count).unwrap()) / seconds;
    let mut is_within_budget = true;
    for (name, cost) in [("PostgreSQL", after.0), ("MySQL", after.1)] {
        let transactions = per_second(cost.transactions);
        let megabytes = per_second(cost.bytes) * 86_400.0 / 1e6;
        println!("{name}: {transactions:.2} transactions a second, {megabytes:.0} MB a day");
        is_within_budget &= transactions <= 1.5 && megabytes <= 150.0;
    }
    let megabytes = per_second(after.2.bytes) * 3600.0 / 1e6;
    println!("SQLite: {megabytes:.1} MB written an hour");
    assert!(is_within_budget && megabytes <= 15.0);

    tokio::join!(
        Box::pin(on_postgres.notices_others()),
        Box::pin(on_mysql.notices_others()),
        Box::pin(on_sqlite.notices_others()),
    );
}

/// What has been counted. On SQLite, `bytes` is what has been written.
struct Cost {
    transactions: usize,
    bytes: usize,
}
