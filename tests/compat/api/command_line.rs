//! What scripts see of the command line: exit codes, and the fields of its JSON.
//!
//! The snapshots quote these commands, so commands may be added but not changed. A new subcommand or optional field
//! needs a command here that shows it.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use idem::effects::{Effect, Failed, Provider};
use idem::{DeadLetters, Delivery, Event, Outbox, Received};
use idem_tests::examples::{cargo_build, text};
use idem_tests::{Fixture, Picky};
use serde_json::Value;
use sqlx::{AssertSqlSafe, Postgres, Sqlite, SqlitePool};

use crate::json::note;
use crate::snapshot::{Promises, assert_kept, root};

/// The program, without the settings of whoever runs the tests.
pub(crate) fn idem() -> Command {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
        // With an example among the targets, the dependencies get the features that they have for the tests.
        cargo_build(&["--workspace", "--all-features", "--example=quickstart", "--bin=idem"])
            .join(format!("idem{}", std::env::consts::EXE_SUFFIX))
    });
    let mut command = Command::new(&*PROGRAM);
    for variable in ["DATABASE_URL", "CLICOLOR_FORCE", "COLUMNS"] {
        command.env_remove(variable);
    }
    command.stdin(Stdio::null());
    command
}

/// An operator's script, and what it has seen.
struct Script {
    url: String,
    directory: tempfile::TempDir,
    /// What `KEY` stands for in a command.
    key: String,
    seen: Promises,
}

impl Script {
    fn new(url: &str) -> Self {
        Self {
            url: url.to_owned(),
            directory: tempfile::tempdir().unwrap(),
            key: String::new(),
            seen: Promises::new(),
        }
    }

    /// Runs a command with `--json`, expects this exit code, and returns the document.
    #[track_caller]
    fn run(&mut self, code: i32, line: &str) -> Value {
        let mut command = idem();
        command.args(line.replace("KEY", &self.key).split(' ')).arg("--json");
        let command = command.env("DATABASE_URL", &self.url).current_dir(&self.directory);
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {}", text(&output.stderr));
        self.seen.insert(format!("{line}: exit code {code}"));
        if output.stdout.is_empty() {
            return Value::Null;
        }
        let document = serde_json::from_slice(&output.stdout).unwrap();
        note(&mut self.seen, &format!("{line}: "), &document);
        document
    }
}

async fn execute(pool: &SqlitePool, sql: &'static str) {
    sqlx::raw_sql(sql).execute(pool).await.unwrap();
}

#[tokio::test]
async fn p17_claim_commands_keep_the_json_fields_and_exit_codes_of_the_last_release() {
    let database = Fixture::<Sqlite>::new().await;
    let pool = database.pool(1).await;
    let mut script = Script::new(&database.url);
    for name in ["postgres", "postgresql", "mysql", "mariadb", "sqlite"] {
        script.run(0, &format!("schema --database {name}"));
    }
    script.run(0, "completions bash");
    script.run(0, "man");
    script.run(0, "man .");
    script.run(2, "prune");
    script.run(3, "status --url sqlite:missing.db");
    script.run(4, "status");
    script.run(1, "doctor");
    script.run(0, "migrate");
    script.run(0, "migrate");
    execute(&pool, "ALTER TABLE processed_messages DROP COLUMN result").await;
    script.run(0, "migrate");
    let claims = "INSERT INTO processed_messages (consumer, message_id, processed_at, version, fingerprint, result) \
        VALUES ('billing', 'a', '2001-01-01 00:00:00', NULL, zeroblob(32), '1'), \
        ('billing', 'b', '2001-01-01 00:00:00', NULL, NULL, NULL), \
        ('mail', 'c', '2001-01-01 00:00:00', 3, NULL, NULL), ('post', 'd', '2001-01-01 00:00:00', NULL, NULL, NULL)";
    execute(&pool, claims).await;
    script.run(0, "status --exact");
    script.run(0, "show billing a");
    script.run(0, "show mail c");
    script.run(1, "show mail a");
    script.run(0, "doctor --retain 7d --redelivery 4d");
    script.run(2, "forget billing a");
    execute(&pool, "BEGIN IMMEDIATE").await;
    script.run(6, "forget billing a --yes --connect-timeout 1s");
    execute(&pool, "ROLLBACK").await;
    script.url = database.url.replace("mode=rwc", "mode=ro");
    script.run(5, "forget billing a -y");
    script.url.clone_from(&database.url);
    script.run(0, "forget billing a --yes");
    // `--retain` only applies to a consumer with a record.
    let record = "CREATE TABLE idem_declarations (consumer, retain, business_retain, letter_retain); \
        INSERT INTO idem_declarations (consumer) VALUES ('billing')";
    execute(&pool, record).await;
    script.run(0, "prune --retain 7d --redelivery 4d --dry-run");
    script.run(8, "prune --retain 7d --redelivery 4d --archive missing/claims.jsonl");
    script.run(0, "prune --window billing=7d --redelivery 4d --archive claims.jsonl");
    assert_kept("claims.txt", &script.seen);
}

#[tokio::test]
async fn p17_partition_commands_keep_the_json_fields_of_the_last_release() {
    let database = Fixture::<Postgres>::new().await;
    let mut script = Script::new(&database.url);
    script.run(0, "migrate --by-day");
    script.run(0, "days");
    script.run(0, "days list");
    script.run(0, "days create --ahead 9");
    script.run(0, "days drop-expired --retain 7d --redelivery 4d --yes");
    let pool = database.pool(1).await;
    let claim = Delivery::of("billing", "a").time(std::time::SystemTime::now());
    let outcome = claim.once(&pool, async |_| Ok::<_, idem::Error>(())).await;
    assert!(outcome.unwrap().is_processed());
    script.run(0, "show billing a");
    assert_kept("days.txt", &script.seen);
}

#[tokio::test]
async fn p17_dead_letter_and_effect_commands_keep_the_json_fields_of_the_last_release() {
    let database = Fixture::<Sqlite>::new().await;
    let pool = database.pool(2).await;
    let mut script = Script::new(&database.url);
    script.run(0, "migrate --letters");
    assert!(idem::effects::set_namespace("test"));
    let answer = Err::<String, _>(Failed::unknown("no answer"));
    let effect = Effect::new("charge", Provider::once(), &500, async |_| answer);
    Delivery::of("billing", "a").effect(&pool, effect).await.unwrap_err();
    execute(&pool, "UPDATE idem_effects SET ends_at = 0").await;
    let received = Received::new("{}").header("trace", [0xff]);
    let deliveries = ["a", "b", "c"].map(|key| Delivery::of("billing", key));
    for delivery in deliveries.into_iter().chain([Delivery::of("stock", "d").version(2)]) {
        let put = DeadLetters::new(&pool).put(delivery, &received, "no account").await;
        assert!(matches!(put, Ok(idem::failures::Put::Stored(_))), "{put:?}");
    }
    script.run(0, "status --exact");
    script.run(2, "console --token short");
    script.run(0, "show billing a");
    script.run(0, "show stock d");
    script.run(0, "dead list");
    script.run(0, "dead list --limit 1");
    script.run(0, "dead groups");
    script.run(0, "dead show 1");
    script.run(1, "dead show 99");
    let effects = script.run(0, "effects list");
    effects["effects"][0]["key"]
        .as_str()
        .unwrap()
        .clone_into(&mut script.key);
    script.run(0, "effects settle KEY --done 1 --yes");
    script.run(0, "effects show KEY");
    script.run(0, "dead replay --consumer stock --rate 5");
    script.run(0, "dead drop 2 --yes");
    script.run(0, "dead archive 3 --yes");
    script.run(0, "dead list --state archived");
    script.run(0, "show billing b");
    script.run(0, "prune --letter-window billing=30d --dry-run");
    script.run(0, "dead jobs 1");
    script.run(0, "history a");
    script.run(0, "erase c --yes");
    assert_kept("letters.txt", &script.seen);
}

#[tokio::test]
async fn p17_outbox_commands_keep_the_json_fields_of_the_last_release() {
    let database = Fixture::<Sqlite>::new().await;
    let pool = database.pool(2).await;
    let mut script = Script::new(&database.url);
    script.run(0, "migrate --outbox");
    let mut transaction = pool.begin().await.unwrap();
    for (topic, key) in [("mail", "7"), ("orders", "7"), ("orders", "8")] {
        let event = Event::bytes(topic, "text/plain", "a").key(key);
        idem::publish(&mut transaction, event).await.unwrap();
    }
    transaction.commit().await.unwrap();
    let publisher = Picky::refusing("mail");
    let relay = Outbox::new(&pool).relay(&publisher).attempts(1);
    relay.keep_sent(Duration::from_hours(1)).flush().await.unwrap();
    script.run(0, "outbox status");
    script.run(0, "outbox list");
    script.run(0, "outbox list --limit 1");
    script.run(0, "outbox list --state sent");
    script.run(0, "outbox show 1");
    script.run(0, "outbox retry 1");
    script.run(0, "outbox drop 2 --yes");
    script.run(0, "outbox resend --all --yes");
    script.run(0, "migrate --inbox");
    script.run(0, "send billing paid 1 --id a --delay 1d");
    script.run(0, "dismiss");
    script.run(0, "inbox status");
    script.run(0, "inbox list");
    script.run(0, "inbox run 1 --yes");
    script.run(0, "inbox drop --all --yes");
    assert_kept("outbox.txt", &script.seen);
}

#[tokio::test]
async fn p17_replica_pause_and_job_commands_keep_the_json_fields_of_the_last_release() {
    const STORE: &str = "tests/compat/service/data/763310c/sqlite.sql";
    // What these commands print must not depend on how long ago the store was recorded.
    const TIMES: &str = "UPDATE idem_processes SET state = 'running', seen_at = 1000 * unixepoch('now', '+1 day'); \
        UPDATE idem_jobs SET seen_at = 0; \
        UPDATE idem_inbox SET due_at = 1000 * unixepoch('now', '+1 day') WHERE message_id = 'failed'; \
        UPDATE processed_messages SET processed_at = datetime('now')";
    const RECORD: &str = r#"INSERT INTO idem_declarations (consumer, version, revision, retain, record) VALUES
        ('', 1, 0, NULL, '{"owner": {"namespace": "production"}}'),
        ('mails', 1, 0, 86400000, '{"owner": {"namespace": "production"}, "entries": [{"namespace": "production"}]}')"#;
    let database = Fixture::<Sqlite>::new().await;
    let pool = database.pool(1).await;
    let mut script = Script::new(&database.url);
    let dump = AssertSqlSafe(std::fs::read_to_string(root().join(STORE)).unwrap());
    sqlx::raw_sql(dump).execute(&pool).await.unwrap();
    script.run(0, "migrate");
    execute(&pool, TIMES).await;
    script.run(0, "status");
    script.run(0, "inbox status");
    script.run(0, "inbox list");
    script.run(1, "show mails failed");
    script.run(0, "resume billing --handler mails");
    script.run(0, "pause billing --why maintenance");
    script.run(1, "pause unknown");
    script.run(1, "pause --handler unknown --overtake");
    script.run(0, "dead jobs");
    script.run(0, "dead continue 2");
    script.run(0, "dead stop 2");
    script.run(0, "history");
    execute(&pool, "UPDATE idem_processes SET seen_at = 0").await;
    script.run(0, "dismiss");
    script.run(0, "migrate --letters");
    execute(&pool, RECORD).await;
    script.run(0, "accept mails:0123456789ab");
    script.run(0, "adopt staging --from production --yes");
    script.run(0, "status");
    script.run(1, "accept");
    script.seen.extend(page_of_a_handler().await);
    assert_kept("service.txt", &script.seen);
}

/// Uses a later store, because the reports of earlier releases have no calls and no errors.
async fn page_of_a_handler() -> Promises {
    const STORE: &str = "tests/compat/service/data/66c9fc8/sqlite.sql";
    // Only the last few minutes of calls are shown, so the recorded one becomes the current one.
    const TIMES: &str = "UPDATE idem_processes SET state = 'running', seen_at = 1000 * unixepoch('now', '+1 day'), \
            report = replace(report, '29980293', unixepoch() / 60); \
        UPDATE idem_inbox SET due_at = 1000 * unixepoch('now', '+1 day') WHERE message_id = 'failed'";
    let database = Fixture::<Sqlite>::new().await;
    let pool = database.pool(1).await;
    let mut script = Script::new(&database.url);
    let dump = AssertSqlSafe(std::fs::read_to_string(root().join(STORE)).unwrap());
    sqlx::raw_sql(dump).execute(&pool).await.unwrap();
    script.run(0, "migrate");
    execute(&pool, TIMES).await;
    script.run(0, "status --handler books");
    script.run(0, "status --handler mails");
    script.run(1, "status --handler unknown");
    script.seen
}
