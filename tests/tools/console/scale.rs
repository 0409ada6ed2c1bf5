//! Measures each page on a large store, and the load of an open overview. It takes some minutes and 3 GB of disk:
//!
//! ```text
//! ./test.sh cargo test --workspace --all-features --test console -- --ignored --nocapture scale
//! ```
//!
//! `IDEM_SCALE_URL` names a database that is filled only once, and kept. Nothing else may use the server's database
//! meanwhile, since the load is read from `pg_stat_database`.

use std::time::{Duration, Instant};

use idem::{DeadLetters, Outbox};
use idem_console::Console;
use idem_tests::Fixture;
use sqlx::{PgPool, Postgres};

use crate::http::Site;

const PAGES: &str = "/ /letters /letters?consumer=mail /letters?consumer=billing&group=group0-1 /letters?state=replay \
    /letters?within=1 /letters?up_to=500000&after=490000 /letters/500001 /letters/500001/correct /letters/replay?all=1 \
    /letters/drop?all=1 /letters/drop?consumer=shipping&group=group19-1 /effects /effects?status=uncertain \
    /effects/00000000000000000000000100 /effects/00000000000000000000000100/settle?as=done /outbox /outbox?state=dead \
    /outbox?state=refused /outbox?state=waiting /outbox?state=later /outbox?state=sent /outbox?key=order-7 \
    /outbox?topic=none /outbox?state=sent&key=order-7 /outbox/500000 /outbox/drop?all=1 /outbox/resend?all=1 \
    /message?id=evt-01000000 /message?id=bad-77 /message?id=c4ca4238-a0b9-2382-0dcc-509a6f75849b";

#[tokio::test]
#[ignore = "a measurement"]
async fn measures_page_times_and_database_load_with_large_tables() {
    let fixture = Fixture::<Postgres>::new().await;
    let url = std::env::var("IDEM_SCALE_URL").unwrap_or_else(|_| fixture.url.clone());
    let pool = PgPool::connect(&url).await.unwrap();
    fill(&pool).await;
    let site = Site::of(Console::new(&pool)).await;
    println!("median ms, slowest ms, page");
    for page in PAGES.split_whitespace().rev() {
        let mut times = Vec::new();
        for _ in 0..5 {
            let began = Instant::now();
            site.get(page).await.has(200, &[]);
            times.push(began.elapsed().as_millis());
        }
        times.sort_unstable();
        println!("{:6} {:6}  {page}", times[2], times[4]);
    }
    site.wait_for("/", "id=\"doctor\"").await;
    let before = busy_seconds(&pool).await;
    let began = Instant::now();
    while began.elapsed() < Duration::from_mins(2) {
        site.get("/").await.has(200, &[]);
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    let share = (busy_seconds(&pool).await - before) / began.elapsed().as_secs_f64();
    println!(
        "an open overview keeps one connection busy for {:.2} % of the time",
        share * 100.0
    );
}

async fn fill(pool: &PgPool) {
    DeadLetters::new(pool).migrate().await.unwrap();
    Outbox::new(pool).migrate().await.unwrap();
    if Outbox::new(pool).last_position(false).await.unwrap() == 0 {
        sqlx::raw_sql(include_str!("scale.sql")).execute(pool).await.unwrap();
        sqlx::raw_sql("VACUUM ANALYZE").execute(pool).await.unwrap();
    }
}

async fn busy_seconds(pool: &PgPool) -> f64 {
    // An idle session reports its figures within ten seconds.
    tokio::time::sleep(Duration::from_secs(11)).await;
    let query =
        sqlx::query_scalar("SELECT active_time / 1000 FROM pg_stat_database WHERE datname = current_database()");
    query.fetch_one(pool).await.unwrap()
}
