//! Requests that take long or never arrive in full, and what a running service says about them.

use std::time::Duration;

use axum::body::Bytes;
use axum::routing::post;
use idem_tests::consuming::until;
use idem_tests::examples::PATIENCE;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::running::{PAY, Running, answer, fetch, send};
use super::world::{Fault, HOUR, World};

const HALF_A_HEAD: &str = "POST /echo HTTP/1.1\r\nhost: test\r\ncontent-le";
const HALF_A_BODY: &str = "POST /echo HTTP/1.1\r\nhost: test\r\ncontent-length: 10\r\n\r\nhalf";
const WHOLE: &str = "POST /echo HTTP/1.1\r\nhost: test\r\ncontent-length: 4\r\n\r\nping";

async fn start(world: &World) -> Running {
    let router = world.api().route("/echo", post(async |body: Bytes| body));
    // Services that name the same address would share their admin server.
    let admin = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let service = world.booking().grace(HOUR).admin(admin.to_string());
    Running::start(world, service, Some(router)).await.started().await
}

/// What the server sends before it closes the connection.
async fn rest(mut stream: TcpStream) -> String {
    let mut text = String::new();
    let read = timeout(PATIENCE, stream.read_to_string(&mut text)).await;
    read.expect("the connection is still open").unwrap();
    text
}

/// Sends a whole request on a connection that stays open.
async fn ping(stream: &mut TcpStream) {
    stream.write_all(WHOLE.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(b"ping") {
        assert_ne!(stream.read_buf(&mut received).await.unwrap(), 0);
    }
}

/// Idle connections that have been used, and requests with a slow handler, stay open.
#[tokio::test]
async fn p16_the_server_closes_connections_whose_request_never_arrives_in_full() {
    let world = World::new().await;
    let running = start(&world).await;
    let mut idle = send(running.address, "").await;
    ping(&mut idle).await;
    world.bank.set(Fault::Hang);
    let slow = send(running.address, PAY).await;
    until("the call", async || world.bank.books().calls == 1).await;

    let mut reused = send(running.address, "").await;
    ping(&mut reused).await;
    reused.write_all(HALF_A_HEAD.as_bytes()).await.unwrap();
    let heads = [
        reused,
        send(running.address, "").await,
        send(running.address, HALF_A_HEAD).await,
        send(running.monitor.admin_address().unwrap(), HALF_A_HEAD).await,
    ];
    let body = rest(send(running.address, HALF_A_BODY).await).await;
    assert!(body.starts_with("HTTP/1.1 408"), "{body}");
    for head in heads {
        assert_eq!(rest(head).await, "");
    }

    ping(&mut idle).await;
    world.bank.set(None);
    assert_eq!(answer(slow).await.0, 201);
    running.end().await;
}

#[tokio::test]
async fn p16_a_partly_received_request_does_not_delay_shutdown() {
    let world = World::new().await;
    let running = start(&world).await;
    let _head = send(running.address, HALF_A_HEAD).await;
    let _body = send(running.address, HALF_A_BODY).await;
    // Connections are accepted in order, so the server has both after this.
    assert_eq!(fetch(running.address, "/livez").await.0, 200);
    running.begin_stop().await;
    timeout(PATIENCE, running.end()).await.expect("the stop still waits");
}

#[tokio::test]
async fn p13_startup_warns_if_an_endpoints_provider_timeout_exceeds_the_shutdown_grace_period() {
    // The bank's timeout is 20 seconds.
    for (grace, warns) in [(10, true), (30, false)] {
        let world = World::new().await;
        let service = world.booking().grace(Duration::from_secs(grace));
        let running = Running::start(&world, service, Some(world.api())).await.started().await;
        let findings = running.monitor.health().findings.join("\n");
        let warning = "`pay` calls a provider whose timeout is 20s";
        assert_eq!(findings.contains(warning), warns, "{findings}");
        running.end().await;
    }
}

#[tokio::test]
async fn p16_the_health_check_reports_an_unanswered_charge_that_the_client_never_retried() {
    let world = World::new().await;
    let running = start(&world).await;
    world.bank.set(Fault::Lost(Duration::ZERO));
    assert_eq!(answer(send(running.address, PAY).await).await.0, 503);
    running.end().await;
    let age = sqlx::raw_sql("UPDATE idem_effects SET ends_at = ends_at - 180000");
    age.execute(&world.pool).await.unwrap();

    let running = start(&world).await;
    until("the finding", async || {
        let (status, text) = fetch(running.address, "/healthz").await;
        status == 200 && text.contains("1 unanswered")
    })
    .await;
    running.end().await;
}
