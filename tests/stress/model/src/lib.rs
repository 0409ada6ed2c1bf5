//! The protocol of a delivery as a state machine, small enough for a model checker to try every interleaving: two
//! workers, a broker that delivers at least once, a database, a pool, a pruner, and everything that may go wrong among
//! them.
//!
//! The workers follow the library's algorithm step by step:
//!
//! | here | in `idem-runtime/src` |
//! |---|---|
//! | [`Step::Begin`] | `protocol::driver::begin`; `protocol::connection::ConnectionGuard` borrows the pool's connection |
//! | [`Step::Claim`] | `protocol::decide`: an insert that waits for open transactions with the same key |
//! | [`Step::Body`] | the handler, between `begin` and `finish` of `expansion::run` |
//! | [`Step::Commit`] | `Steps::commit`: the seal and COMMIT |
//! | an `Err` of the body ([`Action::Fail`]) | `Steps::roll_back` |
//! | [`Action::Cancel`] | the drop of a `ConnectionGuard`: closes the connection if BEGIN may be under way |
//! | [`Action::Prune`] | `operating::retention::pruner`, with `registry::windows` |
//! | [`Step::Acknowledge`] | the user's code, on `Ok` and never on `Err` |
//!
//! The database and the broker are assumed to be reliable: committed data stays; a unique index accepts no key twice,
//! and makes the second insert wait until the first transaction ends; and the broker redelivers until it gets an
//! acknowledgement, perhaps once more after it, but not after the redelivery window, which includes the time that a
//! delivery spends with a worker. A transaction whose client is gone ends when the server notices, at any later time:
//! with either result if its COMMIT had been sent.
//!
//! [`Mutation`] removes one part of the protocol. The checker finds what then goes wrong, which shows that it would
//! notice.
//!
//! Two separate models cover messages that keep failing: [`letters`] and [`crashes`].
//! Others cover [`effects`] outside the database, the [`outbox`], the [`inbox`], [`groups`] that share a transaction, the
//! [`followers`] of one key in them, a [`chain`] of claims behind commits, and deploys beside old [`replicas`].

mod actions;
pub mod chain;
pub mod crashes;
mod database;
pub mod effects;
pub mod followers;
pub mod groups;
pub mod inbox;
pub mod lanes;
pub mod letters;
pub mod outbox;
mod properties;
mod protocol;
pub mod replicas;
mod state;

use stateright::{Model, Property};

pub use actions::Action;
pub use protocol::{Mutation, Step};
pub use state::{Busy, Connection, Key, Message, State, Transaction, Verdict};

/// How long the broker may redeliver a message after it was published, in ticks of the clock.
pub const REDELIVERY: u8 = 1;

/// The size of the state space.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// One message, or two that ask for the same action (`business_key`).
    pub messages: u8,
    /// How many things may go wrong.
    pub faults: u8,
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

impl World {
    /// Claims are kept for longer than the broker redelivers.
    fn retention(self) -> u8 {
        match self.mutation {
            Some(Mutation::ShortRetention) => REDELIVERY,
            _ => REDELIVERY + 1,
        }
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self.messages, self.faults)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions::possible(*self, state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        actions::act(*self, &mut next, action);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all()
    }
}
