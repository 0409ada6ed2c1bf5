//! Random programs on real databases, and a model that says what must be there.
//!
//! A program is a sequence of deliveries on a pool, on connections held by the caller, and in the caller's
//! transactions. Their bodies write, set savepoints, nest transactions, deliver, drop errors, copy, fail and panic, and
//! any of it may be dropped at any poll. After each operation, what another connection sees is compared with the model:
//! an acknowledged message takes effect once, whole and from one attempt; nothing is left of a failed attempt; every
//! connection of the pool is in step, in no transaction, and its session is unchanged. At the end, every message is
//! redelivered until it is done. Nothing may hang.
//!
//! ```sh
//! IDEM_TEST_PROGRAMS=5000 ./test.sh cargo test -p idem-tests --test programs      # 5000 random programs per database
//! IDEM_TEST_SEED=17 ./test.sh cargo test -p idem-tests --test programs postgres   # repeats one seed
//! IDEM_TEST_FAULTS=10 ./test.sh cargo test -p idem-tests --test programs          # continues after up to 10 faults
//! ```
//!
//! A failing program is printed with its seed, and reduced by dropping operations. The program fixes at which poll a
//! future is dropped, but what has happened by then also depends on timing, so a single seed runs twenty times, or as
//! often as `IDEM_TEST_PROGRAMS` says.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]
#![allow(clippy::duplicate_mod, reason = "what runs a program is compiled for each database")]

mod generate;
mod model;
mod program;
mod shrink;

// With `#[path]`, each database finds its modules in this folder, so all three compile the same files.
#[path = "mysql.rs"]
mod mysql;
#[path = "postgres.rs"]
mod postgres;
#[path = "sqlite.rs"]
mod sqlite;

use std::time::{Duration, Instant, SystemTime};

/// Later seeds that have found a fault.
const FOUND: [u64; 6] = [
    1_798_155_500_093_524,
    1_798_155_564_195_054,
    1_798_155_564_195_131,
    1_798_155_564_195_250,
    1_798_170_963_561_690,
    1_798_934_663_113_422,
];

/// How long a failing program is reduced.
const SHRINKING: Duration = Duration::from_secs(40);

fn variable(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name}: a number")))
}

/// Whether this is the oldest sqlx that the workspace accepts, selected by `.ci/oldest`.
fn is_on_sqlx(version: &str) -> bool {
    std::env::var("IDEM_TEST_SQLX").is_ok_and(|oldest| oldest == version)
}

/// The seeds of this run: the fixed ones, the requested number of new ones, or a single one to repeat.
fn seeds(fixed: u64) -> Vec<u64> {
    if let Some(seed) = variable("IDEM_TEST_SEED") {
        let times = variable("IDEM_TEST_PROGRAMS").unwrap_or(20);
        return (0..times).map(|_| seed).collect();
    }
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let random = u64::try_from(now.unwrap().as_micros()).unwrap();
    match variable("IDEM_TEST_PROGRAMS") {
        Some(programs) => (0..programs).map(|number| random + number).collect(),
        None => (0..fixed).chain(FOUND).collect(),
    }
}

/// The program without what its failure does not need, and how it fails.
async fn smallest(
    mut program: program::Program,
    mut fails: impl AsyncFnMut(&program::Program) -> Option<String>,
) -> (program::Program, Option<String>) {
    let started = Instant::now();
    let mut last = None;
    'smaller: loop {
        for smaller in shrink::smaller(&program) {
            if started.elapsed() > SHRINKING {
                break 'smaller;
            }
            if let Some(fault) = fails(&smaller).await {
                (program, last) = (smaller, Some(fault));
                continue 'smaller;
            }
        }
        break;
    }
    (program, last)
}
