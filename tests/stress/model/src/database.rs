//! What the server does.

use crate::state::{Key, State, Transaction};

/// A failed transaction keeps its locks until it ends.
pub(crate) fn holds(transaction: &Transaction, key: Key) -> bool {
    transaction.claims.contains(&key)
}

/// BEGIN in an open transaction only causes a warning.
pub(crate) fn begin(state: &mut State, connection: u8) {
    let begun = state.clock;
    let place = &mut state.pool[usize::from(connection)];
    place.transaction.get_or_insert(Transaction {
        begun,
        ..Transaction::default()
    });
}

/// COMMIT of an aborted transaction does not return an error: it rolls back, and returns `false` here.
pub(crate) fn commit(state: &mut State, transaction: Transaction) -> bool {
    if transaction.aborted {
        return false;
    }
    state.effects += u8::from(transaction.effect);
    let claims = transaction.claims.into_iter();
    state.claims.extend(claims.map(|key| (key, transaction.begun)));
    state.claims.sort_unstable();
    true
}
