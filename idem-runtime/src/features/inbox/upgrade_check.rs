//! Refuses to use a table that still has to be [upgraded](Queue::upgrade).

use crate::backend::Backend;
use crate::backend::inbox_layout::Layout;
use crate::error::Error;
use crate::features::inbox::queue::Queue;
use crate::features::reach::require_none;
use crate::protocol::connection::ConnectionGuard;
use crate::util::finding::{Finding, Severity};

/// The condition for a row that the upgrade has yet to convert.
pub(super) const IS_UNCONVERTED: &str = "kind = ''";

impl<DB: Backend> Queue<DB> {
    /// Says what to do if the table has to be upgraded.
    ///
    /// # Errors
    ///
    /// If the database fails.
    #[doc(hidden)]
    pub async fn pending_upgrade(&self) -> Result<Option<Finding>, Error> {
        Ok(as_error(self.layout().await?))
    }

    /// Fails if the table has to be upgraded.
    pub(crate) async fn require_upgraded(&self) -> Result<(), Error> {
        require_current(self.layout().await?)
    }

    pub(super) async fn layout(&self) -> Result<Layout, Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        guard.run(Layout::read::<DB>).await.map_err(Error::at_inbox)
    }
}

/// Like [`Queue::require_upgraded`], in the user's transaction.
pub(super) async fn require_upgraded_in<DB: Backend>(transaction: &mut DB::Connection) -> Result<(), Error> {
    require_current(Layout::read::<DB>(transaction).await.map_err(Error::at_inbox)?)
}

pub(super) fn require_current(layout: Layout) -> Result<(), Error> {
    require_none(Vec::from_iter(as_error(layout)))
}

/// The doctor only warns of an old table, because its program may not use the inbox.
fn as_error(layout: Layout) -> Option<Finding> {
    let mut finding = layout.finding()?;
    finding.severity = Severity::Error;
    Some(finding)
}
