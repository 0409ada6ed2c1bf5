//! The console on a service's admin port.

use idem::{Tenant, Tx, idempotent};
use idem_console::{Access, Console};
use idem_consume::service::MessageId;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};
use idem_tests::Fixture;
use sqlx::Sqlite;

use crate::http::{Site, TOKEN};
use crate::until;

#[idempotent(key = "id", consumer = "greetings", attempts = 5, retain = "forever")]
async fn greet(tx: &mut Tx<'_, Sqlite>, MessageId(id): MessageId) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(&mut **tx).await?;
    Ok(())
}

#[tokio::test]
async fn the_console_can_pause_and_resume_a_consumer() {
    let fixture = Fixture::<Sqlite>::new().await;
    let broker = InMemory::new();
    let pool = fixture.pool(3).await;
    let service = Service::new(&pool, "test")
        .tenant(&Tenant::new("acme/eu").unwrap())
        .consume(Consumer::new("door", broker.clone(), Id::Producer).on("hello", greet))
        .admin("127.0.0.1:0")
        .console(Console::new(&pool), Access::token(TOKEN).unwrap());
    let monitor = service.monitor();
    let visit = async {
        until("the start", async || monitor.health().is_healthy()).await;
        let link = monitor.console_link().unwrap();
        assert!(link.ends_with("/console-acme%2Feu/"), "{link}");
        let site = Site::at(link.trim_end_matches('/').to_owned());
        // The overview says that it is loading until its first reading is done.
        site.wait_for("/", "Pause")
            .await
            .has(200, &["consumer door", "replayer", "Pause"]);
        site.post("/loops", "name=replayer&paused=true").await.has(404, &[]);
        site.post("/loops", "name=consumer door&paused=true")
            .await
            .has(303, &[]);
        site.wait_for("/", "was paused by")
            .await
            .has(200, &["was paused by", "Resume"]);
        broker.publish_to("hello", "m-1", &[], "{}");
        site.post("/loops", "name=consumer door&paused=false")
            .await
            .has(303, &[]);
        site.wait_for("/message?id=m-1", "processed it").await;
        let admin = Site::at(format!("http://{}", monitor.admin_address().unwrap()));
        admin.send("GET", "/livez", &[], "").await.has(200, &[]);
        admin.get("/console").await.has(404, &[]);
    };
    Box::pin(service.run_until(visit)).await.unwrap();
}

#[tokio::test]
async fn startup_fails_if_a_console_is_configured_without_an_admin_port() {
    let fixture = Fixture::<Sqlite>::new().await;
    let pool = fixture.pool(1).await;
    let service = Service::new(&pool, "test").console(Console::new(&pool), Access::random_token().unwrap());
    let error = Box::pin(service.run_until(async {})).await.unwrap_err();
    assert!(error.to_string().contains("call `admin("), "{error}");
}
