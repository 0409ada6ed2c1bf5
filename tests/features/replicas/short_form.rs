//! A process with the service's own inbox, which may be a web process. It prints each finding as it comes and goes.

use std::time::Duration;

use axum::extract::Path;
use axum::routing::post;
use idem::{Claimed, Event};
use idem_consume::inbox::Webhook;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Inbox, Service};

use super::Db;
use super::service::{first, mail, second};
use crate::setting;

/// `ROUTES` has words such as `paid=first` or `program=job`, and `ignore`, `ignore-spam`, `serve`, `web`, `waive`, `no-relay`, `schedule`, `broker` or `check`.
/// `SENDER` names the webhook.
pub(crate) async fn run() -> anyhow::Result<()> {
    let options = sqlx::pool::PoolOptions::<Db>::new().max_connections(3);
    let pool = options.connect(&setting("DATABASE_URL")).await?;
    let service = Service::new(&pool, setting("NAMESPACE")).inbox(setting("QUEUE"));
    let mut service = service
        .admin("127.0.0.1:0")
        .waive("durability")
        .waive("shared-consumer");
    service = setting("ACCEPT").split_whitespace().fold(service, Service::accept);
    for word in setting("ROUTES").split(' ') {
        service = match word.split_once('=') {
            Some(("program", name)) => service.program(name),
            Some((kind, "first")) => service.on(kind, first),
            Some((kind, "second")) => service.on(kind, second),
            Some((kind, _)) => service.on(kind, mail),
            None if word == "ignore" => service.ignore("#"),
            None if word == "ignore-spam" => service.ignore("sent").ignore("spam"),
            None if word == "serve" => serve(service, &pool).await?,
            None if word == "web" => service.schedule("tick", "* * * * *").consume_elsewhere(),
            None if word == "no-relay" => service.relay_elsewhere(),
            None if word == "schedule" => service.schedule("yearly", "0 0 1 1 *"),
            None if word == "broker" => {
                let consumer = Consumer::new(format!("queue-{}", std::process::id()), InMemory::new(), Id::Producer);
                service.broker_with(consumer).waive("in-memory")
            }
            None if word == "waive" => service.waive("shared-source").waive("unrouted-sender"),
            None if word == "check" => return Ok(service.check_declarations().await.map(drop)?),
            None => service,
        };
    }

    let monitor = service.monitor();
    tokio::spawn(async move {
        while monitor.health().parts[0].stall.is_some() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        if setting("EXITS_WHEN_READY") == "true" {
            std::process::exit(0);
        }
        if let Some(address) = monitor.admin_address() {
            println!("ready {address}");
        }
        let mut printed = Vec::new();
        loop {
            let findings = monitor.health().findings;
            for finding in findings.iter().filter(|finding| !printed.contains(*finding)) {
                println!("finding {finding:?}");
            }
            for finding in printed.iter().filter(|finding| !findings.contains(finding)) {
                println!("cleared {finding:?}");
            }
            printed = findings;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    Ok(service
        .run()
        .await
        .inspect_err(|error| println!("error {:?}", error.to_string()))?)
}

/// Receives GitHub's webhooks, and sends a job or publishes an event with the id in a request's path.
async fn serve(service: Service<Db>, pool: &sqlx::Pool<Db>) -> anyhow::Result<Service<Db>> {
    let jobs_pool = pool.clone();
    let send = async move |inbox: Inbox<Db>, Path(id): Path<String>| {
        let sent = async {
            let mut tx = idem::begin(&jobs_pool).await?;
            inbox.send(&mut tx, &id, Event::new("job", &())).await?;
            anyhow::Ok(tx.commit().await?)
        };
        sent.await.map_err(|error| error.to_string())
    };
    let events_pool = pool.clone();
    let publish = async move |Path(id): Path<String>| {
        let published = async {
            if let Claimed::Fresh(mut claim) = idem::claim(&events_pool, "publish", &id).await? {
                claim.publish(Event::new("event", &id))?;
                claim.commit().await?;
            }
            anyhow::Ok(())
        };
        published.await.map_err(|error| error.to_string())
    };
    let app = axum::Router::new()
        .route("/jobs/{id}", post(send))
        .route("/events/{id}", post(publish));
    let listener = tokio::net::TcpListener::bind(setting("LISTEN")).await?;
    let webhook = match setting("SENDER").as_str() {
        "" => Webhook::github("secret")?,
        "unnamed" => Webhook::github("secret")?.unnamed(),
        name => Webhook::github("secret")?.name(name)?,
    };
    Ok(service.webhook("/github", webhook).serve_on(listener, app))
}
