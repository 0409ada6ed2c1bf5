//! Warns if the clocks of the process and the database disagree.

use std::time::{Duration, SystemTime};

use chrono::DateTime;
use idem::Backend;
use idem::operator::Operator;
use sqlx::Pool;
use tokio::time::timeout;

use crate::delivery::settlement::DEADLINE;
use crate::health::finding::Finding;
use crate::service::health::Monitor;

/// The largest difference that causes no warning. It exceeds the query's timeout, so a slow answer cannot look like a
/// wrong clock.
const TOLERANCE: Duration = Duration::from_mins(1);

/// Warns if the two clocks differ by more than [`TOLERANCE`]. Ignores a failure of the database, because the service's
/// loops report that.
pub(super) async fn compare<DB: Backend>(pool: &Pool<DB>, monitor: &Monitor) {
    let Ok(Ok(now)) = timeout(DEADLINE, Operator::new(pool).now()).await else {
        return;
    };
    let Ok(now) = DateTime::parse_from_rfc3339(&now) else {
        return;
    };
    let own = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let difference = own.abs_diff(now.timestamp().unsigned_abs());
    if difference > TOLERANCE.as_secs() {
        let what = format!(
            "the clocks of this process and the database are {} apart, so delayed messages and ticks may come at the \
             wrong time, `max_age` may misjudge a message's age, and signed webhooks may be refused",
            idem::internal::duration::write(Duration::from_secs(difference))
        );
        monitor.warn(&Finding::warning("clock", what, "synchronise both machines by NTP"));
    }
}
