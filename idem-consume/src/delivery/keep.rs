//! Keeps a finished message before it is acknowledged, in a service with `keep_finished`.

use std::time::Instant;

use idem::Backend;
use idem::internal::erased;

use crate::delivery::context::Delivery;
use crate::delivery::lanes::KeyPermit;
use crate::delivery::park::StoreError;
use crate::delivery::record::HandlerCall;
use crate::delivery::result::Interruption;
use crate::delivery::store::Finished;
use crate::health::wait::Why;

impl<DB: Backend> Delivery<'_, DB> {
    /// Stores the message with the calls that have ended, and retries until that succeeds. A call that goes on as a copy is added
    /// when that copy is finished.
    pub(super) async fn keep(&mut self) -> Result<(), Interruption> {
        let Some(keep) = self.shared.keeper().filter(|_| !self.is_kept) else {
            return Ok(());
        };
        let is_ignored = self.calls.is_empty() && self.unroutable.is_none();
        // A copy was kept when its message arrived, and has nothing to add without a call.
        if is_ignored && self.copy_for.is_some() {
            return Ok(());
        }
        let arrived = self.key_permit.as_ref().map_or_else(Instant::now, KeyPermit::arrived);
        let store = |_| {
            let storing = keep(Finished {
                message: &self.message.received,
                key: self.message.key.as_deref().or(self.copy_key.as_deref()),
                is_ignored,
                sent: Some(self.message.count.sent),
                arrived,
                calls: self.calls.iter().filter_map(HandlerCall::ended).collect(),
            });
            async { storing.await.map_err(StoreError::Failed) }
        };
        self.tracked.enter(Why::Settlement);
        // Box the future, because otherwise it would enlarge the task of every message in every service.
        erased(self.until_stored(store)).await?;
        self.is_kept = true;
        Ok(())
    }
}
