//! Claims the contract's messages in the table by days. All are from the same day.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use idem::delivery::{AsyncFunc, BatchMessage};
use idem::message::OptionalKey;
use idem::retention::Days;
use idem::{Batch, Claimed, Delivery, Error, Key, Outcome, Source};
use sqlx::{PgConnection, PgPool, Postgres};

use crate::db::FROM_PLAIN;

pub(crate) const A_DAY: Duration = Duration::from_hours(24);
/// The age of the oldest claim in milliseconds.
pub(crate) const OLDEST: &str = "SELECT (extract(epoch FROM clock_timestamp() - min(processed_at)) * 1000)::bigint FROM \
    (SELECT processed_at FROM processed_messages UNION ALL SELECT processed_at FROM processed_messages_by_day) AS claims";
pub(crate) const FORGET: &str = "DELETE FROM processed_messages; DELETE FROM processed_messages_by_day";

/// The time of all messages, because midnight may pass during a test.
static NOW: LazyLock<SystemTime> = LazyLock::new(|| match std::env::var("IDEM_TEST_NOW") {
    Ok(seconds) => UNIX_EPOCH + Duration::from_secs(seconds.parse().expect("a number")),
    Err(_) => SystemTime::now(),
});

/// The same time for every message.
pub(crate) fn time_of<T: ?Sized>(_: &T) -> SystemTime {
    *NOW
}

/// Creates both tables. The days come first, because `migrate` would create all the days that the handlers' windows
/// need, for each test.
pub(crate) async fn migrate(pool: &PgPool) -> Result<(), Error> {
    Days::new(pool).retain(A_DAY).ahead(1).create().await?;
    idem::migrate(pool).await
}

fn by_day(delivery: Delivery<'_>) -> Delivery<'_> {
    let delivery = delivery.time(*NOW);
    if FROM_PLAIN { delivery.from_plain() } else { delivery }
}

pub(crate) fn of(consumer: &str, key: impl Key) -> Delivery<'_> {
    by_day(Delivery::of(consumer, key))
}

pub(crate) fn with_business_key(consumer: &str, key: impl OptionalKey, business_key: impl Key) -> Delivery<'_> {
    by_day(Delivery::with_business_key(consumer, key, business_key))
}

pub(crate) fn batch(consumer: &str) -> Batch<'_> {
    let batch = Batch::of(consumer);
    if FROM_PLAIN { batch.from_plain() } else { batch }
}

pub(crate) fn push<'p, 'a>(batch: &'p mut Batch<'a>, key: impl Key) -> BatchMessage<'p, 'a> {
    batch.push(key).time(*NOW)
}

pub(crate) async fn claim<'c>(
    source: impl Source<'c, Database = Postgres>,
    consumer: &str,
    key: impl Key,
) -> Result<Claimed<'c, Postgres>, Error> {
    of(consumer, key).claim(source).await
}

pub(crate) async fn once<'c, F, T, E>(
    source: impl Source<'c, Database = Postgres>,
    consumer: &str,
    key: impl Key,
    body: F,
) -> Result<Outcome<T>, E>
where
    F: for<'t> AsyncFunc<&'t mut PgConnection, Result<T, E>, Fut: Send>,
    E: From<Error>,
{
    of(consumer, key).once(source, body).await
}

/// The environment for another process that delivers, whose messages need the same time.
pub(crate) fn variables() -> [(&'static str, String); 1] {
    let seconds = NOW.duration_since(UNIX_EPOCH).expect("it is later").as_secs();
    [("IDEM_TEST_NOW", seconds.to_string())]
}
