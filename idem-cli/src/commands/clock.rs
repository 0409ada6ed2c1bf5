//! The database's clock, for ages and for filters by time.

use std::time::{Duration, SystemTime};

use sqlx::Pool;

use crate::args::Moment;
use crate::database::Database;
use crate::failure::Failure;
use crate::store::Store;
use crate::text;

/// When the command started, in milliseconds since 1970.
pub(super) struct Clock(i64);

impl Clock {
    pub(super) async fn read<DB: Store>(
        pool: &Pool<DB>,
        database: &Database,
        rights: &'static str,
    ) -> Result<Self, Failure> {
        let explain = database.explain(rights);
        let now = DB::now(pool).await.map_err(|error| explain(error.into()))?;
        let now = chrono::DateTime::parse_from_rfc3339(&now).map_err(|error| explain(error.to_string().into()))?;
        Ok(Self(now.timestamp_millis()))
    }

    pub(super) fn age(&self, time: SystemTime) -> String {
        let age = self.time(Moment::Ago(0)).duration_since(time).unwrap_or_default();
        text::age(age.as_secs().cast_signed())
    }

    pub(super) fn time(&self, moment: Moment) -> SystemTime {
        let milliseconds = match moment {
            Moment::Ago(age) => self.0.saturating_sub(age),
            Moment::Since1970(time) => time,
        };
        SystemTime::UNIX_EPOCH + Duration::from_millis(milliseconds.try_into().unwrap_or(0))
    }
}
