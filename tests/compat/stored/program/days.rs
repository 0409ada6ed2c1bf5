//! Claims in PostgreSQL's daily partitions.

use std::time::{Duration, SystemTime};

use idem::{Delivery, Error};
use sqlx::{PgConnection, PgPool};

use crate::program::{Seen, deliver};
use crate::release::Days;

/// The length of a day.
pub(crate) const SECONDS: u64 = 24 * 60 * 60;

/// Creates the days from three days ago until tomorrow.
pub(crate) async fn create(pool: &PgPool) {
    let days = Days::new(pool).retain(Duration::from_secs(3 * SECONDS));
    days.ahead(1).create().await.unwrap();
}

/// Delivers messages of yesterday and today, which is given in days since 1970. Only the last has a stored value.
pub(crate) async fn deliver_all(pool: &PgPool, today: u64, cents: i64) -> Vec<Seen> {
    let midnight = SystemTime::UNIX_EPOCH + Duration::from_secs(today * SECONDS);
    let before = midnight - Duration::from_millis(1);
    let version_7 = uuid::Uuid::from_u128((u128::from(today * SECONDS * 1000 - 1) << 80) | (0x7000_8000 << 48));
    let of = |id| Delivery::of("days", id).fingerprint(cents);
    let body = async |_: &mut PgConnection| Ok::<_, Error>(cents);
    vec![
        deliver(pool, of("today").time(midnight)).await,
        deliver(pool, of("yesterday").time(before)).await,
        deliver(pool, of("by its id").time(version_7)).await,
        deliver(pool, of("moved").time(midnight).from_plain()).await,
        Seen::of(of("value").time(midnight).replay(pool, body).await),
    ]
}
