//! What SQS, NATS and Redis share. They lend a message for a time, and deliver it again when that is over, whatever
//! has become of the connection. Such a broker implements [`Source`] and [`Lender`], and [`open`] makes the session.

mod loans;
mod session;

#[cfg(feature = "redis")]
pub(crate) use loans::PATIENCE;
pub(crate) use loans::{Lender, Loans};
pub(crate) use session::{Source, open, window};
