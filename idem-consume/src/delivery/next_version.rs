//! Lets a message without a route wait for a worker that is being deployed.

use idem::Backend;

use crate::delivery::context::Delivery;
use crate::delivery::decide::NextVersion;
use crate::delivery::park::StoreError;
use crate::delivery::result::Interruption;
use crate::delivery::state::Wait;

/// What the inbox shows as the error of such a message.
const REASON: &str = "no running worker has a route for this type; the message waits for one that is being deployed";

impl<DB: Backend> Delivery<'_, DB> {
    /// Finds out whether a newer web process has a route for the message. Retries until the database answers, as storing the
    /// dead letter would.
    pub(super) async fn check_next_version(&mut self) -> Result<(), Interruption> {
        self.next_version = NextVersion::None;
        let Some(web_routes) = self.shared.web_routes() else {
            return Ok(());
        };
        // A copy is for a handler that a worker has had, and not for a new one.
        if self.copy_for.is_some() {
            return Ok(());
        }

        let ask = |_| async {
            let answer = web_routes.expects(&self.message.received, self.round_began);
            self.unless_cancelled(answer).await?.map_err(StoreError::Failed)
        };
        // Box the future, because otherwise this rare path would enlarge the task of every message.
        if Box::pin(self.until_stored(ask)).await? {
            self.next_version = NextVersion::HasRoute;
        }
        Ok(())
    }

    /// Puts the message back into the inbox. That counts as progress for the health check.
    pub(super) fn leave_to_next_version(&self, wait: Wait) {
        self.tracked.settled();
        self.upstream.handle.wait_again(wait, Some(REASON));
    }
}
