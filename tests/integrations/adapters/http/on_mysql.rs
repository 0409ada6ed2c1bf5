//! What only MySQL and MariaDB can get wrong.

use std::time::Duration;

use idem_tests::{Proxy, Wire};

use super::server::{Server, layer};

/// After a page split, another request's lock can cover the gap in which a new key belongs. The test reads the claim's
/// limit, since the length of a real wait would depend on the machine.
#[tokio::test]
async fn a_new_key_waits_briefly_for_a_lock_instead_of_getting_409() {
    let server = Server::start().await;
    let url = &server.fixture.url;
    let proxy = Proxy::start(Wire::MySql, url, Duration::ZERO).await;
    let pool = server.fixture.options(2).connect(&proxy.url(url)).await.unwrap();
    let request = server.request_through(layer(&pool), "k1").await;
    request.send().await.assert_fresh(201);

    let (_, packets) = proxy.take();
    let claim = packets.iter().find(|packet| packet.contains("INTO processed_messages"));
    assert!(claim.unwrap().contains(", innodb_lock_wait_timeout = 1,"), "{claim:?}");
}
