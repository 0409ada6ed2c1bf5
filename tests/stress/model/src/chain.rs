//! Two deliveries on one connection, where the second one's claim is sent behind the first one's COMMIT.
//!
//! The steps are those of the runtime's `protocol/connection/chain.rs`. The server runs the packet one statement at a time,
//! and either task may be frozen or dropped between any two steps. Another process delivers the second message too.

use stateright::{Model, Property};

/// No claim is committed without its effect, and no effect happens twice.
pub const ATOMIC: &str = "P1, P2: each claim has exactly one effect";
/// A delivery only returns `Ok` for a message that has taken effect.
pub const OK_IS_COMMITTED: &str = "P3: `Ok` means committed";
/// Whatever becomes of the second claim, the first delivery reports what its own COMMIT did.
pub const INDEPENDENT: &str = "the second claim does not change the first outcome";

/// A part of the protocol that is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// An error anywhere in the packet is the first delivery's error.
    AnyErrorFailsFirst,
    /// The second delivery takes a claim that was not made for a duplicate.
    UnclaimedIsDuplicate,
    /// The second delivery runs its body although its claim was not fresh.
    AdoptsAnyClaim,
    /// The first delivery uses the connection again without rolling the chained claim back.
    NoRollbackBeforeUse,
    /// A connection whose second delivery was dropped is kept, with its open transaction.
    KeepsOrphan,
}

/// The rules.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

/// The two tasks, their connection and the database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    first: First,
    second: Second,
    packet: Packet,
    /// Who has an uncommitted claim for the second message.
    holder: Option<Holder>,
    has_first_committed: bool,
    has_second_claim: bool,
    second_effects: u8,
    was_first_misreported: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum First {
    #[default]
    Waiting,
    /// It has its result, and still holds the connection.
    Holding {
        is_ok: bool,
        is_chained: bool,
    },
    Ended {
        is_ok: bool,
    },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Second {
    /// Its claim was taken from the list.
    #[default]
    Waiting,
    /// It has to make its own claim.
    Alone,
    /// It has the connection, and may run its body.
    Adopted,
    Acknowledged,
    Dropped,
}

/// How far the server has run the packet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Packet {
    #[default]
    Sent,
    Committed,
    CommitFailed,
    Fresh,
    Duplicate,
    ClaimFailed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Holder {
    Connection,
    /// The connection was closed, and the server has not noticed yet.
    Closed,
    Rival,
}

/// What may happen next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The server runs the packet's next statement. With `false`, the statement fails.
    Serve(bool),
    /// The first delivery reads the packet's result.
    Read,
    /// The result is lost, or the first delivery is dropped. Its connection is closed.
    Lose,
    /// Some delivery commits other work on the connection, while no successor has it.
    Use,
    /// The first delivery's guard is dropped.
    PassOn,
    /// The second delivery takes its next step.
    Deliver,
    /// The second delivery stops waiting for the first one's connection.
    GiveUp,
    /// The second delivery is dropped.
    Drop,
    /// The other process claims the second message.
    RivalClaims,
    /// The other process commits or, with `false`, rolls back.
    RivalEnds(bool),
    /// The server notices that the connection is closed.
    Notice,
}

impl World {
    fn lacks(self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// Returns `None` if the action is not possible in this state.
    fn act(self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Serve(succeeds) => state.serve(succeeds)?,
            Action::Read if state.first == First::Waiting => self.read(state)?,
            Action::Lose if state.first == First::Waiting => {
                state.first = First::Ended { is_ok: false };
                state.close();
                state.release_second();
            }
            Action::Use => self.use_connection(state)?,
            Action::PassOn => self.pass_on(state)?,
            Action::Deliver => state.deliver()?,
            Action::GiveUp if state.second == Second::Waiting => state.release_second(),
            Action::Drop if state.second != Second::Acknowledged => {
                if state.second == Second::Adopted {
                    self.orphan(state);
                }
                state.second = Second::Dropped;
            }
            Action::RivalClaims if state.holder.is_none() && !state.has_second_claim => {
                state.holder = Some(Holder::Rival);
            }
            Action::RivalEnds(commits) if state.holder == Some(Holder::Rival) => {
                state.holder = None;
                if commits {
                    state.commit_second();
                }
            }
            Action::Notice if state.holder == Some(Holder::Closed) => state.holder = None,
            _ => return None,
        }
        Some(())
    }

    fn read(self, state: &mut State) -> Option<()> {
        let is_ok = match state.packet {
            Packet::Sent | Packet::Committed => return None,
            Packet::CommitFailed => false,
            Packet::ClaimFailed => !self.lacks(Mutation::AnyErrorFailsFirst),
            Packet::Fresh | Packet::Duplicate => true,
        };
        let is_chained = state.packet == Packet::Fresh || is_ok && self.lacks(Mutation::AdoptsAnyClaim);
        state.was_first_misreported = is_ok != state.has_first_committed;
        state.first = First::Holding { is_ok, is_chained };
        if !is_chained {
            state.release_second();
            if self.lacks(Mutation::UnclaimedIsDuplicate) {
                state.second = Second::Acknowledged;
            }
        }
        Some(())
    }

    fn use_connection(self, state: &mut State) -> Option<()> {
        if state.holder != Some(Holder::Connection) || state.second == Second::Adopted {
            return None;
        }
        let rolls_back = match state.first {
            First::Waiting => return None,
            First::Holding { is_ok, .. } => {
                state.first = First::Holding {
                    is_ok,
                    is_chained: false,
                };
                !self.lacks(Mutation::NoRollbackBeforeUse)
            }
            // The connection is idle, and its next user knows nothing of the claim.
            First::Ended { .. } => false,
        };
        state.holder = None;
        state.has_second_claim |= !rolls_back;
        state.release_second();
        Some(())
    }

    fn pass_on(self, state: &mut State) -> Option<()> {
        let First::Holding { is_ok, is_chained } = state.first else {
            return None;
        };
        state.first = First::Ended { is_ok };
        if is_chained && state.second == Second::Waiting {
            state.second = Second::Adopted;
        } else {
            self.orphan(state);
        }
        Some(())
    }

    /// Drops a guard that has no delivery left to adopt its claim.
    fn orphan(self, state: &mut State) {
        if !self.lacks(Mutation::KeepsOrphan) {
            state.close();
        }
    }
}

impl State {
    /// Runs COMMIT, or the claim after it. The server does so even if the client has gone.
    fn serve(&mut self, succeeds: bool) -> Option<()> {
        self.packet = match self.packet {
            Packet::Sent if succeeds => {
                self.has_first_committed = true;
                Packet::Committed
            }
            Packet::Sent => Packet::CommitFailed,
            // A claim that meets another one in flight soon times out.
            Packet::Committed if !succeeds || self.holder.is_some() => Packet::ClaimFailed,
            Packet::Committed if self.has_second_claim => Packet::Duplicate,
            Packet::Committed => {
                self.holder = Some(Holder::Connection);
                if self.first != First::Waiting {
                    self.close();
                }
                Packet::Fresh
            }
            _ => return None,
        };
        Some(())
    }

    fn deliver(&mut self) -> Option<()> {
        match self.second {
            Second::Adopted => {
                self.holder = None;
                self.commit_second();
            }
            // An ordinary delivery waits for a claim in flight, and is then one step.
            Second::Alone if self.holder.is_none() => {
                if !self.has_second_claim {
                    self.commit_second();
                }
            }
            _ => return None,
        }
        self.second = Second::Acknowledged;
        Some(())
    }

    fn commit_second(&mut self) {
        self.has_second_claim = true;
        self.second_effects += 1;
    }

    /// Tells the second delivery that no connection will come.
    fn release_second(&mut self) {
        if self.second == Second::Waiting {
            self.second = Second::Alone;
        }
    }

    fn close(&mut self) {
        if self.holder == Some(Holder::Connection) {
            self.holder = Some(Holder::Closed);
        }
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        use Action::{Deliver, Drop, GiveUp, Lose, Notice, PassOn, Read, RivalClaims, RivalEnds, Serve, Use};
        actions.extend([Read, Lose, Use, PassOn, Deliver, GiveUp, Drop, RivalClaims, Notice]);
        actions.extend([Serve(true), Serve(false), RivalEnds(true), RivalEnds(false)]);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        self.act(&mut next, action)?;
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ATOMIC, |_, state: &State| {
                state.second_effects == u8::from(state.has_second_claim)
            }),
            Property::always(OK_IS_COMMITTED, |_, state: &State| {
                let is_first_right = state.first != First::Ended { is_ok: true } || state.has_first_committed;
                is_first_right && (state.second != Second::Acknowledged || state.second_effects > 0)
            }),
            Property::always(INDEPENDENT, |_, state: &State| !state.was_first_misreported),
            Property::sometimes("a chained claim is adopted", |_, state: &State| {
                state.second == Second::Adopted
            }),
            Property::sometimes("a delivery overtakes its chained claim", |_, state: &State| {
                state.second == Second::Acknowledged && state.packet == Packet::Sent && state.first == First::Waiting
            }),
            Property::sometimes("a delivery waits for its own abandoned claim", |_, state: &State| {
                state.second == Second::Alone && state.holder == Some(Holder::Closed)
            }),
        ]
    }
}
