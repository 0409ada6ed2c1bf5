//! The step that writes a delivery's events before its commit.

use crate::backend::Backend;
use crate::error::Error;
use crate::error::step::Step;
use crate::event::pending::Pending;
use crate::protocol::steps::Steps;
use crate::protocol::stores::Deriving;
use crate::util::codes::{self, ErrorClass};

impl<'s, DB: Backend> Steps<'s, DB> {
    /// Makes the commit write these events.
    pub(crate) fn publishes(&mut self, events: &'s Pending) {
        self.events = Some(events).filter(|events| !events.rows.is_empty() || events.is_in_doubt);
    }

    /// Inserts the delivery's events into the outbox, or queues that INSERT to be sent with the commit.
    pub(super) async fn publish(&mut self, events: &Pending) -> Result<(), Error> {
        // Fail if it is unknown whether a savepoint that published some of these events was rolled back.
        if events.is_in_doubt {
            return Err(Error::transaction_lost());
        }
        let (conn, tx_state) = self.armed.parts();

        // Event ids are derived from the tenant and the message. The first time, check whether another schema or
        // database is in use under the same tenant, and warn if so: its events could get the same ids.
        let deriving = Deriving {
            route: &events.route,
            path: DB::path(tx_state),
        };
        if deriving.is_new() {
            deriving.note::<DB>(conn).await.map_err(Error::at_seal)?;
        }
        let Err(error) = DB::publish(conn, tx_state, &events.rows).await else {
            return Ok(());
        };
        // The INSERT of the events also fails if the handler's body has ended the transaction. Check whether that
        // happened, and if so, report it instead of the INSERT's error.
        if !matches!(codes::classify(&error), ErrorClass::Conflict | ErrorClass::Disconnected) {
            DB::prove(conn, tx_state).await.map_err(Error::at_seal)?;
        }
        Err(Error::database(Step::Publish)(error))
    }
}
