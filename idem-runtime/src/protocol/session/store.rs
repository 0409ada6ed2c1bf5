//! Stores a handler's value with its claims, for `replay`.

use crate::database::dialect::Dialect;
use crate::database::in_flight::InFlight;
use crate::database::rows::{Call, Place};
use crate::error::Error;
use crate::message::value::InvalidValue;
use crate::protocol::session::Session;

impl<DB: Dialect> Session<'_, DB> {
    /// Stores a value with these claims and commits, or rolls back if it cannot be stored.
    pub(crate) async fn commit_with(
        &mut self,
        consumer: &str,
        places: &[Place<'_>],
        json: Result<String, InvalidValue>,
    ) -> Result<(), Error> {
        let stored = match json {
            Ok(json) => self.store(consumer, places, &json).await,
            Err(invalid) => Err(invalid.into()),
        };
        if stored.is_err() {
            self.roll_back().await;
            return stored;
        }
        self.commit().await
    }

    async fn store(&mut self, consumer: &str, places: &[Place<'_>], json: &str) -> Result<(), Error> {
        if places.is_empty() {
            return Err(Error::Combination(
                "the claim of a batch or a version cannot store the value of a single message; end it with `commit`",
            ));
        }
        let call = Call {
            consumer,
            in_flight: InFlight::Wait,
            persistent: self.level.persistent,
            joins: !self.level.is_outermost(),
            is_batch: false,
        };
        self.check_depth().await?;
        let anchor = &self.undo.anchor;
        let proven = DB::prove(self.conn, anchor).await;
        proven.map_err(Error::at_seal)?;
        let (plain, by_day) = places.split_at(places.partition_point(|place| place.day.is_none()));
        let mut rows = 0;
        for places in [plain, by_day] {
            if !places.is_empty() {
                let stored = DB::store(self.conn, call, anchor, places, json).await;
                rows += stored.map_err(Error::at_store)?;
            }
        }
        // As long as the transaction exists, the claims are its own, so each takes the value.
        if usize::try_from(rows) != Ok(places.len()) {
            return Err(Error::transaction_lost());
        }
        Ok(())
    }
}
