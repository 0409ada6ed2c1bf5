//! An alert says what a handler's calls wait for, and gives the handler the name that commands take.

use std::process::Command;

use idem::prelude::*;
use idem_console::Concern;
use idem_tests::consuming::until;
use sqlx::{AssertSqlSafe, Postgres};

use crate::stage::{Calls, Stage, import, pay, run};

/// Waits for an attention item whose next step has these words.
async fn until_advised(stage: &Stage, words: &str) -> Concern {
    let mut found = None;
    until(words, async || {
        let mut concerns = stage.concerns().await.into_iter();
        found = concerns.find(|concern| concern.next_step.contains(words));
        found.is_some()
    })
    .await;
    found.unwrap()
}

#[idempotent(key = "id", consumer = "bookings", retain = "forever")]
async fn book(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    sqlx::query("UPDATE account SET n = n + 1").execute(tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "grouped-bookings", coalesce, retain = "forever")]
async fn book_in_groups(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    sqlx::query("UPDATE account SET n = n + 1").execute(tx).await?;
    Ok(())
}

#[idempotent(each = "id in ids", key = "id.0", consumer = "batched-bookings", retain = "forever")]
async fn book_in_batches(tx: &mut Tx<Postgres>, ids: Vec<MessageId>) -> anyhow::Result<()> {
    let update = sqlx::query("UPDATE account SET n = n + $1").bind(i32::try_from(ids.len())?);
    update.execute(tx).await?;
    Ok(())
}

async fn wait_for_a_colleagues_row(topic: &str, consumer: &str) {
    let stage = Stage::new().await;
    let table = sqlx::raw_sql("CREATE TABLE account AS SELECT 0 AS n");
    table.execute(&stage.pool).await.unwrap();
    let routes = stage.consumer().on("single", book).on("grouped", book_in_groups);
    run(stage.service(routes.on("batched", book_in_batches)), async |monitor| {
        let options = (*stage.pool.connect_options()).clone().application_name("colleague");
        let mut colleague = sqlx::ConnectOptions::connect(&options).await.unwrap();
        let pid = sqlx::query_scalar("SELECT pg_backend_pid()");
        let pid: i32 = pid.fetch_one(&mut colleague).await.unwrap();
        let update = sqlx::raw_sql("BEGIN; UPDATE account SET n = length('a secret')");
        update.execute(&mut colleague).await.unwrap();
        stage.publish(topic, 20);

        let concern = until_advised(&stage, "pg_terminate_backend").await;
        let text = format!("{} {}", concern.what, concern.next_step);
        let pid = format!("process {pid} ");
        for part in [consumer, "a lock", &pid, "colleague", "idle in transaction", "open for"] {
            assert!(text.contains(part), "{concern:?}");
        }
        assert!(!format!("{concern:?} {:?}", monitor.health()).contains("secret"));
        sqlx::raw_sql("ROLLBACK").execute(&mut colleague).await.unwrap();
        until("the end of the alert", async || stage.concerns().await.is_empty()).await;
    })
    .await;
}

#[tokio::test]
async fn p16_calls_that_wait_for_a_colleagues_row_name_that_session_but_not_its_statement() {
    tokio::join!(
        wait_for_a_colleagues_row("single", "`bookings`"),
        wait_for_a_colleagues_row("grouped", "`grouped-bookings`"),
        wait_for_a_colleagues_row("batched", "`batched-bookings`"),
    );
}

/// Such a role may not see what the sessions of its own login are doing.
#[tokio::test]
async fn p16_the_holder_of_a_lock_is_named_although_the_pools_sessions_take_another_role() {
    let mut stage = Stage::new().await;
    let owner = stage.pool.clone();
    let schema = sqlx::query_scalar("SELECT current_schema()::text");
    let schema: String = schema.fetch_one(&owner).await.unwrap();
    let execute = async |sql: String| sqlx::raw_sql(AssertSqlSafe(sql)).execute(&owner).await.unwrap();
    execute(format!(
        "CREATE ROLE {schema}; GRANT ALL ON SCHEMA {schema} TO {schema}"
    ))
    .await;
    let options = (*owner.connect_options()).clone().options([("role", &schema)]);
    stage.pool = sqlx::PgPool::connect_with(options).await.unwrap();
    let table = sqlx::raw_sql("CREATE TABLE account AS SELECT 0 AS n");
    table.execute(&stage.pool).await.unwrap();

    run(stage.service(stage.consumer().on("#", book)), async |_| {
        let mut colleague = owner.begin().await.unwrap();
        let update = sqlx::query_scalar("UPDATE account SET n = 1 RETURNING pg_backend_pid()");
        let pid: i32 = update.fetch_one(&mut *colleague).await.unwrap();
        stage.publish("single", 1);
        until_advised(&stage, &format!("pg_terminate_backend({pid})")).await;
    })
    .await;
    stage.pool.close().await;
    execute(format!("DROP OWNED BY {schema}; DROP ROLE {schema}")).await;
}

#[tokio::test]
async fn p16_the_alerts_about_a_hung_handler_give_its_consumer_and_name_locks_as_a_cause() {
    let stage = Stage::new().await;
    run(stage.service(stage.consumer().on("#", import)), async |monitor| {
        stage.publish("first", 1);
        let concern = until_advised(&stage, "lock").await;
        assert!(
            concern.what.starts_with("A call of `import` (`imports` in"),
            "{concern:?}"
        );
        stage.publish("more", 10);
        let concern = until_advised(&stage, "Its calls are not finishing").await;
        assert!(
            concern.what.starts_with("The handler `import` (`imports` in"),
            "{concern:?}"
        );
        assert!(monitor.health().to_string().contains("`imports`"));
    })
    .await;
}

#[idempotent(
    key = "id",
    consumer = "slow-reports",
    attempts = 50,
    timeout = "100ms",
    retain = "forever"
)]
async fn write_report(_: &mut Tx<Postgres>, id: MessageId, State(calls): State<Calls>) -> anyhow::Result<()> {
    calls.begin();
    std::future::pending().await
}

#[tokio::test]
async fn p16_an_outage_in_which_every_call_exceeds_its_timeout_has_that_timeout_in_its_remedy() {
    let stage = Stage::new().await;
    run(stage.service(stage.consumer().on("#", write_report)), async |monitor| {
        stage.publish("report", 30);
        until("the outage", async || monitor.health().to_string().contains("outage")).await;
        assert!(monitor.health().to_string().contains("raise its `timeout`"));
        let concern = until_advised(&stage, "need longer, raise its `timeout`").await;
        assert_eq!(concern.handler.as_deref(), Some("slow-reports"), "{concern:?}");
        assert!(concern.next_step.contains("wait for a lock"), "{concern:?}");
    })
    .await;
}

#[idempotent(key = "id", consumer = "backups", attempts = 3, retain = "forever")]
async fn back_up(_: &mut Tx<Postgres>, id: MessageId, State(calls): State<Calls>) -> anyhow::Result<()> {
    calls.begin();
    std::future::pending().await
}

#[tokio::test]
#[ignore = "it would hold up the other tests, so the next one runs it in a process of its own"]
async fn scenario_a_job_has_its_last_attempt_alone() {
    let stage = Stage::new().await;
    let service = Service::new(&stage.pool, "test").state(stage.calls.clone());
    let service = service
        .on("backup", back_up)
        .on("pay", pay)
        .broker_with(stage.consumer());
    let service = service.grace(std::time::Duration::from_secs(1));
    run(service.waive("durability").waive("in-memory"), async |_| {
        let crashes = "INSERT INTO idem_attempts (consumer, message_id, version, failures, crashes, run, first_at, last_at) \
            SELECT 'backups', 'backup-0', '-', 0, 2, 1, now, now FROM (SELECT date_part('epoch', now()) * 1000 AS now) AS clock";
        let mut tx = idem::begin(&stage.pool).await.unwrap();
        sqlx::raw_sql(crashes).execute(&mut *tx).await.unwrap();
        let queue = idem::inbox::Queue::new(&stage.pool, "test");
        queue.send(&mut tx, "backup-0", Event::new("backup", &())).await.unwrap();
        let redeliver = sqlx::raw_sql("UPDATE idem_inbox SET is_redelivered = 1");
        redeliver.execute(&mut *tx).await.unwrap();
        tx.commit().await.unwrap();
        stage.calls.until(1).await;
        stage.publish("pay", 1);
        let concern = until_advised(&stage, "`grace`").await;
        assert!(concern.what.contains("`payments`") && concern.what.contains("`backups`"), "{concern:?}");
    })
    .await;
}

#[test]
fn p22_the_log_names_the_job_whose_last_attempt_holds_up_another_handlers_call() {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([
        "--ignored",
        "--exact",
        "causes::scenario_a_job_has_its_last_attempt_alone",
    ]);
    let output = command.output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    let about_payment = log
        .lines()
        .find(|line| line.contains("taking long") && line.contains("payments"));
    assert!(about_payment.is_some_and(|line| line.contains("backups")), "{output:?}");
    assert!(output.status.success(), "{output:?}");
}
