//! A process that can be killed: `consume URL first|again|replay ID=THEN...` delivers all its messages at once, and
//! prints their verdicts. `-workers`, `-groups` or `-batch` after the mode selects another way to deliver them.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test that cannot go on fails")]

macro_rules! consumers {
    ($($name:ident $database:ident)*) => {$(
        #[path = "."]
        #[allow(clippy::duplicate_mod, reason = "the same handler on each database")]
        mod $name {
            use idem::delivery::Workers;
            use idem::{DeadLetters, Policy, Received, idempotent};

            mod bill;

            type Db = sqlx::$database;

            #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, attempts = 3, isolation = "read committed", coalesce = "lane")]
            async fn grouped(#[tx] tx: &mut bill::Conn, id: &str, then: &str, lane: u8) -> anyhow::Result<()> {
                bill::act(tx, id, then).await
            }

            #[idempotent(each = "(id, _) in messages", key = "id", consumer = "billing", allow_shared_consumer, attempts = 3)]
            async fn batched(#[tx] tx: &mut bill::Conn, messages: Vec<(&str, &str)>) -> anyhow::Result<()> {
                for (id, then) in messages {
                    bill::act(tx, id, then).await?;
                }
                Ok(())
            }

            pub(crate) async fn run(url: &str, mode: &str, messages: &[String]) {
                let pool = sqlx::pool::PoolOptions::<Db>::new().max_connections(8).connect(url).await.unwrap();
                let messages: Vec<_> = messages.iter().map(|message| message.split_once('=').unwrap()).collect();
                if mode == "replay" {
                    let (id, then) = messages[0];
                    let worker = DeadLetters::worker(&pool).lease(std::time::Duration::ZERO);
                    let worker = worker.on("billing", async |letter| bill::bill(letter.source(), id, then).await);
                    worker.run_once().await.unwrap();
                    return;
                }
                // A rule is asked after the rollback and before the count.
                let policy = Policy::new().on::<idem::error::Marked>(|_| std::process::abort());
                let (mode, way) = mode.split_once('-').unwrap_or((mode, ""));
                let receive = |id: &str| Received::new(id).redelivered(mode == "again").policy(&policy);
                if way == "batch" {
                    let all: Vec<_> = messages.iter().map(|message| (receive(message.0), *message)).collect();
                    let results = idem::batch(all.iter().collect(), |some: Vec<&(Received, (&str, &str))>| {
                        batched(some[0].0.on(&pool), some.iter().map(|(_, message)| *message).collect())
                    });
                    for ((received, (id, _)), result) in all.iter().zip(results.await) {
                        println!("{} {id}", received.verdict(&result).reason());
                    }
                    return;
                }
                let workers = Workers::new(&pool, 8);
                let deliveries = messages.iter().map(async |(id, then)| {
                    let received = receive(id);
                    let result = match way {
                        "workers" => bill::bill(received.on(workers.clone()), id, then).await,
                        "groups" => grouped(received.on(&pool), id, then, 0).await,
                        _ => bill::bill(received.on(&pool), id, then).await,
                    };
                    println!("{} {id}", received.verdict(&result).reason());
                });
                futures_util::future::join_all(deliveries).await;
            }
        }
    )*};
}

consumers!(postgres Postgres mysql MySql sqlite Sqlite);

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let url = &arguments[1];
    let mode = &arguments[2];
    let messages = &arguments[3..];
    match &url[..5] {
        "postg" => postgres::run(url, mode, messages).await,
        "mysql" => mysql::run(url, mode, messages).await,
        _ => sqlite::run(url, mode, messages).await,
    }
}
