//! Runs `examples/batch.rs` as its readers do. Its timings are printed but never judged; its counts are compared with
//! the traffic on the wire.

use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use idem_tests::examples::{build, failed, succeeded};
use idem_tests::{Fixture, Proxy, Wire};
use sqlx::Postgres;

static BATCH: LazyLock<PathBuf> = LazyLock::new(|| build("batch"));

fn command(database: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(&*BATCH);
    command.env("DATABASE_URL", database).args(arguments);
    command
}

#[tokio::test]
async fn the_batch_example_dead_letters_a_poison_message_and_acknowledges_the_rest() {
    let fixture = Fixture::<Postgres>::new().await;
    let start = || {
        let mut command = command(&fixture.url, &[]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().unwrap()
    };
    let pool = fixture.pool(1).await;
    for process in [start(), start()] {
        let schema = format!("idem_batch_{}", process.id());
        let output = process.wait_with_output().unwrap();
        let stdout = succeeded(&output);
        // The file and line of the server's source may change.
        let (poison, settled): (Vec<_>, Vec<_>) = stdout.lines().partition(|line| line.starts_with("   event-"));
        let refused = "   event-000042: error returned from database: new row for relation \"ledger\" \
                       violates check constraint \"ledger_amount_check\"";
        assert_eq!(poison.len(), 2);
        assert!(poison.iter().all(|line| line.starts_with(refused)), "{poison:?}");
        assert_eq!(
            settled.join("\n"),
            "
1. A batch with one poison message, which does not hold up the others
   acknowledge  99: 89 processed, 10 duplicates
   redeliver     0
   dead-letter   1

2. The same again, as after a crash before the acknowledgements
   acknowledge  99: 0 processed, 99 duplicates
   redeliver     0
   dead-letter   1

3. The same again, and the poison message is repaired
   acknowledge 100: 1 processed, 99 duplicates
   redeliver     0
   dead-letter   0

OK: each of the 90 events is in the ledger once."
        );
        let left: i64 = sqlx::query_scalar("SELECT count(*) FROM pg_namespace WHERE nspname = $1")
            .bind(schema)
            .fetch_one(&pool)
            .await
            .unwrap();
        assert_eq!(left, 0, "the schema is left behind");
    }
    pool.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_batch_examples_benchmark_reports_the_expected_round_trips() {
    let fixture = Fixture::<Postgres>::new().await;
    let proxy = Proxy::start(Wire::Postgres, &fixture.url, Duration::ZERO).await;
    let url = proxy.url(&fixture.url);
    // Per message: BEGIN, claim, effect, seal, COMMIT. Then four of these once per batch, and finally all five.
    let cases = [
        ("10", ["5.00", "1.40", "0.50"]),
        ("20", ["5.00", "1.20", "0.25"]),
        // Two batches, one of them not full.
        ("150", ["5.00", "1.05", "0.07"]),
    ];
    let mut round_trips = Vec::new();
    for (number, expected) in cases {
        let output = command(&url, &["measure", number]).output().unwrap();
        round_trips.push(proxy.take().0);
        let stdout = succeeded(&output);
        println!("{stdout}");
        let events = number.parse::<usize>().unwrap() * 3 * 8;
        let end = format!("\nOK: each of the {events} events is in the ledger once.\n");
        assert!(stdout.ends_with(&end));
        assert!(stdout.contains(" fsync ") && stdout.contains("; debug build."));
        let names = [
            "single deliveries",
            "each, a statement per effect",
            "each, a statement per batch",
        ];
        for (name, expected) in names.into_iter().zip(expected) {
            assert_eq!(statements(stdout, name), expected, "{name}");
        }
    }
    // The cost of ten more messages in each of eight rounds: ten single deliveries, with the pool's pings before and
    // after, and ten effects in the first batch.
    assert_eq!(round_trips[1] - round_trips[0], 8 * (10 * (5 + 2) + 10));
}

/// The last word of a line of the table. Two columns of "median (lowest to highest)" precede it.
fn statements<'o>(stdout: &'o str, name: &str) -> &'o str {
    let line = stdout.lines().find(|line| line.starts_with(name)).unwrap();
    let words: Vec<_> = line[name.len()..].split_whitespace().collect();
    assert_eq!(words.len(), 9, "{line}");
    words[8]
}

#[test]
fn the_batch_example_reports_bad_arguments_and_an_unreachable_server() {
    let nowhere = "postgres://postgres:secret@127.0.0.1:1/postgres";
    let run = |url: &str, arguments: &[&str]| -> Output { command(url, arguments).output().unwrap() };
    for arguments in [&["measures"][..], &["measure", "1", "2"]] {
        let output = run(nowhere, arguments);
        assert_eq!(failed(&output), "usage: batch [measure [NUMBER]]");
    }
    for number in ["0", "-1", "many"] {
        let output = run(nowhere, &["measure", number]);
        let message = format!("`{number}` is not a number of messages");
        assert_eq!(failed(&output), message);
    }
    let output = run(nowhere, &[]);
    let error = failed(&output);
    assert!(
        error.starts_with("no PostgreSQL at 127.0.0.1:1 (") && error.ends_with("); set DATABASE_URL"),
        "{error}"
    );
    assert!(!error.contains("secret"), "{error}");
    let output = run("not a URL", &["measure"]);
    assert!(failed(&output).starts_with("DATABASE_URL is not a PostgreSQL URL: "));
}
