//! A webhook books payments and publishes an event for each. The relay hands the events to RabbitMQ and to Kafka, and a
//! consumer of each keeps a read model. Kill it whenever you like: after a restart, all three sums become equal.
//!
//! ```text
//! ./test.sh --example=outbox    # starts the servers that are missing
//! curl localhost:3000/payments/pay-1 --json '{"account": "alice", "amount": 100}'    # run it twice
//! curl localhost:3000/sums
//! ```
//!
//! `DATABASE_URL`, `AMQP_URL`, `KAFKA_SERVERS`, `TOPIC` and `LISTEN` configure it; see `main` for the defaults. In your
//! project, these would be three services with their own databases, and the webhook would check signatures as the
//! example `webhook` does.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use idem::consumer::{Consumer, Id, Order};
use idem::kafka::{Kafka, Topic};
use idem::rabbitmq::{Queue, RabbitMq};
use idem::{DeadLetters, Event, Outbox, Tx, idempotent};
use sqlx::{PgConnection, PgPool, Postgres};
use tokio::net::TcpListener;
use tokio::signal::ctrl_c;

#[derive(serde::Serialize, serde::Deserialize)]
struct Payment {
    account: String,
    amount: i64,
}

/// The event commits with the booking, or not at all.
#[idempotent(key = "id", consumer = "webhook")]
async fn book(tx: &mut Tx<'_, Postgres>, id: &str, payment: &Payment, topic: &str) -> sqlx::Result<()> {
    add(tx, "booked", payment).await?;
    tx.publish(
        Event::new("payments.booked", payment)
            .key(&payment.account)
            .topic(topic),
    )?;
    Ok(())
}

/// An event that is sent twice has the same id both times.
#[idempotent(key = "id", consumer = "from-rabbitmq")]
async fn from_rabbitmq(tx: &mut PgConnection, id: &str, payment: &Payment) -> sqlx::Result<()> {
    add(tx, "rabbitmq", payment).await
}

#[idempotent(key = "id", consumer = "from-kafka")]
async fn from_kafka(tx: &mut PgConnection, id: &str, payment: &Payment) -> sqlx::Result<()> {
    add(tx, "kafka", payment).await
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let setting = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    let amqp = setting("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/%2f");
    let servers = setting("KAFKA_SERVERS", "127.0.0.1:9092");
    let topic = setting("TOPIC", "payments-booked");
    let pool = PgPool::connect(&setting("DATABASE_URL", "postgres://postgres@127.0.0.1:5432/postgres")).await?;
    let outbox = Outbox::new(&pool);
    DeadLetters::new(&pool).migrate().await?;
    outbox.migrate().await?;
    let schema =
        "CREATE TABLE IF NOT EXISTS sums (model text, account text, amount bigint, PRIMARY KEY (model, account))";
    sqlx::raw_sql(schema).execute(&pool).await?;

    // Tansu, which stands in for Kafka in `test.sh`, skips records if a consumer resumes inside a batch.
    let kafka = Kafka::new(&servers).set("batch.num.messages", "1");
    // The lease and the session are short so that a restart takes over quickly.
    let relay = outbox
        .relay((RabbitMq::new(&amqp, ""), kafka))
        .lease(Duration::from_secs(3));
    let relay = relay.on_error(|error| eprintln!("{error}"));
    let group = Topic::new(&servers, &topic, "sums").set("session.timeout.ms", "6000");
    let group = group.set("heartbeat.interval.ms", "1000").declare(4, 1);

    let queue = Queue::new(&amqp, &topic).single_active_consumer().declare();
    let rabbitmq = Consumer::new("from-rabbitmq", queue, Id::Event).order(Order::EventKey);
    let rabbitmq = rabbitmq.run(&pool, ctrl_c(), async |message| {
        from_rabbitmq(message.source(), message.id(), &message.json()?).await
    });
    let kafka = Consumer::new("from-kafka", group, Id::Event).order(Order::EventKey);
    let kafka = kafka.run(&pool, ctrl_c(), async |message| {
        from_kafka(message.source(), message.id(), &message.json()?).await
    });

    let listener = TcpListener::bind(setting("LISTEN", "127.0.0.1:3000")).await?;
    println!("listening on {}", listener.local_addr()?);
    let routes = Router::new()
        .route("/payments/{id}", post(webhook))
        .route("/sums", get(sums));
    let server = axum::serve(listener, routes.with_state((pool.clone(), topic)));
    let stop = || async { drop(ctrl_c().await) };
    tokio::try_join!(
        async { anyhow::Ok(server.with_graceful_shutdown(stop()).await?) },
        async { Ok(relay.run(stop()).await?) },
        async { Ok(rabbitmq.await?) },
        async { Ok(kafka.await?) },
    )?;
    Ok(())
}

type Shared = State<(PgPool, String)>;

/// The provider repeats a request until it gets a 200.
async fn webhook(
    State((pool, topic)): Shared,
    Path(id): Path<String>,
    Json(payment): Json<Payment>,
) -> (StatusCode, String) {
    match book(&pool, &id, &payment, &topic).await {
        Ok(outcome) => (StatusCode::OK, format!("{outcome:?}\n")),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

async fn sums(State((pool, _)): Shared) -> Result<Json<BTreeMap<String, i64>>, StatusCode> {
    let select = sqlx::query_as("SELECT model, sum(amount)::bigint FROM sums GROUP BY model");
    let sums = select.fetch_all(&pool).await.or(Err(StatusCode::SERVICE_UNAVAILABLE))?;
    Ok(Json(sums.into_iter().collect()))
}

async fn add(connection: &mut PgConnection, model: &str, payment: &Payment) -> sqlx::Result<()> {
    let upsert = sqlx::query(
        "INSERT INTO sums VALUES ($1, $2, $3) ON CONFLICT (model, account) DO UPDATE SET amount = sums.amount + $3",
    );
    let upsert = upsert.bind(model).bind(&payment.account).bind(payment.amount);
    upsert.execute(connection).await.map(drop)
}
