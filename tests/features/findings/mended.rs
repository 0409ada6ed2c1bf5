//! The program of the suite `findings`, with its handlers changed as the doctor advises.
//!
//! `mended URL KEY` delivers a message to `bill` and `mail`, and prints the outcomes and the doctor's findings about
//! the program.

use idem::idempotent;
use sqlx::{PgConnection, PgPool};

#[idempotent(key = id, consumer = "orders", retain = "7d", redelivery = "4d")]
async fn bill(tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    sqlx::query("SELECT $1").bind(id).execute(tx).await.map(drop)
}

#[idempotent(key = id, consumer = "mail", retain = "forever")]
async fn mail(tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    sqlx::query("SELECT $1").bind(id).execute(tx).await.map(drop)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [url, key] = args.as_slice() else {
        return Err("usage: mended URL KEY".into());
    };
    let pool = PgPool::connect(url).await?;
    idem::migrate(&pool).await?;
    println!("billed: {}", bill(&pool, key).await?.is_processed());
    println!("mailed: {}", mail(&pool, key).await?.is_processed());
    let mut report = idem::doctor(&pool).await?;
    // A throw-away server trades durability for speed.
    report.findings.retain(|finding| finding.check != "durability");
    println!("{report}");
    Ok(())
}
