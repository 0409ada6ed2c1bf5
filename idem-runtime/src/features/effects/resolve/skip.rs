//! Lets an effect's `read` decide what to send, and records a *skip*: its decision to make no call.
//!
//! A skip is stored as a declined row in `idem_effects`, under an idempotency key that is never sent. It becomes final
//! only when the handler's transaction locks that row and finds it unchanged (see [`Fence`]). Until then, a concurrent
//! delivery whose `read` returns a request may still make the call, and the delivery that skipped then fails.

use std::error::Error as StdError;

use crate::backend::Backend;
use crate::error::Error;
use crate::features::effects::effect::{Failed, NO_REQUEST};
use crate::features::effects::queries;
use crate::features::effects::read::{Fence, read_only};
use crate::features::effects::record::Record;
use crate::features::effects::resolve::{Resolution, Resolver};
use crate::protocol::failpoints;

#[derive(Debug, thiserror::Error)]
#[error("its `read` has failed: {0}")]
struct ReadFailed(#[source] Box<dyn StdError + Send + Sync>);

impl<DB: Backend> Resolver<'_, '_, DB> {
    /// Runs the effect's `read`, if it has one, to get the request. Returns `None` if there is a request to send, and
    /// the outcome if `read` skipped the call.
    ///
    /// The caller must know that no earlier call can have taken effect. `seen` is the effect's row that shows this, if
    /// a row exists.
    pub(super) async fn read_or_skip(&mut self, seen: Option<&Record>) -> Result<Option<Resolution>, Error> {
        let Some(read) = self.read else {
            return Ok(None);
        };

        let guard = self.slot.outside_transaction().await?;
        let failed = match failpoints::spared(read_only(guard, read)).await? {
            Ok(None) => return self.skip(seen).await.map(Some),
            Ok(Some(Ok(request))) => {
                self.request = request;
                return Ok(None);
            }
            Ok(Some(Err(why))) => Failed::rejected(format!("its request {why}")),
            Err(failed) => Failed::rejected(ReadFailed(failed.source)),
        };
        Err(failed.into_error(self.name))
    }

    /// Records that the call was skipped. If an earlier call was made, its idempotency key is replaced by a new one. A
    /// late success of that call is then reported to operators as stranded: done, but used by no handler.
    ///
    /// `seen` is the effect's row, if it has one. Returns a `Fence`: a statement with which the handler's transaction
    /// checks that no other delivery has started the call since.
    async fn skip(&mut self, seen: Option<&Record>) -> Result<Resolution, Error> {
        // Make the statements below write a skip instead of a started call.
        NO_REQUEST.clone_into(&mut self.request);
        self.statements.skip_instead();

        // Get the fencing token of a row that records the skip, and write that row unless an earlier delivery did.
        let token = if let Some(record) = seen.filter(|record| record.is_skipped()) {
            record.token
        } else {
            let change = match seen.map(|record| (record, record.generation + 1)) {
                Some((record, next)) => self.statements.take(record, Some(&(next, self.new_request(next)))),
                None => self.statements.start(&self.new_request(0)),
            };

            match self.change(&change).await? {
                Some(record) if record.is_skipped() => record.token,
                // Another worker changed the row first.
                other => return self.overtaken(other).await,
            }
        };

        // Fail if another row of the message may be this same effect under another key, as after a rename. Also keep
        // that row from being pruned.
        if let Some((rival, error)) = self.rival() {
            self.change(&queries::reopen(rival)).await?;
            return Err(error);
        }

        let effect = self.name.to_owned();
        let statement = self.statements.fence(token);
        Ok(Resolution::Skipped(Fence { effect, statement }))
    }
}
