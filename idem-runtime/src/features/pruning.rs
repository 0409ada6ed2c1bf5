//! What the pruner shares with the features whose tables it prunes: the context of a run, and its error.

use std::time::Duration;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::prune::report::Pruned;
use crate::backend::tables::SideTable;
use crate::error::Error;
use crate::error::step::Step;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::registry::windows::{InvalidWindow, Windows};
use crate::util::sqlx_internals::sleep;

/// The settings of one run of the pruner.
pub(crate) struct Context<'a, DB: Backend> {
    pub(crate) pool: &'a Pool<DB>,
    pub(crate) windows: &'a Windows,
    /// The most rows to remove between two pauses. A feature may use a lower limit for its table.
    pub(crate) chunk: u32,
    pub(crate) pause: Duration,
    pub(crate) on_progress: &'a (dyn Fn(&Pruned) + Sync),
}

impl<DB: Backend> Context<'_, DB> {
    pub(crate) async fn has_table(&self, table: &SideTable) -> Result<bool, Error> {
        autonomous::exists(&mut ConnectionGuard::acquire(self.pool).await?, table).await
    }

    /// Reports the totals after a chunk, and pauses.
    pub(crate) async fn end_chunk(&self, pruned: &Pruned) {
        (self.on_progress)(pruned);
        self.pause().await;
    }

    /// Sleeps for the pause between two chunks, or until the pool is closed.
    pub(crate) async fn pause(&self) {
        if !self.pause.is_zero() {
            // Ignore the error that means that the pool was closed, because the next statement reports that.
            self.pool.close_event().do_until(sleep(self.pause)).await.ok();
        }
    }
}

/// Why a run of the pruner failed. Earlier chunks are done; the current one was rolled back.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PruneError {
    /// A window is too short. Nothing was removed.
    #[error(transparent)]
    Window(#[from] InvalidWindow),

    /// The claims table is missing, a newer release has migrated it, or the database failed.
    #[error("pruning stopped: {0}")]
    Database(#[source] Error),

    /// The archive cannot be written. The claims that it should have held are still in the table.
    #[error("pruning stopped because the archive cannot be written: {0}; the claims are still in the table")]
    Archive(#[source] std::io::Error),
}

impl PruneError {
    /// Whether a later run may succeed without a change to the program.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Window(_) => false,
            Self::Database(error) => error.is_transient(),
            // A failure to write the archive is transient: the disk may be full, or the network share offline.
            Self::Archive(_) => true,
        }
    }

    pub(crate) fn at_days(error: sqlx::Error) -> Self {
        Self::Database(Error::database(Step::Days)(error))
    }
}
