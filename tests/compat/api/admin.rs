//! What probes and scripts see of a service's admin port: its routes, their statuses, and the fields of their JSON.

use std::net::SocketAddr;

use idem::{Tenant, Tx, idempotent};
use idem_consume::service::MessageId;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};
use idem_tests::Fixture;
use idem_tests::consuming::until;
use sqlx::Sqlite;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::json::note;
use crate::snapshot::{Promises, assert_kept};

#[idempotent(key = "id", consumer = "greetings", retain = "forever")]
async fn greet(tx: &mut Tx<'_, Sqlite>, MessageId(id): MessageId) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(&mut **tx).await?;
    Ok(())
}

fn service(store: &Fixture<Sqlite>, pool: &sqlx::SqlitePool) -> Service<Sqlite> {
    Service::new(pool, "test")
        .tenant(&Tenant::new(store.name()).unwrap())
        .consume(Consumer::new("door", InMemory::new(), Id::Producer).on("hello", greet))
        .admin("127.0.0.1:0")
}

async fn visit(address: SocketAddr, state: &str) -> Promises {
    let mut seen = Promises::new();
    for path in ["/healthz", "/readyz", "/livez", "/metrics"] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.0\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap();
        let media_type = head
            .lines()
            .find_map(|line| line.strip_prefix("content-type: "))
            .unwrap();
        seen.insert(format!("{path}, {state}: {status}, {media_type}"));
        if media_type == "application/json" {
            note(&mut seen, &format!("{path}: "), &serde_json::from_str(body).unwrap());
        }
    }
    seen
}

#[tokio::test]
async fn p17_the_admin_port_still_serves_every_route_and_field_of_the_last_release() {
    let store = Fixture::<Sqlite>::new().await;
    let healthy = service(&store, &store.pool(3).await);
    let monitor = healthy.monitor();
    let mut seen = Promises::new();
    let visits = async {
        until("the start", async || monitor.health().is_healthy()).await;
        let address = monitor.admin_address().unwrap();
        seen.extend(visit(address, "healthy").await);

        // A second service on the same port fails, and stays listed.
        let store = Fixture::<Sqlite>::new().await;
        let pool = store.pool(1).await;
        pool.close().await;
        let failing = service(&store, &pool).run_until(std::future::pending::<()>());
        Box::pin(failing).await.unwrap_err();
        seen.extend(visit(address, "unhealthy").await);
    };
    Box::pin(healthy.run_until(visits)).await.unwrap();
    assert_kept("admin.txt", &seen);
}
