//! Counting failures and crashes, and finding out which message kills its process.
//!
//! There is no clock, and giving up is one step: [`crate::letters`] takes it apart. A dead process restarts at once.
//! Every delivery takes its process's lock, flagged or not, and keeps it until its end is recorded. The steps are
//! those of the runtime's `features/attempts/attempt.rs`; the task that records an end late is in `run.rs`. A statement
//! that records many starts (`starts.rs`) is one interleaving of their single steps.

mod delivery;
mod properties;
mod state;

use stateright::{Model, Property};

pub use properties::{BOUNDED, INNOCENT, NOT_NEGATIVE, OUTAGE, PROCESSED};
use state::{Message, Run};
pub use state::{State, Step};

/// The number of failures, or of crashes alone, at which a message is given up.
const LIMIT: i8 = 2;

/// The size of the world, and its rules.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// The messages, by what their bodies do.
    pub messages: &'static [Body],
    /// How many processes consume them: one or two.
    pub processes: u8,
    /// How many deliveries of a message may overlap: one or two.
    pub copies: usize,
    /// How often a process may be killed from outside.
    pub kills: u8,
    /// How often a delivery may meet an outage or be cancelled.
    pub outages: u8,
    /// Whether an interrupted delivery's end is always recorded before its message is delivered again.
    pub prompt: bool,
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

/// What a message's body does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Body {
    /// It succeeds.
    Innocent,
    /// It returns an error.
    Failing,
    /// It kills the process.
    Poison,
}

/// The part that is removed from the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// A suspect is counted, but does not run alone.
    CompanyCounts,
    /// A suspect is counted before it has the exclusive lock.
    CountBeforeLock,
    /// The lock is released before the end is recorded.
    UnlockBeforeEnd,
    /// Every redelivery is counted, and the count gives up without asking the claim.
    CountDecides,
    /// The crash is counted in the body's transaction.
    CountAfterBegin,
    /// A delivery that ends without a body keeps its count.
    NoGiveBack,
    /// A crash is given back even if the count is zero.
    UnguardedGiveBack,
    /// No task records the end of an interrupted delivery.
    NoLateEnd,
    /// A process does not recognize the runs whose end it has yet to record.
    NoMemory,
    /// An outage of what the body calls counts as a failure.
    OutageCounts,
}

/// A delivery: the numbers of its message and its copy.
pub type Id = (usize, usize);

/// What may happen next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The broker delivers to this process.
    Deliver(Id, u8),
    /// A delivery takes its next step.
    Go(Id, Step),
    /// What the body calls is away.
    Outage(Id),
    /// The database is away or the delivery is cancelled, so its end is not recorded.
    Interrupt(Id),
    /// The same, after its token was written but before it has learnt so.
    LoseToken(Id),
    /// A task of this process records an end of this message, whose token is still in the row or not.
    RecordLate(usize, u8, bool),
    /// The row is left to be deleted together with others, which may never happen.
    KeepRow(Id),
    /// The acknowledgement is lost.
    LoseAcknowledgement(Id),
    /// This process is killed from outside.
    Kill(u8),
    /// The server rolls back a dead process's claim of this message.
    RollBackAdrift(usize),
}

impl World {
    fn has(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            messages: vec![Message::default(); self.messages.len()],
            ..State::default()
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (number, message) in state.messages.iter().enumerate() {
            for copy in 0..self.copies {
                delivery::possible(self, state, (number, copy), actions);
            }
            for (process, tasks) in (0..).zip(message.tasks) {
                let has_token = message.row.run == Some(Run::Remembered(process));
                if has_token && tasks > 0 {
                    actions.push(Action::RecordLate(number, process, true));
                }
                if tasks > u8::from(has_token) {
                    actions.push(Action::RecordLate(number, process, false));
                }
            }
            if message.adrift {
                actions.push(Action::RollBackAdrift(number));
            }
        }
        if state.kills < self.kills {
            actions.extend((0..self.processes).map(Action::Kill));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Deliver((number, copy), process) => next.messages[number].deliver(copy, process),
            Action::Go(id, _) => delivery::go_on(self, &mut next, id),
            Action::Outage((number, copy)) => {
                next.outages += 1;
                let end = if self.has(Mutation::OutageCounts) {
                    Step::RecordFailure
                } else {
                    Step::RecordOutage
                };
                next.messages[number].deliveries[copy].as_mut()?.step = end;
            }
            Action::Interrupt((number, copy)) => {
                next.outages += 1;
                delivery::interrupt(self, &mut next.messages[number], copy);
            }
            Action::LoseToken((number, copy)) => {
                next.outages += 1;
                next.messages[number].row.run = Some(Run::Forgotten);
                next.messages[number].end(copy, Run::Forgotten);
            }
            Action::RecordLate(number, process, has_token) => {
                let message = &mut next.messages[number];
                message.tasks[usize::from(process)] -= 1;
                message.row.crashes = 0;
                if has_token {
                    message.row.run = None;
                }
            }
            Action::KeepRow((number, copy)) => {
                let delivery = next.messages[number].deliveries[copy].as_mut()?;
                (delivery.has_token, delivery.step) = (false, Step::Acknowledge);
            }
            Action::LoseAcknowledgement((number, copy)) => next.messages[number].end(copy, Run::Forgotten),
            Action::Kill(process) => {
                next.kills += 1;
                next.kill(process);
            }
            Action::RollBackAdrift(number) => next.messages[number].adrift = false,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all(self)
    }
}
