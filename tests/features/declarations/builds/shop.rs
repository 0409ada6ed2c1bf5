//! What both builds share: the work that handlers do, a provider, and a service whose wiring comes from the environment.

use std::time::Duration;

use idem::Tx;
use idem::effects::{EffectKey, Failed};
use idem::error::Marked;
use idem_consume::inbox::Waiting;
use idem_consume::service::Router;
use idem_consume::{Consumer, Id, Inbox, Service};
use sqlx::postgres::PgPoolOptions;
use sqlx::{PgPool, Postgres};

pub(crate) type Transaction<'t> = Tx<'t, Postgres>;
pub(crate) type Routes = Router<Postgres, Providers>;

pub(crate) const DAY: Duration = Duration::from_hours(24);

#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Order {
    pub(crate) id: String,
    pub(crate) number: String,
}

pub(crate) fn setting(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

/// Logs one piece of work in the table `done`. It fails as in an outage while the table `outage` has a row.
pub(crate) async fn perform(tx: &mut Transaction<'_>, work: &str, id: &str) -> anyhow::Result<()> {
    let insert = sqlx::query("INSERT INTO done SELECT $1, $2 WHERE NOT EXISTS (SELECT FROM outage)");
    if insert.bind(work).bind(id).execute(&mut **tx).await?.rows_affected() == 0 {
        return Err(Marked::outage("the warehouse is away").into());
    }
    Ok(())
}

/// Payment providers, which have connections of their own.
#[derive(Clone)]
pub(crate) struct Providers(PgPool);

impl Providers {
    /// Charges once for each provider and key. During an outage, the answer is lost.
    pub(crate) async fn charge(&self, provider: &str, key: &EffectKey, id: &str) -> Result<(), Failed> {
        let insert = "WITH charged AS (INSERT INTO charges VALUES ($1, $2, $3) ON CONFLICT DO NOTHING) \
            SELECT EXISTS (SELECT FROM outage)";
        let query = sqlx::query_scalar(insert).bind(provider).bind(key.to_string()).bind(id);
        if query.fetch_one(&self.0).await? {
            return Err(Failed::unknown(Marked::outage("the answer was lost")));
        }
        Ok(())
    }
}

/// Prints `ready` with the findings once the service has started, or else `refused` with the error.
pub(crate) async fn run(id: Id, route: fn(Consumer, &str) -> Routes) -> anyhow::Result<()> {
    let connect = async |connections| {
        PgPoolOptions::new()
            .max_connections(connections)
            .connect(&setting("DATABASE_URL"))
            .await
    };
    let pool = connect(4).await?;
    let inbox = Inbox::new(&pool, setting("QUEUE"));
    let consumer = Consumer::new(setting("CONSUMER"), inbox.broker(), id).wait_in_inbox(Waiting::new());
    let mut service = Service::new(&pool, setting("NAMESPACE"))
        .state(Providers(connect(2).await?))
        .consume(route(consumer, &setting("ROUTES")))
        .waive("durability");
    service = match setting("PUBLISH_TO").as_str() {
        "" => service.relay_elsewhere(),
        queue => service.publish_to(Inbox::new(&pool, queue)),
    };
    if !setting("PROGRAM").is_empty() {
        service = service.program(setting("PROGRAM"));
    }
    for change in setting("ACCEPT").split_whitespace() {
        service = service.accept(change);
    }
    if setting("MODE") == "check" {
        match service.check_declarations().await {
            Ok(findings) => println!("checked {findings:?}"),
            Err(error) => println!("refused {:?}", error.to_string()),
        }
        return Ok(());
    }
    let monitor = service.monitor();
    tokio::spawn(async move {
        while monitor.health().parts[0].stall.is_some() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        println!("ready {:?}", monitor.health().findings);
    });
    if let Err(error) = service.run().await {
        println!("refused {:?}", error.to_string());
    }
    Ok(())
}
