//! Dead letters are replayed by processes that are killed and frozen, while claims are kept for one second, the pruner
//! runs, and late copies and new messages arrive. Every message has to take effect once.
//!
//! ```sh
//! IDEM_REPLAYS=100000 ./test.sh cargo test -p idem-tests --test replays -- postgres --nocapture
//! ```
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test that cannot go on fails")]

mod crew;
mod database;
mod traffic;

use std::time::Instant;

use idem::DeadLetters;
use idem::failures::Filter;
use idem_tests::Fixture;

use crew::Crew;
use database::Db;
use traffic::Traffic;

/// How many letters there are by default, and in each further round.
const FEW: i64 = 200;
const MOST_ROUNDS: u32 = 20;

#[tokio::test]
async fn interrupted_dead_letter_replays_take_effect_once_on_postgres() {
    Box::pin(run::<sqlx::Postgres>(
        "interrupted_dead_letter_replays_take_effect_once_on_postgres",
    ))
    .await;
}

#[tokio::test]
async fn interrupted_dead_letter_replays_take_effect_once_on_mysql() {
    Box::pin(run::<sqlx::MySql>(
        "interrupted_dead_letter_replays_take_effect_once_on_mysql",
    ))
    .await;
}

#[tokio::test]
async fn interrupted_dead_letter_replays_take_effect_once_on_sqlite() {
    Box::pin(run::<sqlx::Sqlite>(
        "interrupted_dead_letter_replays_take_effect_once_on_sqlite",
    ))
    .await;
}

async fn run<DB: Db>(test: &'static str) {
    crew::work_if_asked::<DB>().await;
    let fixture = Fixture::<DB>::new().await;
    let began = Instant::now();
    let pool = fixture.pool(6).await;
    database::create(&pool).await;
    let mut letters = 0..std::env::var("IDEM_REPLAYS").map_or(FEW, |number| number.parse().unwrap());
    let mut crew = Crew::start(test, &fixture.url, (letters.end / 8).clamp(1, 600));
    let traffic = Traffic::new(&pool);

    // Which races happen is chance, so rounds are added until all have.
    for round in 1.. {
        traffic.give_up(letters.clone()).await;
        println!("{test}: {} letters after {:.0?}", letters.end, began.elapsed());
        traffic.prune_after_retention().await;
        let marked = DeadLetters::new(&pool).replay(&Filter::all()).await.unwrap();
        assert_eq!(marked, (letters.end - letters.start).unsigned_abs());
        tokio::join!(crew.harm_until(&traffic.is_over), traffic.until_no_letter_is_left());

        let kept = "SELECT count(*) FROM processed_messages WHERE message_id LIKE 'letter%'";
        let pruned = letters.end - letters.start - DB::numbers(&pool, kept).await[0];
        let required = [
            ("kills", crew.kills),
            ("freezes", crew.freezes),
            ("replays begun again", crew.repeats),
            ("replayed claims pruned", pruned),
            ("late copies answered GivenUp", traffic.given_up.get()),
            ("late copies answered Duplicate", traffic.duplicates.get()),
            ("new messages", traffic.fresh.get()),
        ];
        let again = traffic.marked_again.get();
        let time = began.elapsed();
        println!("{test}: {required:?}, {again} marked again, after {time:.0?}");
        database::assert_applied_once(&pool, -traffic.fresh.get()..letters.end).await;
        if required.iter().all(|(_, count)| *count > 0) {
            break;
        }
        assert!(round < MOST_ROUNDS, "something never happened: {required:?}");
        letters = letters.end..letters.end + FEW;
    }

    // A worker that still has a letter in hand must not apply it, even without any claim in its way.
    traffic.prune_after_retention().await;
    crew.end().await;
    traffic.prune().await;
    database::assert_applied_once(&pool, -traffic.fresh.get()..letters.end).await;
    for table in ["idem_dead_letters", "processed_messages"] {
        let rows = DB::numbers(&pool, &format!("SELECT count(*) FROM {table}")).await;
        assert_eq!(rows, [0], "rows left in {table}");
    }
    println!("{test}: {} letters, 0 lost, 0 doubled, 0 left", letters.end);
}
