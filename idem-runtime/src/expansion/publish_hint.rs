//! Explains `tx.publish(..)` on a bare connection, for which rustc would only say that there is no such method.

use crate::error::Error;

/// Its method takes a reference to the handler's `&mut`, so a user's own `publish` for connections is found first.
pub trait PublishHint {
    fn publish<E: NeedsTx>(&self, _event: E) -> Result<(), Error> {
        Ok(())
    }
}

impl<C: sqlx::Connection> PublishHint for &mut C {}

#[diagnostic::on_unimplemented(
    message = "only a `Tx` can publish an event, and this handler takes a bare connection",
    label = "this event needs the delivery's `Tx`",
    note = "declare the parameter as in `tx: &mut idem::Tx<Postgres>`; its queries stay as they are"
)]
pub trait NeedsTx {}
