//! Runs `examples/attribute_only.rs` against PostgreSQL and NATS, and runs its own tests.

use std::process::Command;

use idem_tests::Fixture;
use idem_tests::examples::{Process, build, outside_cargo, succeeded, text};
use idem_tests::own::MessageServer;
use sqlx::Postgres;

#[tokio::test]
async fn the_program_books_once_rejects_for_good_and_retries_a_conflict_with_one_table_of_idem() {
    let program = build("attribute_only");
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(1).await;
    let nats = MessageServer::nats();
    let command = || {
        let mut command = Command::new(&program);
        command.env("DATABASE_URL", &fixture.url).env("NATS_URL", nats.url());
        command
    };
    let publish = |payment: &str| {
        assert_eq!(succeeded(&command().args(payment.split(' ')).output().unwrap()), "");
    };
    let mut consumer = Process::start(&mut command(), "attribute_only");
    consumer.wait_for("the start", |line| line == "waiting for payments");

    for payment in ["pay-1 alice 100", "pay-1 alice 100", "pay-2 nobody 5"] {
        publish(payment);
    }
    consumer.wait_for("the duplicate", |line| line.starts_with("skipped \"pay-1\""));
    consumer.wait_for("a retry", |line| line == "to be retried: there is no account `nobody`");
    consumer.wait_for("the rejection", |line| line == "rejected: there is no account `nobody`");

    let conflict = "CREATE FUNCTION conflict() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE serialization_failure; END'; \
        CREATE TRIGGER conflict BEFORE UPDATE ON accounts EXECUTE FUNCTION conflict()";
    sqlx::raw_sql(conflict).execute(&pool).await.unwrap();
    publish("pay-3 alice 20");
    consumer.wait_for("the conflict", |line| line.starts_with("to be retried: "));
    let mend = sqlx::raw_sql("DROP TRIGGER conflict ON accounts");
    mend.execute(&pool).await.unwrap();
    consumer.wait_for("the retry", |line| line == "booked \"pay-3\": the balance is 120");
    consumer.signal("INT");
    let lines = consumer.wait();
    assert!(!lines.iter().any(|line| line.contains("pruning")), "{lines:?}");

    let counts = "SELECT (SELECT count(*) FROM ledger), (SELECT count(*) FROM rejected_payments)";
    let counts: (i64, i64) = sqlx::query_as(counts).fetch_one(&pool).await.unwrap();
    assert_eq!(counts, (4, 1));
    let tables =
        "SELECT string_agg(tablename, ' ' ORDER BY tablename) FROM pg_tables WHERE schemaname = current_schema";
    let tables: String = sqlx::query_scalar(tables).fetch_one(&pool).await.unwrap();
    assert_eq!(
        tables,
        "_sqlx_migrations accounts ledger processed_messages rejected_payments"
    );
}

#[test]
fn the_programs_migration_has_the_sql_that_idem_prints() {
    let migration = include_str!("../../../examples/attribute_only/migrations/2_idem.sql");
    assert!(migration.ends_with(idem::sql::POSTGRES), "{}", idem::sql::POSTGRES);
}

#[test]
fn the_programs_own_tests_pass() {
    let mut cargo = Command::new(env!("CARGO"));
    let cargo = outside_cargo(&mut cargo).args(["test", "--locked", "--workspace", "--all-features"]);
    let cargo = cargo.env("DATABASE_URL", std::env::var("IDEM_TEST_POSTGRES").unwrap());
    let output = cargo.args(["--example", "attribute_only"]).output().unwrap();
    let stdout = text(&output.stdout);
    assert!(output.status.success(), "{stdout}{}", text(&output.stderr));
    assert!(stdout.contains("2 passed"), "{stdout}");
}
