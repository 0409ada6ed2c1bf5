//! The part of the [program](crate::program) that fills the side tables, which releases have since format 2.

pub(crate) mod effects;
pub(crate) mod events;
pub(crate) mod letters;

use std::path::Path;
use std::time::Duration;

use sqlx::Pool;

use crate::program::Db;

/// For every limit that the checked-in data must never reach.
pub(crate) const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);

/// Runs after [`program::write`](crate::program::write).
pub(crate) async fn write<DB: Db>(pool: &Pool<DB>, folder: &Path) {
    effects::archive(pool, folder).await;
    effects::write(pool).await;
    letters::write(pool).await;
    events::write(pool).await;
}
