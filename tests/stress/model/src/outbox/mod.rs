//! The outbox: transactions that publish one event each, relays, a broker and an operator.
//!
//! | here | in `idem-runtime/src/features` |
//! |---|---|
//! | [`Action::Write`] | the body's lock, the protocol's `Steps::publish`, COMMIT |
//! | [`Step::See`], [`Step::Look`] | `outbox::relay::watermark` |
//! | [`Step::Front`], [`Step::Lagging`], [`Step::Due`] | `outbox::relay::read` |
//! | [`Action::Answer`] | `outbox::relay::send` and `lanes` |
//! | [`Step::Delete`], [`Step::Record`] | `outbox::relay::record` |
//! | [`Action::TakeOver`] | `outbox::relay::ranges` |
//! | [`Action::Retry`], [`Action::Discard`], [`Action::Tidy`] | `outbox::table`, and the relay's sweep |
//!
//! Nobody has to take a step, so a relay that has lost its lease may be dead, or may wake at any later time.

mod properties;
mod read;
mod record;
mod state;
mod table;

use stateright::{Model, Property};

pub use properties::{IN_ORDER, NEVER_LOST, NEVER_STRANDED};
pub use state::State;
use state::{Relay, Stage};

/// The size of the world, and its rules.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// Each event's key: 0 or 1.
    pub keys: &'static [usize],
    /// How the transactions overlap.
    pub writers: Writers,
    /// The number of refusals at which an event is a dead letter.
    pub attempts: u8,
    /// Whether a key goes on after a dead letter.
    pub goes_on: bool,
    /// How much may go wrong.
    pub budget: Budget,
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

/// How the transactions that publish overlap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writers {
    /// Not at all, as on SQLite. The horizon is then the highest position.
    OneAtATime,
    /// Those of one key lock the same row.
    SerialPerKey,
    /// They take no lock, so no order is promised.
    Unlocked,
}

/// How often each of these may still happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Budget {
    /// The broker refuses an event.
    pub refusals: u8,
    /// The answer to a change of blocks is lost.
    pub lost_answers: u8,
    /// Another relay takes the lease.
    pub takeovers: u8,
    /// The operator retries or discards an event.
    pub commands: u8,
}

/// The part that is removed from the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// An event is inserted when it is published, before the body's lock.
    PositionBeforeLock,
    /// Sessions take positions from their own caches, as with `CACHE 20` or on several nodes.
    CachedPositions,
    /// The cursor follows the highest position that was read.
    NoHorizon,
    /// The same, and a sweep finds what it has skipped.
    FloorAndSweep,
    /// A key's next event is sent before the first is confirmed.
    PipelinedConfirms,
    /// A refused event is deleted like a confirmed one.
    DeleteUnconfirmed,
    /// A relay that has lost its lease still changes blocks.
    UnfencedBlocks,
    /// A relay that has lost its lease still reads from its cursor.
    ///
    /// That cursor has passed the events behind a block. Once the new owner frees the key, the old one sends a newer
    /// event first.
    UnfencedRead,
    /// The relay does not go back for the events behind a block.
    NoLag,
    /// It goes back only as far as the blocked event, although a lower position may have committed later.
    LagFromPosition,
    /// The operator removes a block together with its event.
    DiscardRemovesBlock,
}

/// What may happen next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// An event's transaction takes its next step.
    Write(usize),
    /// A relay talks to the database.
    Relay(usize, Step),
    /// The broker answers a relay about an event.
    Answer(usize, usize, Answer),
    /// The lease runs out, and a new relay takes it.
    TakeOver,
    /// The operator retries a dead letter.
    Retry(usize),
    /// The operator discards a blocked event.
    Discard(usize),
    /// The block of a dead letter that is gone becomes due.
    Tidy(usize),
}

/// A relay's statements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Finds the highest committed position.
    See,
    /// Finds the open writers, and advances the horizon.
    Look,
    /// Reads beyond the cursor.
    Front,
    /// Reads the events of a key that lags.
    Lagging(usize),
    /// Reads the blocked events that are due.
    Due,
    /// Starts again from the first position. Only [`Mutation::FloorAndSweep`] relies on it.
    Sweep,
    /// Deletes what was confirmed, whoever has the lease.
    Delete,
    /// Changes the blocks, if the lease is still held.
    Record,
    /// The same commits, but the relay does not learn that.
    RecordUnanswered,
}

/// What becomes of a request to the broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// The event is stored and confirmed.
    Confirmed,
    /// It is stored, but the confirm is lost, so it is sent again.
    Lost,
    /// It is refused.
    Refused,
}

impl World {
    fn has(self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    fn of_relay(self, state: &State, number: usize, relay: &Relay, actions: &mut Vec<Action>) {
        let mut step = |step, is_possible: bool| {
            if is_possible {
                actions.push(Action::Relay(number, step));
            }
        };
        if relay.stage == Stage::Reading {
            step(Step::See, self.writers != Writers::OneAtATime);
            step(Step::Look, self.writers != Writers::OneAtATime);
            step(Step::Front, true);
            step(Step::Lagging(0), true);
            step(Step::Lagging(1), true);
            step(Step::Due, true);
            step(Step::Sweep, self.has(Mutation::FloorAndSweep));
        }
        if let Stage::Deleted(_) = relay.stage {
            step(Step::Record, true);
            step(Step::RecordUnanswered, state.budget.lost_answers > 0);
        } else {
            step(Step::Delete, !relay.ended.is_empty());
        }
        for event in relay.sending() {
            actions.push(Action::Answer(number, event, Answer::Confirmed));
            actions.push(Action::Answer(number, event, Answer::Lost));
            if state.budget.refusals > 0 {
                actions.push(Action::Answer(number, event, Answer::Refused));
            }
        }
    }

    /// Takes a step and returns the relay, unless it has learnt that its lease is lost.
    fn step(self, state: &mut State, number: usize, step: Step) -> Option<Relay> {
        let mut relay = state.relays[number].take()?;
        match step {
            Step::See => read::see(state, &mut relay),
            Step::Look => read::look(state, &mut relay),
            Step::Front => read::front(self, state, &mut relay)?,
            Step::Lagging(key) => read::lagging(self, state, &mut relay, key),
            Step::Due => read::due(state, &mut relay),
            Step::Sweep => relay.front = 0,
            Step::Delete => record::delete(self, state, &mut relay),
            Step::Record => {
                record::change_blocks(self, state, &relay)?;
                record::forget(self, &mut relay);
            }
            Step::RecordUnanswered => {
                state.budget.lost_answers -= 1;
                record::change_blocks(self, state, &relay)?;
                relay.stage = Stage::Failed;
            }
        }
        Some(relay)
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(*self)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        table::possible(*self, state, actions);
        for (number, relay) in state.relays.iter().enumerate() {
            if let Some(relay) = relay {
                self.of_relay(state, number, relay, actions);
            }
        }
        if state.budget.takeovers > 0 {
            actions.push(Action::TakeOver);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Write(event) => table::write(*self, &mut next, event),
            Action::Relay(number, step) => next.relays[number] = self.step(&mut next, number, step),
            Action::Answer(number, event, answer) => record::answer(*self, &mut next, number, event, answer),
            Action::TakeOver => next.take_over(),
            Action::Retry(event) | Action::Tidy(event) | Action::Discard(event) => {
                table::make_due(*self, &mut next, event, action);
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all(*self)
    }
}
