//! Writes a delivery's events, between its body and its end.

use crate::database::dialect::Dialect;
use crate::error::Error;
use crate::error::step::Step;
use crate::event::bell;
use crate::event::pending::Pending;
use crate::fault::{self, Fault};
use crate::protocol::session::Session;
use crate::protocol::stores::Deriving;

impl<'s, DB: Dialect> Session<'s, DB> {
    /// Makes the commit write these events.
    pub(crate) fn publishes(&mut self, events: &'s Pending) {
        self.events = Some(events).filter(|events| !events.rows.is_empty() || events.is_in_doubt);
    }

    pub(super) async fn publish(&mut self, events: &Pending) -> Result<(), Error> {
        if events.is_in_doubt {
            return Err(Error::transaction_lost());
        }
        self.note_store(events).await.map_err(Error::at_seal)?;
        let Err(error) = DB::publish(self.conn, &mut self.undo.anchor, &events.rows).await else {
            return Ok(());
        };
        // The fence refuses the statement if the body has lost the transaction, and that is the error to report.
        if !matches!(fault::of(&error), Fault::Conflict | Fault::Disconnected) {
            DB::prove(self.conn, &self.undo.anchor).await.map_err(Error::at_seal)?;
        }
        Err(Error::database(Step::Publish)(error))
    }

    async fn note_store(&mut self, events: &Pending) -> sqlx::Result<()> {
        let (route, path) = (&events.route, DB::path(&self.undo.anchor));
        let deriving = Deriving { route, path };
        if deriving.is_new() {
            deriving.note::<DB>(self.conn).await?;
        }
        Ok(())
    }

    /// After the commit. In a caller's transaction, a relay would not see the events yet.
    pub(super) fn announce(&self) {
        if self.events.is_some() && self.level.is_outermost() {
            bell::wake();
        }
    }
}
