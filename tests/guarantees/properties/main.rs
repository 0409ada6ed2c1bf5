//! What holds for every input, tested with random ones: keys, durations, days, stored values, fingerprints. Failing
//! inputs are kept in `properties/*.proptest-regressions`, and tried first from then on.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod fingerprints;
mod keys;
mod parts;
mod spans;
mod times;
mod values;

use proptest::prelude::*;
use sqlx::sqlite::SqlitePoolOptions;

/// The number of cases. Each suite runs in a few seconds.
fn cases(cases: u32) -> ProptestConfig {
    ProptestConfig::with_cases(cases)
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
}

/// An empty in-memory database with the table of claims.
async fn sqlite() -> sqlx::SqlitePool {
    let options = SqlitePoolOptions::new().max_connections(1);
    let pool = options.connect("sqlite::memory:").await.unwrap();
    idem::migrate(&pool).await.unwrap();
    pool
}

/// Unusual text: separators, escapes, NUL, characters that databases fold, trim or normalize, and any others.
fn text(longest: usize) -> impl Strategy<Value = String> {
    let odd: Vec<char> = "||\\\\ab\tAß\u{301} \u{1F600}ﬁ'\"%;-\n0".chars().collect();
    let character = prop_oneof![
        8 => prop::sample::select(odd),
        2 => any::<char>(),
    ];
    prop::collection::vec(character, 0..=longest).prop_map(String::from_iter)
}
