//! Starts the provider, delivers eight orders as a broker would, and compares the charges with the receipts.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail, ensure};
use serde_json::json;
use sqlx::SqlitePool;
use sqlx::sqlite::SqlitePoolOptions;

use crate::http::Connection;
use crate::{Charge, Order, Payments, bill};

pub(crate) async fn tell() -> anyhow::Result<()> {
    // The provider ends when its input closes, so it never outlives this process.
    let mut provider = Command::new(std::env::current_exe()?)
        .arg("provider")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(provider.stdout.take().context("no pipe")?).lines();
    let address = lines.next().context("the provider did not start")??.parse()?;

    // One connection is enough, because a delivery holds none during its call.
    let options = SqlitePoolOptions::new().max_connections(1);
    let pool = options.connect("sqlite::memory:").await?;
    idem::migrate(&pool).await?;
    let receipts = "CREATE TABLE receipts (order_id text NOT NULL, charge_id text NOT NULL, cents integer NOT NULL)";
    sqlx::raw_sql(receipts).execute(&pool).await?;

    let payments = Payments { address };
    let shop = Shop { pool, payments };
    shop.answers().await?;
    shop.delays().await?;
    shop.correction().await;
    shop.compare(8).await?;
    provider.wait()?;
    Ok(())
}

struct Shop {
    pool: SqlitePool,
    payments: Payments,
}

impl Shop {
    async fn answers(&self) -> anyhow::Result<()> {
        for (number, card, title) in [
            (1, "visa", "A duplicate never calls"),
            (2, "busy", "A rejection that is not stored keeps its key"),
            (
                3,
                "empty",
                "A declined card gets a new key when its dead letter is replayed",
            ),
        ] {
            let order = order(number, card, title);
            self.deliver(&order).await;
            self.deliver(&order).await;
        }

        let order = order(4, "faulty", "After a stored 500, only `find` helps");
        self.deliver(&order).await;
        self.deliver(&order).await;
        self.pass(60, "a minute passes").await?;
        self.deliver(&order).await;
        Ok(())
    }

    async fn delays(&self) -> anyhow::Result<()> {
        let late = order(5, "slow", "An answer arrives after the lease has ended");
        let first = self.start(&late).await?;
        self.pass(40, "40 seconds pass, and a second worker takes over").await?;
        self.deliver(&late).await;
        self.pass(5, "the first worker gets its answer").await?;
        first.await;
        self.deliver(&late).await;

        let mut lost = order(6, "slow", "A worker dies, and the next one sends the stored request");
        drop(self.start(&lost).await?);
        self.pass(50, "the worker dies, and a new release raises the price")
            .await?;
        lost.cents += 50;
        self.deliver(&lost).await;

        let old = order(7, "slow", "A worker dies, and the provider forgets the key");
        drop(self.start(&old).await?);
        self.pass(2 * 24 * 60 * 60, "the worker dies, and two days pass")
            .await?;
        self.deliver(&old).await;
        Ok(())
    }

    async fn correction(&self) {
        let mut order = order(8, "unknown", "After a stored 400, a corrected request gets a new key");
        self.deliver(&order).await;
        "visa".clone_into(&mut order.card);
        self.deliver(&order).await;
    }

    async fn deliver(&self, order: &Order) {
        match Box::pin(bill(&self.pool, order, &self.payments)).await {
            Ok(outcome) => match outcome.value() {
                Some(receipt) => println!("   processed: {receipt}"),
                None => println!("   duplicate"),
            },
            Err(error) if idem::is_transient(&*error) => println!("   redeliver: {error}"),
            Err(error) => println!("   dead letter: {error}"),
        }
    }

    /// Runs a delivery until the provider is working on it. Await the result to finish it, or drop it to kill it.
    async fn start(&self, order: &Order) -> anyhow::Result<impl Future<Output = ()>> {
        let mut delivery = Box::pin(self.deliver(order));
        tokio::select! {
            () = &mut delivery => bail!("the slow charge has ended early"),
            begun = self.provider().await?.get("/test/slow") => begun?,
        };
        Ok(delivery)
    }

    /// Lets time pass for the provider and for the ledger. Only a demonstration should write to the ledger.
    async fn pass(&self, seconds: u32, what: &str) -> anyhow::Result<()> {
        println!("   ({what})");
        sqlx::query("UPDATE idem_effects SET ends_at = ends_at - $1, seen_at = seen_at - $1")
            .bind(i64::from(seconds) * 1000)
            .execute(&self.pool)
            .await?;
        let provider = self.provider().await?;
        provider.post("/test/clock", None, &json!(seconds)).await?;
        Ok(())
    }

    async fn compare(&self, orders: usize) -> anyhow::Result<()> {
        let (_, charges) = self.provider().await?.get("/v1/charges").await?;
        let charges: Vec<Charge> = serde_json::from_value(charges)?;
        let charges: Vec<_> = charges.into_iter().map(|charge| (charge.id, charge.cents)).collect();
        let receipts = sqlx::query_as("SELECT charge_id, cents FROM receipts ORDER BY order_id");
        let receipts: Vec<(String, i64)> = receipts.fetch_all(&self.pool).await?;
        ensure!(
            charges == receipts && charges.len() == orders,
            "{orders} orders have the charges {charges:?}, and the receipts {receipts:?}"
        );
        println!("OK: each of the {orders} orders has one charge and one receipt.");
        Ok(())
    }

    async fn provider(&self) -> std::io::Result<Connection> {
        Connection::open(self.payments.address).await
    }
}

/// Begins a chapter of the story.
fn order(number: i64, card: &str, title: &str) -> Order {
    println!("{number}. {title}");
    Order {
        id: format!("order-{number}"),
        card: card.to_owned(),
        cents: 100 * number,
    }
}
