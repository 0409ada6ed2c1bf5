//! The chapter on databases: Kafka with SCRAM, and the procedure for restoring a backup.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::consumer::Broker as _;
use idem::effects::{EffectKey, Failed, Provider};
use idem::kafka::Topic;
use idem::operator::{Actions, InboxAction};
use idem::prelude::*;
use idem::replicas::Address;
use sqlx::{AssertSqlSafe, SqlitePool};

#[test]
fn librdkafka_accepts_the_properties_for_scram() -> anyhow::Result<()> {
    let (password, ca_file) = ("secret", "probe");
    let topic = Topic::new("kafka.example.org:9096", "payments", "billing")
        .set("security.protocol", "SASL_SSL")
        .set("sasl.mechanism", "SCRAM-SHA-512")
        .set("sasl.username", "billing")
        .set("sasl.password", password)
        .set("ssl.ca.location", ca_file);
    // This contacts no server.
    Ok(topic.check_settings()?)
}

const PAYMENTS: Provider = Provider::keyed(Duration::from_hours(24));
const MAIL: Provider = Provider::once();

/// The keys of the calls that the providers have received.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<(&'static str, String)>>>);

impl Calls {
    async fn make(&self, provider: &'static str, key: &EffectKey) -> Result<(), Failed> {
        self.0.lock().unwrap().push((provider, key.to_string()));
        Ok(())
    }

    fn keys(&self, wanted: &str) -> Vec<String> {
        let calls = self.0.lock().unwrap();
        calls.iter().filter(|(provider, _)| *provider == wanted).map(|(_, key)| key.clone()).collect()
    }
}

#[idempotent(key = "id", consumer = "restored-charges")]
async fn charge(
    tx: &mut Tx<Sqlite>,
    id: MessageId,
    State(calls): State<Calls>,
    #[effect(via = "PAYMENTS", call = "calls.make(\"payments\", key)")] _charge: (),
) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO done VALUES ('charge')").execute(tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "restored-mails")]
async fn mail(
    tx: &mut Tx<Sqlite>,
    id: MessageId,
    State(calls): State<Calls>,
    #[effect(via = "MAIL", call = "calls.make(\"mail\", key)")] _mail: (),
) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO done VALUES ('mail')").execute(tx).await?;
    Ok(())
}

/// Runs the service until it is healthy, and the query has found a row.
async fn run_until_found(pool: &SqlitePool, calls: &Calls, query: &'static str) -> anyhow::Result<()> {
    let service = Service::new(pool, "shop").state(calls.clone()).on("paid", charge).on("paid", mail).waive("tenants");
    let monitor = service.monitor();
    let found = async {
        while !monitor.health().is_healthy() || sqlx::query(query).fetch_optional(pool).await.unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    Ok(tokio::time::timeout(Duration::from_mins(3), Box::pin(service.run_until(found))).await??)
}

#[test]
fn after_a_restore_a_keyed_call_repeats_its_key_and_a_mail_can_be_dropped() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(restore)
}

#[tokio::main]
async fn restore() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let [file, backup] = ["shop.db", "backup.db"].map(|name| folder.path().join(name).display().to_string());
    let url = format!("sqlite://{file}?mode=rwc");
    let calls = Calls::default();

    // A message is waiting when the backup is made, and is processed afterwards.
    let pool = SqlitePool::connect(&url).await?;
    sqlx::raw_sql("CREATE TABLE done (step text)").execute(&pool).await?;
    run_until_found(&pool, &calls, "SELECT 1").await?;
    let mut tx = idem::begin(&pool).await?;
    Inbox::new(&pool, "shop").send(&mut tx, "order-1", Event::new("paid", &())).await?;
    tx.commit().await?;
    sqlx::raw_sql(AssertSqlSafe(format!("VACUUM INTO '{backup}'"))).execute(&pool).await?;
    run_until_found(&pool, &calls, "SELECT 1 WHERE (SELECT count(*) FROM done) = 2").await?;
    pool.close().await;

    // Restore, and pause the handler that sends mails before any process runs.
    std::fs::rename(backup, file)?;
    let pool = SqlitePool::connect(&url).await?;
    let actions = Actions::new(&pool, "an operator");
    let address = Address::new("shop", "shop", "idem_inbox shop");
    actions.pause(&address, None, "restored").await?;
    actions.pause(&address, Some("restored-mails"), "restored").await?;
    run_until_found(&pool, &calls, "SELECT 1").await?;
    assert_eq!(calls.0.lock().unwrap().len(), 2, "a paused service calls nobody");

    actions.resume(&address, None).await?;
    let is_parked = "SELECT 1 FROM done WHERE (SELECT group_concat(handler) FROM idem_inbox) = 'restored-mails'";
    run_until_found(&pool, &calls, is_parked).await?;
    let charges = calls.keys("payments");
    assert_eq!((charges.len(), &charges[0]), (2, &charges[1]));

    let waiting = idem::inbox::Filter::all().handler("restored-mails");
    actions.apply_inbox(&actions.plan_inbox(InboxAction::Drop, &waiting, 1000).await?).await?;
    actions.resume(&address, Some("restored-mails")).await?;
    run_until_found(&pool, &calls, "SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM idem_inbox)").await?;
    assert_eq!(calls.keys("mail").len(), 1);
    Ok(())
}
