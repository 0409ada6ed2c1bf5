//! A whole program that takes only the attribute and the pruner from idem. The migrations, the repository, the error
//! type and the loop over NATS JetStream are its own.
//!
//! ```text
//! cargo run --example attribute_only --features attribute_only
//! cargo run --example attribute_only --features attribute_only -- pay-1 alice 100    # publishes; try it twice
//! cargo test --example attribute_only --features attribute_only
//! ```
//!
//! `DATABASE_URL` and `NATS_URL` name the servers; see `main` for the defaults.

#[path = "attribute_only/accounts.rs"]
mod accounts;
#[path = "attribute_only/billing.rs"]
mod billing;
#[path = "attribute_only/queue.rs"]
mod queue;

use std::env;

use anyhow::{Context as _, bail};
use async_nats::jetstream;
use idem::Pruner;
use sqlx::PgPool;

use crate::billing::Payment;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let setting = |name, default: &str| env::var(name).unwrap_or_else(|_| default.to_owned());
    let nats = async_nats::connect(setting("NATS_URL", "nats://127.0.0.1:4222")).await;
    let nats = jetstream::new(nats.context("cannot connect to NATS")?);
    let consumer = queue::declare(&nats).await?;

    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.as_slice() {
        [] => {}
        [id, account, cents] => {
            let payment = Payment {
                id: id.clone(),
                account: account.clone(),
                cents: cents.parse().context("the amount is not a number of cents")?,
            };
            return queue::publish(&nats, &payment).await;
        }
        _ => bail!("usage: attribute_only [ID ACCOUNT CENTS]"),
    }

    let pool = PgPool::connect(&setting("DATABASE_URL", "postgres://postgres@127.0.0.1:5432/postgres")).await;
    let pool = pool.context("cannot connect to PostgreSQL")?;
    sqlx::migrate!("./attribute_only/migrations").run(&pool).await?;

    // The pruner removes each claim once the handler's `retain` has passed.
    let pruner = Pruner::new(&pool).on_error(|error| eprintln!("pruning has failed: {error}"));

    // Stopping in the middle of a payment is safe: it is rolled back, or committed and later recognised.
    println!("waiting for payments");
    tokio::select! {
        ended = queue::consume(&consumer, &pool) => ended,
        error = pruner.run() => Err(error).context("the pruner has stopped"),
        interrupted = tokio::signal::ctrl_c() => Ok(interrupted?),
    }
}
