//! A claim is read back after COMMIT unless the server is known to be in no cluster.

use std::time::Duration;

use idem_tests::Proxy;

use crate::contract::*;

/// The packets of a delivery on a pool, of which there have been others.
async fn packets(lacks_galera: bool) -> (Vec<String>, bool) {
    let test = Test::new(1).await;
    let url = &test.fixture.url;
    let proxy = Proxy::start(db::WIRE.unwrap(), url, Duration::ZERO).await;
    if lacks_galera {
        proxy.replace("wsrep_on", "wsrep_no");
    }
    let pool = test.fixture.options(1).connect(&proxy.url(url)).await.unwrap();
    for message in ["warm", "evt-1"] {
        let _ = proxy.take();
        let outcome = on_connection(&pool, message, Body::Succeeds).await;
        assert_eq!(outcome.unwrap(), Outcome::Processed(7));
        assert_eq!(test.effects_of(message).await, 1);
    }
    let mut packets = proxy.take().1;
    // This one only resets sqlx's depth, and may or may not have been sent yet.
    packets.retain(|sql| sql != "COMMIT");
    (packets, test.number("SELECT 0 /*M!100000 + 1 */").await == 1)
}

fn has(packets: &[String], text: &str) -> bool {
    packets.iter().any(|sql| sql.contains(text))
}

#[tokio::test]
async fn a_standalone_mariadb_does_not_read_the_claim_back_after_commit() {
    let (packets, is_mariadb) = packets(false).await;
    let statements: usize = packets.iter().map(|sql| sql.split("; ").count()).sum();
    assert_eq!(statements, if is_mariadb { 10 } else { 12 }, "{packets:?}");
    assert_eq!(has(&packets, "EXISTS"), !is_mariadb, "{packets:?}");
}

#[tokio::test]
async fn a_server_without_galera_variables_is_queried_for_them_only_once() {
    let (packets, is_mariadb) = packets(true).await;
    assert!(has(&packets, "EXISTS"), "{packets:?}");
    // MySQL skips the comment that names them.
    assert_eq!(has(&packets, "wsrep"), !is_mariadb, "{packets:?}");
}
