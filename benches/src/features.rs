//! Compares each feature with the same work by hand, on sqlx's default pool.

mod by_hand;
mod sql;
mod with_idem;
mod work;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::Result;
use idem::prelude::Inbox;
use tokio::task::JoinSet;

use self::sql::Sql;
use self::work::{Feature, Order, signature};
use crate::database::{Kind, Pool, Scratch, Setup, on};
use crate::report::spread;
use crate::settings::setting;

const FEATURES: [(&str, Feature); 12] = [
    ("plain", Feature::Plain),
    ("replay", Feature::Replay),
    ("version", Feature::Version),
    ("event", Feature::Event),
    ("effect", Feature::Effect),
    ("request", Feature::Request),
    ("repeated-request", Feature::RepeatedRequest),
    ("webhook", Feature::Webhook),
    ("job", Feature::Job),
    ("delayed-job", Feature::DelayedJob),
    ("cancelled-job", Feature::CancelledJob),
    ("1000-jobs", Feature::ManyJobs),
];

pub(crate) fn words() -> impl Iterator<Item = &'static str> {
    FEATURES.iter().map(|(name, _)| *name)
}

/// One of the two contenders, with its own pool and HTTP server.
struct Side<DB: Sql> {
    pool: sqlx::Pool<DB>,
    /// `None` for the work by hand.
    inbox: Option<Inbox<DB>>,
    address: String,
    client: reqwest::Client,
}

impl<DB: Sql> Side<DB> {
    async fn call(&self, feature: Feature, task: u32) -> Result<()> {
        let order = Order::next();
        match (feature, &self.inbox) {
            (Feature::Webhook, _) => self.post_webhook(&order).await,
            (Feature::Request, _) => self.post_request(&order).await,
            (Feature::RepeatedRequest, _) => {
                let id = format!("repeated-{task}");
                self.post_request(&Order {
                    id,
                    account: 1,
                    ..order
                })
                .await
            }
            (_, Some(inbox)) => with_idem::call(&self.pool, inbox, feature, order).await,
            (_, None) => by_hand::call(&self.pool, feature, &order).await,
        }
    }

    async fn post_webhook(&self, order: &Order) -> Result<()> {
        let body = format!(
            r#"{{"id":"{}","type":"invoice.paid","data":{}}}"#,
            order.id,
            order.json()
        );
        let time = SystemTime::UNIX_EPOCH.elapsed()?.as_secs().to_string();
        let header = format!("t={time},v1={}", signature(&time, &body)?);
        self.post("stripe", ("stripe-signature", &header), body).await
    }

    async fn post_request(&self, order: &Order) -> Result<()> {
        self.post("debit", ("idempotency-key", &order.id), order.json()).await
    }

    async fn post(&self, path: &str, (name, value): (&str, &str), body: String) -> Result<()> {
        let request = self.client.post(format!("http://{}/{path}", self.address));
        let request = request.header(name, value).header("content-type", "application/json");
        request.body(body).send().await?.error_for_status()?.bytes().await?;
        Ok(())
    }
}

pub(crate) async fn run(kind: Kind, chosen: &[String]) -> Result<()> {
    let delays: &[u64] = if kind == Kind::Sqlite { &[0] } else { &[0, 1] };
    for &delay in delays {
        println!("\n## features-{}, {delay} ms away\n", kind.name());
        println!("| | by hand, calls/s | ratio (range) |\n|---|---|---|");
        let scratch = Scratch::new(kind).await?;
        let setup = Setup {
            delay: Duration::from_millis(delay),
            ..Setup::of(10)
        };
        let result = on!(&scratch.connect(setup)?, |pool| compare(pool, kind, chosen).await);
        result.and(scratch.remove().await)?;
    }
    Ok(())
}

async fn compare<DB: Sql>(pool: &sqlx::Pool<DB>, kind: Kind, chosen: &[String]) -> Result<()> {
    let own_pool = sqlx::Pool::<DB>::connect_lazy_with((*pool.connect_options()).clone());
    let mut servers = JoinSet::new();
    let client = reqwest::Client::builder().no_proxy().build()?;
    let by_hand = Side {
        address: by_hand::serve(&own_pool, &mut servers).await?,
        pool: own_pool,
        inbox: None,
        client: client.clone(),
    };
    let with_idem = Side {
        address: with_idem::serve(pool, &mut servers).await?,
        pool: pool.clone(),
        inbox: Some(Inbox::new(pool, with_idem::SERVICE)),
        client,
    };

    let sides = [by_hand, with_idem].map(Arc::new);
    let is_chosen = |name: &str| chosen.is_empty() || chosen.iter().any(|word| word == name);
    for (name, feature) in FEATURES.into_iter().filter(|(name, _)| is_chosen(name)) {
        let tasks = if kind == Kind::Sqlite || feature == Feature::ManyJobs {
            1
        } else {
            8
        };
        let mut rounds = Vec::new();
        for round in 0..=setting("IDEM_BENCH_ROUNDS", 7)?.max(1) as usize {
            let mut rates = [0.0; 2];
            for side in [round % 2, 1 - round % 2] {
                rates[side] = turn(&sides[side], feature, tasks).await?;
            }
            rounds.push(rates);
        }
        // The first round has opened the connections, and prepared their statements.
        let rounds = &rounds[1..];
        let rate = spread(rounds.iter().map(|[by_hand, _]| *by_hand))[1];
        let [low, ratio, high] = spread(rounds.iter().map(|[by_hand, with_idem]| with_idem / by_hand));
        println!("| {name} | {rate:.0} | {ratio:.2} ({low:.2} to {high:.2}) |");
    }
    Ok(())
}

/// Returns the calls per second.
async fn turn<DB: Sql>(side: &Arc<Side<DB>>, feature: Feature, tasks: u32) -> Result<f64> {
    let length = Duration::from_millis(setting("IDEM_BENCH_TURN_MS", 300)?.into());
    let started = Instant::now();
    let mut callers = JoinSet::new();
    for task in 0..tasks {
        let side = Arc::clone(side);
        callers.spawn(async move {
            let mut calls = 0;
            while started.elapsed() < length {
                side.call(feature, task).await?;
                calls += 1;
            }
            Ok(calls)
        });
    }
    let calls: Result<u32> = callers.join_all().await.into_iter().sum();
    Ok(f64::from(calls?) / started.elapsed().as_secs_f64())
}
