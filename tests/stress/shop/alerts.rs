//! Prometheus evaluates the alerts of the folder `monitoring` on what a real process serves, from its first scrape.

use std::process::Command;
use std::time::UNIX_EPOCH;

use async_nats::jetstream::{self, stream};
use idem::effects::{Ledger, Status};
use idem::operator::Actions;
use idem::replicas::Replicas;
use idem_tests::Fixture;
use idem_tests::consuming::until;
use idem_tests::examples::Process;
use idem_tests::own::{MessageServer, Prometheus};
use tokio::task::block_in_place;

use crate::world::{PROVIDER, Program, TABLES};

fn replica(database: &str, nats: &MessageServer) -> Process {
    let mut command = Command::new(Program::current().path);
    command.env("DATABASE_URL", database).env("PROVIDER_URL", database);
    Process::start(
        command.env("BROKER_URL", nats.url()).env("ADMIN", "127.0.0.1:0"),
        "shop",
    )
}

/// Starts the shop, and once that is healthy, a Prometheus that scrapes it.
fn start(database: &str, nats: &MessageServer) -> (Process, Prometheus) {
    let mut shop = replica(database, nats);
    let address = shop.wait_for("the address", |line| line.starts_with("admin: "))[7..].parse();
    let rules = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../monitoring/alerts.yml"));
    (shop, Prometheus::start(address.unwrap(), &rules.unwrap()))
}

/// Waits until the conditions of exactly these alerts hold.
async fn until_active(prometheus: &Prometheus, expected: &[&str]) {
    let rules = prometheus.get("rules");
    let rules = rules["groups"][0]["rules"].as_array().unwrap();
    until(&format!("{expected:?}"), async || {
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        let now = UNIX_EPOCH.elapsed().unwrap().as_secs() + 1;
        let holds = |query: &str| prometheus.query(query, now)[0].is_object();
        let active = rules.iter().filter(|rule| holds(rule["query"].as_str().unwrap()));
        let active: Vec<&str> = active.map(|rule| rule["name"].as_str().unwrap()).collect();
        println!("{active:?}");
        active == expected && holds("last_over_time(idem_replicas_problems[1h])")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p20_a_problem_from_before_the_first_scrape_still_raises_its_alert() {
    let database = Fixture::<sqlx::Postgres>::new().await;
    let nats = MessageServer::nats();
    let pool = database.pool(2).await;
    let refuse = "ALTER TABLE receipts ADD CHECK (false)";
    for statements in [&TABLES.replace("public.", ""), PROVIDER, refuse] {
        sqlx::raw_sql(sqlx::AssertSqlSafe(statements))
            .execute(&pool)
            .await
            .unwrap();
    }
    let (mut healthy, prometheus) = block_in_place(|| start(&database.url, &nats));
    until_active(&prometheus, &[]).await;

    // The card is charged, and the receipt is refused.
    let context = jetstream::new(async_nats::connect(nats.url()).await.unwrap());
    let publish = async |subject: &'static str, number: u32| {
        let mut headers = async_nats::HeaderMap::new();
        headers.insert("message-id", format!("{subject}-{number}"));
        let order = format!(r#"{{"id": "order-{number}", "cents": {number}}}"#);
        let sent = context.publish_with_headers(subject, headers, order.into()).await;
        sent.unwrap().await.unwrap();
    };
    publish("orders.paid", 1).await;
    until("a stranded charge", async || {
        Ledger::new(&pool).counts().await.unwrap() == [(Status::Stranded, 1)]
    })
    .await;
    healthy.kill();
    until("the alert for the last process", async || {
        let now = UNIX_EPOCH.elapsed().unwrap().as_secs() + 1;
        let rules = prometheus.get("rules");
        let rules = rules["groups"][0]["rules"].as_array().unwrap();
        let gone = rules.iter().find(|rule| rule["name"] == "IdemConsumerGone").unwrap();
        prometheus.query(gone["query"].as_str().unwrap(), now)[0]["metric"]["consumer"] == "shop"
    })
    .await;

    // While no process runs, the stream drops 45 messages.
    let mut orders = context.get_stream("orders").await.unwrap();
    let config = stream::Config {
        max_messages: 2,
        discard: stream::DiscardPolicy::Old,
        ..orders.info().await.unwrap().config.clone()
    };
    context.update_stream(&config).await.unwrap();
    for number in 2..49 {
        publish("orders.placed", number).await;
    }
    context
        .update_stream(stream::Config {
            max_messages: -1,
            ..config
        })
        .await
        .unwrap();
    let address = Replicas::read(&pool).await.unwrap().consumers(&[]).remove(0).address;
    let actions = Actions::new(&pool, "a test");
    actions.pause(&address, Some("cancellations"), "").await.unwrap();
    sqlx::raw_sql("UPDATE idem_processes SET seen_at = seen_at - 15000")
        .execute(&pool)
        .await
        .unwrap();

    // A customer's request got no answer from the provider, long ago.
    let unanswered = "INSERT INTO idem_effects (consumer, message_id, effect, state, effect_key, max_age, ends_at, seen_at, first_at) \
        SELECT 'payments', 'ann|k1', effect, 'started', repeat('0', 26), 82800000, 0, seen_at, 0 FROM idem_effects LIMIT 1";
    sqlx::raw_sql(unanswered).execute(&pool).await.unwrap();

    let (_troubled, prometheus) = block_in_place(|| start(&database.url, &nats));
    let expected = [
        "IdemDeadLettersRemain",
        "IdemBrokerDroppedMessages",
        "IdemEffectsUnsettled",
        "IdemEffectsUnanswered",
        "IdemPaused",
        "IdemReplicaProblem",
    ];
    until_active(&prometheus, &expected).await;
    let _others = [(); 2].map(|()| replica(&database.url, &nats));
    until("the loss, in a report", async || {
        let replicas = Replicas::read(&pool).await.unwrap();
        let mut losses = replicas.live().flat_map(idem::replicas::Process::losses);
        replicas.live().count() == 3 && losses.any(|(_, loss)| loss.reason.contains("45"))
    })
    .await;
}
