//! What SQS, NATS and Redis share. They lend a message for a time, and deliver it again when that is over, whatever
//! has become of the connection. Such a broker implements [`Source`] and [`Lender`], and [`open`] makes the session.

mod loans;
mod session;

pub(crate) use loans::{Lender, Loans, PATIENCE};
pub(crate) use session::{Source, open, window};
