//! Messages of one key that wait in the inbox for one handler, while their broker moves the key between two processes.
//!
//! Each process has a consumer, which takes messages from the broker, and a reader of the table. Either may be frozen
//! between any two steps. The steps are those of `idem-consume`'s `delivery/waiting.rs` and the runtime's
//! `features/inbox/subscription.rs`. As elsewhere, the time for which a worker holds a message is part of the redelivery window.

use stateright::{Model, Property};

/// No message takes effect before an earlier one, or twice.
pub const ORDER: &str = "P19: once each, and in order";
/// A message that the broker may forget has taken effect, or is in the table.
pub const KEPT: &str = "P19: never lost";
/// Unless a process has died, a first row never sleeps without somebody being about to wake it.
pub const WOKEN: &str = "P19: no lost wake-up";

/// A part of the protocol that is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// The message is acknowledged before it is stored.
    AcknowledgeFirst,
    /// A consumer only knows of the rows that it has stored itself.
    OwnRowsOnly,
    /// A reader takes any row that is due.
    TakeFollowers,
    /// A reader that has put a row to sleep does not look for the first row again.
    NoSecondLook,
    /// The pruner removes the claim of a message that still waits.
    PruneRegardless,
}

/// The size of the state space.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// How many messages the key has.
    pub messages: u8,
    /// How many things may go wrong.
    pub faults: u8,
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

/// The broker, the database and both processes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    acknowledged: u8,
    claims: u8,
    applied: Vec<u8>,
    rows: Vec<Row>,
    stored: u8,
    processes: [Process; 2],
    /// The process that has the key.
    owner: usize,
    faults: u8,
    has_crashed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Row {
    id: u8,
    message: u8,
    turn: Turn,
    writer: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Turn {
    Due,
    Asleep,
    Leased(usize),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Process {
    /// The messages that the broker has sent, in order.
    received: Vec<u8>,
    consumer: Consumer,
    reader: Reader,
}

/// The next step for the first message that was received.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Consumer {
    #[default]
    Check,
    Call,
    Store,
    Acknowledge,
}

/// The reader's next step, with the id of its row.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Reader {
    #[default]
    Choose,
    Take(u8),
    Sleep(u8),
    Call(u8, u8),
    Delete(u8),
    Look,
    Wake(u8),
}

/// What may happen next, in the process with this number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The consumer takes its next step. With `true`, the handler fails.
    Consume(usize, bool),
    /// The reader takes its next step. With `true`, the handler fails.
    Read(usize, bool),
    /// The reader finds that the row at this index is due.
    Choose(usize, usize),
    /// The process dies, and another takes its place.
    Crash(usize),
    /// The leases of the process end.
    Expire(usize),
    /// The broker gives the key, and all that is not acknowledged, to the other process.
    Move,
    /// The pruner removes the claim of this message.
    Prune(u8),
}

impl World {
    fn lacks(self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    fn deliver(self, state: &mut State) {
        let acknowledged = state.acknowledged;
        let open = (0..self.messages).filter(|message| acknowledged & 1 << message == 0);
        state.processes[state.owner].received.extend(open);
    }

    fn consume(self, state: &mut State, at: usize, fails: bool) -> Option<()> {
        let message = *state.processes[at].received.first()?;
        let step = state.processes[at].consumer;
        if fails && step != Consumer::Call {
            return None;
        }
        let is_known = |row: &Row| row.writer == at || !self.lacks(Mutation::OwnRowsOnly);
        state.processes[at].consumer = match step {
            Consumer::Check if state.rows.iter().any(is_known) => Consumer::Store,
            Consumer::Check => Consumer::Call,
            Consumer::Call if fails => Consumer::Store,
            Consumer::Call => {
                state.apply(message);
                Consumer::Acknowledge
            }
            Consumer::Store => {
                state.stored += 1;
                state.rows.push(Row {
                    id: state.stored,
                    message,
                    turn: Turn::Due,
                    writer: at,
                });
                Consumer::Acknowledge
            }
            Consumer::Acknowledge => {
                state.acknowledged |= 1 << message;
                state.processes[at].received.remove(0);
                Consumer::Check
            }
        };
        if self.lacks(Mutation::AcknowledgeFirst) && state.processes[at].consumer == Consumer::Store {
            state.acknowledged |= 1 << message;
        }
        Some(())
    }

    fn read(self, state: &mut State, at: usize, fails: bool) -> Option<()> {
        state.processes[at].reader = match (state.processes[at].reader, fails) {
            (Reader::Call(id, _), true) => {
                state.change(id, Turn::Leased(at), Turn::Due);
                Reader::Choose
            }
            (_, true) | (Reader::Choose, _) => return None,
            (Reader::Take(id), _) => match state.change(id, Turn::Due, Turn::Leased(at)) {
                Some(message) => Reader::Call(id, message),
                None => Reader::Choose,
            },
            (Reader::Sleep(id), _) => {
                state.change(id, Turn::Due, Turn::Asleep);
                if self.lacks(Mutation::NoSecondLook) {
                    Reader::Choose
                } else {
                    Reader::Look
                }
            }
            (Reader::Call(id, message), _) => {
                state.apply(message);
                Reader::Delete(id)
            }
            (Reader::Delete(id), _) => {
                state.rows.retain(|row| (row.id, row.turn) != (id, Turn::Leased(at)));
                Reader::Look
            }
            (Reader::Look, _) => state.sleeper().map_or(Reader::Choose, Reader::Wake),
            (Reader::Wake(id), _) => {
                state.change(id, Turn::Asleep, Turn::Due);
                Reader::Choose
            }
        };
        Some(())
    }

    fn may_prune(self, state: &State, message: u8) -> bool {
        let is_held = |process: &Process| {
            process.received.contains(&message) || matches!(process.reader, Reader::Call(_, own) if own == message)
        };
        let waits = state.rows.iter().any(|row| row.message == message) && !self.lacks(Mutation::PruneRegardless);
        state.claims & state.acknowledged & 1 << message != 0 && !waits && !state.processes.iter().any(is_held)
    }
}

impl State {
    fn apply(&mut self, message: u8) {
        if self.claims & 1 << message == 0 {
            self.claims |= 1 << message;
            self.applied.push(message);
        }
    }

    /// Changes the row if it is still as expected, and returns its message.
    fn change(&mut self, id: u8, from: Turn, to: Turn) -> Option<u8> {
        let row = self.rows.iter_mut().find(|row| (row.id, row.turn) == (id, from))?;
        row.turn = to;
        Some(row.message)
    }

    fn sleeper(&self) -> Option<u8> {
        self.rows
            .first()
            .filter(|row| row.turn == Turn::Asleep)
            .map(|row| row.id)
    }

    fn expire(&mut self, at: usize) {
        for row in self.rows.iter_mut().filter(|row| row.turn == Turn::Leased(at)) {
            row.turn = Turn::Due;
        }
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = State::default();
        self.deliver(&mut state);
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for at in 0..2 {
            actions.extend([Action::Consume(at, false), Action::Read(at, false)]);
            if state.processes[at].reader == Reader::Choose {
                let due = (0..state.rows.len()).filter(|index| state.rows[*index].turn == Turn::Due);
                actions.extend(due.map(|index| Action::Choose(at, index)));
            }
            if state.faults < self.faults {
                actions.extend([Action::Consume(at, true), Action::Read(at, true)]);
                actions.extend([Action::Crash(at), Action::Expire(at)]);
            }
        }
        if state.faults < self.faults {
            actions.push(Action::Move);
        }
        let prunable = (0..self.messages).filter(|message| self.may_prune(state, *message));
        actions.extend(prunable.map(Action::Prune));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let mut is_fault = true;
        match action {
            Action::Consume(at, fails) => is_fault = self.consume(&mut next, at, fails).map(|()| fails)?,
            Action::Read(at, fails) => is_fault = self.read(&mut next, at, fails).map(|()| fails)?,
            Action::Choose(at, index) => {
                let id = next.rows[index].id;
                let is_first = index == 0 || self.lacks(Mutation::TakeFollowers);
                next.processes[at].reader = if is_first { Reader::Take(id) } else { Reader::Sleep(id) };
                is_fault = false;
            }
            Action::Crash(at) => {
                next.processes[at] = Process::default();
                next.has_crashed = true;
                next.expire(at);
                if next.owner == at {
                    self.deliver(&mut next);
                }
            }
            Action::Expire(at) => next.expire(at),
            Action::Move => {
                next.owner = 1 - next.owner;
                self.deliver(&mut next);
            }
            Action::Prune(message) => {
                next.claims &= !(1 << message);
                is_fault = false;
            }
        }
        next.faults += u8::from(is_fault);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(ORDER, |_, state| {
                (0..).zip(&state.applied).all(|(at, message)| at == *message)
            }),
            Property::<Self>::always(KEPT, |world, state| {
                let is_kept = |message: u8| {
                    state.applied.contains(&message) || state.rows.iter().any(|row| row.message == message)
                };
                (0..world.messages).all(|message| state.acknowledged & 1 << message == 0 || is_kept(message))
            }),
            Property::<Self>::always(WOKEN, |_, state| {
                let will_wake = |process: &Process| matches!(process.reader, Reader::Look | Reader::Wake(_));
                state.sleeper().is_none() || state.has_crashed || state.processes.iter().any(will_wake)
            }),
            Property::<Self>::sometimes("all have waited, and are done", |world, state| {
                state.stored >= world.messages && state.rows.is_empty()
            }),
        ]
    }
}
