//! The limits on waiting that the server is given. Tests check these, since how long a wait took also depends on the
//! machine.

use std::time::Duration;

use idem_tests::Proxy;

use crate::contract::*;

/// A pool whose statements are read on their way to the server.
pub(crate) struct Watched {
    pub(crate) pool: Pool<Db>,
    proxy: Proxy,
}

impl Watched {
    pub(crate) async fn new(test: &Test) -> Self {
        let url = &test.fixture.url;
        let proxy = Proxy::start(db::WIRE.unwrap(), url, Duration::ZERO).await;
        let pool = test.fixture.options(2).connect(&proxy.url(url)).await.unwrap();
        Self { pool, proxy }
    }

    /// The limits that statements have set since the last call. Each is the number after this text.
    pub(crate) fn limits(&self, before: &str) -> Vec<Duration> {
        let (_, statements) = self.proxy.take();
        let parts = statements.iter().flat_map(|statement| statement.split(before).skip(1));
        let limits: Vec<Duration> = parts.filter_map(limit).collect();
        assert!(!limits.is_empty(), "no statement has {before}: {statements:#?}");
        limits
    }
}

/// A number of seconds at the start of the text, or of milliseconds if `ms` follows it.
fn limit(text: &str) -> Option<Duration> {
    let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let unit = if rest.starts_with("ms") {
        Duration::from_millis
    } else {
        Duration::from_secs
    };
    number.parse().ok().map(unit)
}
