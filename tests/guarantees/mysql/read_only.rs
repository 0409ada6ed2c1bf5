//! How the doctor reads `read_only`, which is a number before MariaDB 12, and a word since.

use std::time::Duration;

use idem_tests::{Fixture, Proxy, Wire};
use sqlx::MySql;

#[tokio::test]
async fn the_doctor_finds_a_read_only_server_by_a_number_or_a_word() {
    let fixture = Fixture::<MySql>::new().await;
    idem::migrate(&fixture.pool(1).await).await.unwrap();
    // Other tests share the server, so a proxy puts the value in place of the variable.
    for (value, is_read_only) in [
        ("0                 ", false),
        ("'OFF'             ", false),
        ("1                 ", true),
        ("'ON'              ", true),
        ("'NO_LOCK_NO_ADMIN'", true),
    ] {
        let proxy = Proxy::start(Wire::MySql, &fixture.url, Duration::ZERO).await;
        proxy.replace("@@global.read_only", value);
        let pool = fixture.options(2).connect(&proxy.url(&fixture.url)).await.unwrap();
        let findings = idem::doctor(&pool).await.unwrap().findings;
        let is_found = findings
            .iter()
            .any(|finding| finding.what.contains("accepts no writes"));
        assert_eq!(is_found, is_read_only, "{value}");
    }
}
