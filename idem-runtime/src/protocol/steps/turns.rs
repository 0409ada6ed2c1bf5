//! The steps around each body's *turn* in a transaction that a group of deliveries shares.

use crate::backend::Backend;
use crate::backend::claims::ClaimKey;
use crate::backend::group::{Objection, Opening, Survey};
use crate::backend::options::GroupOptions;
use crate::error::Error;
use crate::message::value::InvalidValue;
use crate::protocol::steps::Steps;
use crate::util::erased::erased;

impl<DB: Backend> Steps<'_, DB> {
    /// Ends the work of one delivery in a shared transaction, after its body succeeded. Checks that the transaction is
    /// intact, and stores `value` under the delivery's claim.
    pub(crate) async fn end_turn(
        &mut self,
        options: GroupOptions,
        consumer: &str,
        claim: ClaimKey<'_>,
        value: Option<Result<String, InvalidValue>>,
    ) -> Result<(), Error> {
        // If the body ran under a savepoint of its own, check that it left no other one open, and release it. The
        // expected depth of 2 is the shared transaction and that savepoint.
        if options.nests {
            let (conn, tx_state) = self.armed.parts();
            DB::settle_after_body(conn, tx_state).await.map_err(Error::at_seal)?;
            self.expect_depth(2)?;
            DB::release(self.armed.conn, 1).await.map_err(Error::at_seal)?;
        }
        let (conn, tx_state) = self.armed.parts();
        DB::check_turn(conn, tx_state).await.map_err(Error::at_seal)?;
        // Compare sqlx's transaction depth only now: on SQLite, it is not up to date until a statement such as the
        // check above has run.
        self.expect_depth(1)?;
        match value {
            Some(json) => erased(self.store(consumer, &[claim], json)).await,
            None => Ok(()),
        }
    }

    /// See [`Groups::begin_turns`](crate::backend::transactions::groups::Groups::begin_turns).
    pub(crate) async fn begin_turns(&mut self, opening: Opening<'_, DB>) -> sqlx::Result<Option<Objection>> {
        let (conn, tx_state) = self.armed.parts();
        DB::begin_turns(conn, tx_state, opening).await
    }

    /// See [`Groups::end_turns`](crate::backend::transactions::groups::Groups::end_turns).
    pub(crate) async fn end_turns(&mut self, survey: &Survey) -> sqlx::Result<Option<Objection>> {
        let (conn, tx_state) = self.armed.parts();
        DB::end_turns(conn, tx_state, survey).await
    }

    /// See [`Groups::commit_probe`](crate::backend::transactions::groups::Groups::commit_probe).
    pub(crate) fn commit_probe(&mut self) -> Option<String> {
        DB::commit_probe(self.armed.parts().1)
    }
}
