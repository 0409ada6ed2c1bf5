//! The chapter on retries and dead letters. It is only compiled; the suite `service` runs such handlers.
#![expect(dead_code, reason = "nothing runs this service")]

use idem::error::Marked;
use idem::prelude::*;

#[idempotent(key = "id", consumer = "prices", attempts = 12, backoff = "5s..30m", letter_retain = "30d")]
async fn reprice(tx: &mut Tx<Postgres>, id: MessageId, State(rates): State<Rates>) -> anyhow::Result<()> {
    let rate = rates.fetch("EUR").await?;
    anyhow::ensure!(rate > 0.0, Marked::permanent("the currency is no longer traded"));
    sqlx::query("UPDATE prices SET euros = dollars * $1").bind(rate).execute(tx).await?;
    Ok(())
}

#[derive(Clone)]
struct Rates(f64);

impl Rates {
    async fn fetch(&self, _currency: &str) -> std::io::Result<f64> {
        Ok(self.0)
    }
}

fn routes(pool: &sqlx::PgPool, rates: Rates) -> Service<Postgres, Rates> {
    Service::new(pool, "shop").state(rates).on("rates.changed", reprice)
}

fn with_a_pager(service: Service<Postgres>) -> Service<Postgres> {
    let policy = idem::Policy::new().on_new_group(|letter| page(letter.consumer, letter.error));
    service.policy(&policy)
}

fn page(handler: &str, error: &str) {
    eprintln!("{handler}: {error}");
}
