//! The handlers and the wiring of the example `shop`, with a provider that outlives the process. Each change of the
//! health is printed.

use std::time::Duration;

use idem::outbox::Publisher;
use idem_consume::inbox::Waiting;
use idem_consume::{Id, Inbox, nats, rabbitmq};

type Db = sqlx::Postgres;
include!("../../../examples/shop/service.rs");

/// How long the others wait for a process that was killed or is frozen.
const LEASE: Duration = Duration::from_secs(4);

#[tokio::main(worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let url = setting("BROKER_URL", "");
    let options = sqlx::postgres::PgPoolOptions::new()
        .max_connections(6)
        .acquire_timeout(LEASE);
    let pool = options.connect_lazy(&setting("DATABASE_URL", ""))?;
    let service = if url.is_empty() {
        let inbox = Inbox::new(&pool, "shop");
        with_short_leases(&pool, inbox.consumer(), inbox)
    } else if url.starts_with("amqp") {
        let queue = rabbitmq::Queue::new(&url, "orders")
            .declare()
            .bind("amq.topic", "orders.#");
        let publisher = idem_outbox::RabbitMq::new(&url, "amq.topic");
        with_short_leases(
            &pool,
            Consumer::new("shop", queue.single_active_consumer(), Id::Event),
            publisher,
        )
    } else {
        let stream = nats::Stream::new(&url, "orders", "shop").declare(["orders.>"]);
        with_short_leases(
            &pool,
            Consumer::new("shop", stream.ack_wait(LEASE), Id::Event),
            idem_outbox::Nats::new(&url),
        )
    };
    let monitor = service.monitor();
    tokio::spawn(async move {
        let mut last = None;
        loop {
            let stalls = monitor
                .health()
                .parts
                .into_iter()
                .filter_map(|part| Some((part.name, part.stall?.reason)));
            let stalls: Vec<_> = stalls.collect();
            if last.as_ref() != Some(&stalls) {
                if stalls.is_empty()
                    && let Some(address) = monitor.admin_address()
                {
                    println!("admin: {address}");
                }
                println!("stalled: {stalls:?}");
                last = Some(stalls);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    });
    Ok(service.run().await?)
}

fn with_short_leases(
    pool: &Pool<Db>,
    mut orders: Consumer,
    publisher: impl Publisher + 'static,
) -> Service<Db, Payments> {
    if setting("INBOX", "") == "true" {
        orders = orders.wait_in_inbox(Waiting::new().lease(LEASE));
    } else if !setting("BROKER_URL", "").is_empty() {
        // The last release ran such a router without an inbox, and this allows a rolling deploy from it.
        orders = orders.wait_at_broker();
    }
    let relay = idem::Outbox::new(pool).relay(publisher).lease(LEASE).timeout(LEASE);
    let service = if setting("AUDITS", "") == "true" {
        audited_shop(pool, orders)
    } else {
        shop(pool, orders)
    };
    service.relay(relay).replay_every(LEASE / 8).waive("durability")
}

#[idempotent(key = "order.id", consumer = "audit", attempts = 5, retain = "forever")]
async fn audit(tx: &mut Tx<'_, Db>, Json(order): Json<Purchase>) -> anyhow::Result<()> {
    let insert = sqlx::query("INSERT INTO audit (number) VALUES ($1)");
    insert.bind(order.cents).execute(&mut **tx).await?;
    Ok(())
}

/// The shop's next version, which has one more handler.
fn audited_shop(pool: &Pool<Db>, orders: Consumer) -> Service<Db, Payments> {
    let orders = orders
        .order(Order::EventKey)
        .on("orders.placed", placed)
        .on("orders.paid", paid)
        .on("orders.paid", ship)
        .on("orders.paid", audit)
        .on("orders.cancelled", cancelled)
        .on("orders.cancelled", audit)
        .on("orders.shipped", project);
    let service = Service::new(pool, "shop-example").state(Payments::default());
    // Both versions are one executable, so the first contains `audit` without routing to it.
    service.consume(orders).accept("audit:d7474ce07640")
}

fn setting(name: &str, default: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| default.to_owned())
}

mod world {
    use idem::effects::{EffectKey, Failed};
    use idem::error::Marked;

    /// Its price is the order's number.
    #[derive(serde::Serialize, serde::Deserialize)]
    pub(crate) struct Purchase {
        pub(crate) id: String,
        pub(crate) cents: i64,
    }

    /// A provider whose books are in another database. It charges once for each key.
    #[derive(Clone)]
    pub(crate) struct Payments(sqlx::PgPool);

    impl Default for Payments {
        #[allow(clippy::unwrap_used, reason = "the soak gives a valid URL")]
        fn default() -> Self {
            Self(sqlx::PgPool::connect_lazy(&crate::setting("PROVIDER_URL", "")).unwrap())
        }
    }

    impl Payments {
        pub(crate) async fn charge(&self, key: &EffectKey, cents: i64) -> Result<String, Failed> {
            const CHARGE: &str = "WITH new AS (
                    INSERT INTO charges SELECT $1, $2 FROM provider WHERE is_up AND NOT (declines AND $2 % 100 = 7)
                    ON CONFLICT DO NOTHING RETURNING 1)
                SELECT is_up, declines AND $2 % 100 = 7 AND NOT EXISTS (SELECT FROM charges WHERE key = $1), EXISTS (TABLE new)
                FROM provider";
            let charge = sqlx::query_as(CHARGE).bind(key.to_string()).bind(cents);
            match charge.fetch_one(&self.0).await? {
                (false, _, _) => Err(Failed::rejected(Marked::outage("the provider is down"))),
                (_, true, _) => Err(Failed::declined("the card is declined")),
                (_, _, true) if cents % 100 == 3 => Err(Failed::unknown(Marked::transient("the answer was lost"))),
                (true, false, _) => Ok(key.to_string()),
            }
        }
    }
}
