//! `freeze URL` starts a call for each kind of provider. Each prints `ready`, waits for a line on stdin as for a slow
//! handshake, and would then print that it has sent.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::time::Duration;

use idem::effects::{Effect, Found, Provider};
use tokio::io::AsyncReadExt as _;
use tokio::sync::OnceCell;

async fn run<DB: idem::Backend>(url: &str) {
    let pool = sqlx::Pool::<DB>::connect(url).await.unwrap();
    let handshake = OnceCell::new();
    let calls = ["Keyed", "KeyedWithFind", "Once", "OnceWithFind"].map(async |name| {
        let provider = if name.starts_with("Once") {
            Provider::once()
        } else {
            Provider::keyed(Duration::from_hours(1))
        };
        let mut effect = Effect::new("charge", provider.lease(Duration::from_secs(4)), &(), |_| async {
            println!("ready");
            handshake
                .get_or_try_init(async || tokio::io::stdin().read_u8().await)
                .await?;
            println!("{name} has sent");
            anyhow::Ok(())
        });
        if name.ends_with("Find") {
            effect = effect.find(async |_| anyhow::Ok(Found::NotSeen));
        }
        let result = idem::Delivery::of("billing", name).effect(&pool, effect).await;
        println!("{name} has failed: {}", result.is_err());
    });
    futures_util::future::join_all(calls).await;
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let url = std::env::args().nth(1).unwrap();
    idem::effects::set_namespace("test");
    match &url[..5] {
        "postg" => run::<sqlx::Postgres>(&url).await,
        "mysql" => run::<sqlx::MySql>(&url).await,
        _ => run::<sqlx::Sqlite>(&url).await,
    }
}
