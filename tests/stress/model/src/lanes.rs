//! One key of the inbox with a payment, a deadline and a job, which become due in that order.
//!
//! The steps are those of the runtime's `features/inbox/subscription.rs`, with its `leasing.rs` and `holding.rs`. Two processes take
//! them. Each read is a step of its own, and a lease locks its row in one step and commits in another.

use stateright::{Model, Property};

/// No message takes effect before one that was committed and due before it, except a job before an event in the outbox.
pub const ORDER: &str = "P19: in the order of becoming due";
/// No two rows of the key are with a handler at once.
pub const ONE_AT_A_TIME: &str = "P19: one at a time";
/// Unless a process has died, no row sleeps for nothing without somebody being about to wake it.
pub const WOKEN: &str = "P19: no lost wake-up";

/// A part of the protocol that is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// All rows of a lane are in one list, by id.
    OneList,
    /// A timer starts although its key has an earlier event in the outbox.
    IgnoresOutbox,
    /// A timer's lane is not read again after the outbox.
    TrustsSearch,
    /// A timer starts although an earlier message waits as a copy.
    IgnoresCopies,
    /// A process that has held a timer does not look for its copy again.
    NoSecondLook,
    /// A process that has committed a lease does not look for another one.
    IgnoresRivals,
    /// A lease also takes a timer that has been rescheduled since the search.
    IgnoresNewTime,
}

/// What happens besides the processes' steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Story {
    /// The payment is an event in the outbox.
    Relayed,
    /// The payment is a job, whose transaction commits at any time.
    LateCommit,
    /// The payment is in the inbox, and a user reschedules the deadline to a time after the job.
    Rescheduled,
}

/// The rules, and what happens.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// What the relay and the users do.
    pub story: Story,
    /// How many handlers may fail, or processes die.
    pub faults: u8,
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

/// A message. The order is that of their times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// It came in time, and may fail.
    Payment,
    /// The timer.
    Deadline,
    /// It was sent after the deadline's first time.
    Job,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Row {
    message: Message,
    turn: Turn,
    is_started: bool,
    is_redelivered: bool,
    /// Whether a lease has changed the row, and has yet to commit.
    is_locked: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Turn {
    Due,
    /// It is behind another row.
    Asleep,
    /// It waits for the payment's copy.
    Held,
    Leased(usize),
}

/// A process's next step for the row that it has found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Idle,
    Sleep,
    ReadOutbox,
    ReadLane,
    ReadCopies,
    Hold,
    LookForCopy,
    Lock,
    Commit,
    LookForRival,
    GiveBack,
    Call,
    Delete,
    LookForFirst,
    Wake,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Process {
    phase: Phase,
    row: Option<Message>,
    /// Whether the deadline had its new time when the row was found.
    has_seen_new_time: bool,
}

/// How far the payment's copy has got.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum PaymentCopy {
    #[default]
    None,
    Waiting,
    /// It has been deleted, and its process has yet to look for a timer.
    Settled,
}

/// The processes and the database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// In the order of their ids.
    rows: Vec<Row>,
    payment_is_in_outbox: bool,
    payment_is_sent: bool,
    is_rescheduled: bool,
    copy: PaymentCopy,
    processes: [Process; 2],
    applied: Vec<Message>,
    faults: u8,
    crashes: u8,
}

/// What can happen next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// This process's search finds that this row is due, and sees which row is first.
    Find(usize, Message),
    /// This process takes its next step.
    Step(usize),
    /// This process's handler fails for the payment, which is stored as a copy.
    Fail(usize),
    /// This process dies, and its lease ends.
    Crash(usize),
    /// The payment's row is committed.
    Send,
    /// The relay deletes the payment from the outbox.
    Confirm,
    /// A user moves the deadline.
    Reschedule,
    /// The payment's copy takes its next step.
    Retry,
    /// The periodic search wakes what a crash has left asleep.
    Sweep,
}

impl Row {
    fn new(message: Message) -> Self {
        Self {
            message,
            turn: Turn::Due,
            is_started: false,
            is_redelivered: false,
            is_locked: false,
        }
    }
}

impl State {
    fn row(&self, message: Message) -> Option<&Row> {
        self.rows.iter().find(|row| row.message == message)
    }

    /// Returns the row for an UPDATE, which skips it if it is locked.
    fn unlocked(&mut self, message: Message) -> Option<&mut Row> {
        let mut rows = self.rows.iter_mut();
        rows.find(|row| row.message == message && !row.is_locked)
    }

    fn change_turn(&mut self, message: Message, from: &[Turn], to: Turn) {
        if let Some(row) = self.unlocked(message).filter(|row| from.contains(&row.turn)) {
            row.turn = to;
        }
    }

    fn time(&self, message: Message) -> u8 {
        match message {
            Message::Deadline if self.is_rescheduled => 3,
            message => message as u8,
        }
    }

    fn apply(&mut self, message: Message) {
        if !self.applied.contains(&message) {
            self.applied.push(message);
        }
    }

    fn has_passed(&self, later: Message, earlier: Message) -> bool {
        let mut before_it = self.applied.iter().take_while(|message| **message != earlier);
        before_it.any(|message| *message == later)
    }
}

impl World {
    fn lacks(self, part: Mutation) -> bool {
        self.mutation == Some(part)
    }

    /// Each list has at most one row here, or has them in the order of their times. So the earliest head is the earliest row.
    fn first(self, state: &State) -> Option<&Row> {
        let time = |row: &Row| {
            if self.lacks(Mutation::OneList) {
                0
            } else {
                state.time(row.message)
            }
        };
        state.rows.iter().min_by_key(|row| (!row.is_started, time(row)))
    }

    fn is_first(self, state: &State, message: Message) -> bool {
        self.first(state).is_some_and(|row| row.message == message)
    }

    /// Returns the row that sleeps although nothing is in its way.
    fn sleeper(self, state: &State) -> Option<Message> {
        let first = self.first(state)?;
        let is_released = first.turn == Turn::Held && state.copy != PaymentCopy::Waiting;
        (first.turn == Turn::Asleep || is_released).then_some(first.message)
    }

    fn find(self, state: &State, message: Message) -> Option<Process> {
        let row = state.row(message).filter(|row| row.turn == Turn::Due)?;
        let phase = if !self.is_first(state, message) {
            Phase::Sleep
        } else if message == Message::Deadline && !row.is_started {
            Phase::ReadOutbox
        } else {
            Phase::Lock
        };
        Some(Process {
            phase,
            row: Some(message),
            has_seen_new_time: state.is_rescheduled,
        })
    }

    fn step(self, state: &mut State, at: usize) -> Option<()> {
        let process = state.processes[at];
        let message = process.row?;
        let ours = Turn::Leased(at);
        let phase = match process.phase {
            Phase::Idle => return None,
            Phase::Sleep => {
                state.change_turn(message, &[Turn::Due], Turn::Asleep);
                Phase::LookForFirst
            }
            Phase::ReadOutbox | Phase::ReadLane | Phase::ReadCopies | Phase::Hold | Phase::LookForCopy => {
                self.check_timer(state, process.phase)
            }
            Phase::Lock | Phase::Commit | Phase::LookForRival | Phase::GiveBack => self.lease(state, at, message),
            // The simulation covers a job that finds the payment's copy, and becomes a copy itself.
            Phase::Call if message == Message::Job && state.copy == PaymentCopy::Waiting => return None,
            Phase::Call => {
                state.apply(message);
                Phase::Delete
            }
            Phase::Delete => {
                state.rows.retain(|row| (row.message, row.turn) != (message, ours));
                Phase::LookForFirst
            }
            Phase::LookForFirst => {
                state.processes[at].row = self.sleeper(state);
                Phase::Wake
            }
            Phase::Wake => {
                state.change_turn(message, &[Turn::Asleep, Turn::Held], Turn::Due);
                Phase::Idle
            }
        };
        state.processes[at].phase = phase;
        if phase == Phase::Idle || state.processes[at].row.is_none() {
            state.processes[at] = Process::default();
        }
        Some(())
    }

    fn check_timer(self, state: &mut State, phase: Phase) -> Phase {
        let has_copy = state.copy == PaymentCopy::Waiting;
        match phase {
            Phase::ReadOutbox if state.payment_is_in_outbox && !self.lacks(Mutation::IgnoresOutbox) => Phase::Idle,
            Phase::ReadOutbox => Phase::ReadLane,
            Phase::ReadLane if self.is_first(state, Message::Deadline) || self.lacks(Mutation::TrustsSearch) => {
                Phase::ReadCopies
            }
            Phase::ReadCopies if has_copy && !self.lacks(Mutation::IgnoresCopies) => Phase::Hold,
            Phase::ReadCopies => Phase::Lock,
            Phase::Hold => {
                if state.row(Message::Deadline).is_some_and(|row| !row.is_started) {
                    state.change_turn(Message::Deadline, &[Turn::Due], Turn::Held);
                }
                Phase::LookForCopy
            }
            Phase::LookForCopy if !has_copy && !self.lacks(Mutation::NoSecondLook) => Phase::Wake,
            _ => Phase::Idle,
        }
    }

    fn lease(self, state: &mut State, at: usize, message: Message) -> Phase {
        let process = state.processes[at];
        let has_moved = message == Message::Deadline
            && process.has_seen_new_time != state.is_rescheduled
            && !self.lacks(Mutation::IgnoresNewTime);
        let is_rival = |row: &Row| row.message != message && matches!(row.turn, Turn::Leased(_));
        let has_rival = state.rows.iter().any(is_rival) && !self.lacks(Mutation::IgnoresRivals);
        let Some(row) = state.rows.iter_mut().find(|row| row.message == message) else {
            return Phase::Idle;
        };
        match process.phase {
            Phase::Lock if row.turn == Turn::Due && !row.is_locked && !has_moved => {
                row.is_locked = true;
                Phase::Commit
            }
            Phase::Commit => {
                row.is_locked = false;
                row.is_redelivered |= row.is_started;
                row.is_started = true;
                row.turn = Turn::Leased(at);
                Phase::LookForRival
            }
            Phase::LookForRival if has_rival => Phase::GiveBack,
            Phase::LookForRival => Phase::Call,
            Phase::GiveBack => {
                row.is_started = row.is_redelivered;
                row.turn = Turn::Due;
                Phase::Idle
            }
            _ => Phase::Idle,
        }
    }

    fn crash(state: &mut State, at: usize) {
        let process = std::mem::take(&mut state.processes[at]);
        for row in &mut state.rows {
            if row.turn == Turn::Leased(at) {
                row.turn = Turn::Due;
            }
            if process.phase == Phase::Commit && process.row == Some(row.message) {
                row.is_locked = false;
            }
        }
        state.crashes += 1;
    }

    /// Takes a step of the relay, of a user, or of the copies' loop.
    fn act_outside(self, state: &mut State, action: Action) -> Option<()> {
        match (action, state.copy) {
            (Action::Send, _) if !state.payment_is_sent => {
                state.payment_is_sent = true;
                // A job's id is older than its commit.
                let position = if self.story == Story::LateCommit {
                    0
                } else {
                    state.rows.len()
                };
                state.rows.insert(position, Row::new(Message::Payment));
            }
            (Action::Confirm, _) if state.payment_is_sent => state.payment_is_in_outbox = false,
            (Action::Reschedule, _) if self.story == Story::Rescheduled && !state.is_rescheduled => {
                state.unlocked(Message::Deadline).filter(|row| !row.is_started)?.turn = Turn::Due;
                state.is_rescheduled = true;
            }
            (Action::Retry, PaymentCopy::Waiting) => {
                state.apply(Message::Payment);
                state.copy = PaymentCopy::Settled;
            }
            (Action::Retry, PaymentCopy::Settled) => {
                if let Some(message) = self.sleeper(state) {
                    state.change_turn(message, &[Turn::Asleep, Turn::Held], Turn::Due);
                }
                state.copy = PaymentCopy::None;
            }
            (Action::Sweep, _) if state.crashes > 0 || state.is_rescheduled => {
                state.change_turn(self.sleeper(state)?, &[Turn::Asleep, Turn::Held], Turn::Due);
            }
            _ => return None,
        }
        Some(())
    }

    fn keeps_order(self, state: &State) -> bool {
        use Message::{Deadline, Job, Payment};
        let payment_goes_first = self.story == Story::LateCommit || !state.has_passed(Deadline, Payment);
        let deadline_has_its_place = if state.is_rescheduled {
            !state.has_passed(Deadline, Job)
        } else {
            !state.has_passed(Job, Deadline)
        };
        payment_goes_first && deadline_has_its_place
    }

    fn wakes_sleepers(self, state: &State) -> bool {
        let will_look =
            |process: &Process| matches!(process.phase, Phase::LookForFirst | Phase::LookForCopy | Phase::Wake);
        // A row that is due is found behind the sleeper, and its process then looks for the first row. So is a row that is given back.
        let will_be_found = |row: &Row| matches!(row.turn, Turn::Due | Turn::Leased(_));
        // The periodic search covers what a crash or a user's change leaves.
        self.sleeper(state).is_none()
            || state.crashes > 0
            || state.is_rescheduled
            || state.copy == PaymentCopy::Settled
            || state.processes.iter().any(will_look)
            || state.rows.iter().any(will_be_found)
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut rows = vec![Row::new(Message::Deadline), Row::new(Message::Job)];
        if self.story == Story::Rescheduled {
            rows.insert(1, Row::new(Message::Payment));
        }
        vec![State {
            rows,
            payment_is_in_outbox: self.story == Story::Relayed,
            payment_is_sent: self.story == Story::Rescheduled,
            ..State::default()
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (at, process) in state.processes.iter().enumerate() {
            if process.phase == Phase::Idle {
                actions.extend(state.rows.iter().map(|row| Action::Find(at, row.message)));
            }
            actions.push(Action::Step(at));
            if state.faults < self.faults {
                actions.push(Action::Crash(at));
                if process.phase == Phase::Call && process.row == Some(Message::Payment) {
                    actions.push(Action::Fail(at));
                }
            }
        }
        actions.extend([
            Action::Send,
            Action::Confirm,
            Action::Reschedule,
            Action::Retry,
            Action::Sweep,
        ]);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Find(at, message) => next.processes[at] = self.find(state, message)?,
            Action::Step(at) => self.step(&mut next, at)?,
            Action::Fail(at) => {
                next.copy = PaymentCopy::Waiting;
                next.processes[at].phase = Phase::Delete;
                next.faults += 1;
            }
            Action::Crash(at) => {
                Self::crash(&mut next, at);
                next.faults += 1;
            }
            _ => self.act_outside(&mut next, action)?,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ORDER, |world: &Self, state| world.keeps_order(state)),
            Property::always(ONE_AT_A_TIME, |_, state: &State| {
                !state.processes.iter().all(|process| process.phase == Phase::Call)
            }),
            Property::always(WOKEN, |world: &Self, state| world.wakes_sleepers(state)),
            Property::sometimes("all have run", |_, state: &State| {
                state.applied.len() == 3 && state.rows.is_empty()
            }),
        ]
    }
}
