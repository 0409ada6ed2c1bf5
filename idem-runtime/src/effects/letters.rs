//! From dead letters to the effects of their messages, and back.

use crate::database::dialect::Backend;
use crate::database::ledger::{NOT_APPLIED, UNSETTLED};
use crate::database::letters::{ACTION, is_of_others};
use crate::effects::entry::Entry;
use crate::effects::key::EffectKey;
use crate::effects::ledger::Ledger;
use crate::error::Error;
use crate::failures::dead_letters::DeadLetters;
use crate::failures::filter::Filter;

impl<DB: Backend> DeadLetters<DB> {
    /// The effects of these letters' messages that no handler has applied, the oldest first. Look at them before you
    /// [`discard`](Self::discard) the letters: that undoes nothing, so a charge would stay without its order.
    ///
    /// A letter that stands for handlers of other consumers finds their unsettled effects by its own key, or by its
    /// message's id.
    ///
    /// # Errors
    ///
    /// Those of [`Ledger::list`].
    pub async fn effects(&self, filter: &Filter) -> Result<Vec<Entry>, Error> {
        let ledger = Ledger::new(&self.pool);
        let (status, letters) = (ledger.status().await?, filter.condition(DB::KIND));
        let condition = format!(
            "applied = {NOT_APPLIED} AND {status} <> 'applied' \
             AND ((e.consumer, e.message_id) IN (SELECT {ACTION} FROM idem_dead_letters WHERE {letters}) \
               OR {status} IN {UNSETTLED} AND EXISTS (SELECT 1 FROM idem_dead_letters WHERE {letters} AND {}))",
            is_of_others(DB::KIND)
        );
        ledger.entries(&status, &condition, u32::MAX).await
    }
}

impl Filter {
    /// Only letters whose message has the effect with this key.
    pub fn effect(mut self, key: &EffectKey) -> Self {
        self.effects.push(key.to_string());
        self
    }
}
