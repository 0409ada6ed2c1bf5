//! Two timers of one key join its lane, beside a payment that came before their time and a message that came after it.
//!
//! The steps are those of the runtime's `features/inbox/subscription/joining.rs` and `type_search.rs`. Two processes take them, and
//! a handler may lack room for any time, as under a rate. A user may lock a timer, and roll back.

use std::collections::BTreeSet;

use stateright::{Model, Property};

/// No timer starts before the payment, which is in the outbox at first.
pub const PAYMENT_FIRST: &str = "the payment goes first";
/// The second timer starts after the first.
pub const TIMERS_IN_ORDER: &str = "timers start in the order of their times";
/// Without a payment, the later message starts after the first timer.
pub const KEEPS_PLACE: &str = "a timer precedes what came later";

/// A part of the protocol that is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// A search only finds a timer if its handler has room.
    NeedsRoom,
    /// A search reads the lane's first row before it reads the timers.
    ReadsTimersLast,
    /// A timer joins although its key has an earlier event in the outbox.
    IgnoresOutbox,
    /// An event counts as coming when the relay has sent it.
    ForgetsEventTime,
    /// A statement that joins several timers skips those that are locked.
    SkipsLocked,
    /// A timer that could not join holds up no message.
    HoldsNoKey,
}

/// The rules, and what is there at first.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// Whether the outbox has a payment.
    pub has_payment: bool,
    /// Whether the timer that is due first was sent last.
    pub is_reversed: bool,
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

/// A message. The order is that of their times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// The event that came in time.
    Payment,
    /// The timer that is due first.
    First,
    /// The other timer.
    Second,
    /// What came after both.
    Later,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Row {
    message: Message,
    has_lane: bool,
    is_leased: bool,
    is_locked: bool,
}

/// The processes and the database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// In the order of their ids.
    rows: Vec<Row>,
    is_in_outbox: bool,
    sent: BTreeSet<Message>,
    user_has_lock: bool,
    processes: [Process; 2],
    started: Vec<Message>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Process {
    phase: Phase,
    pending: BTreeSet<Message>,
    waits_for_outbox: bool,
    /// The lane's first row, as the search has seen it.
    first: Option<Message>,
    tried: Vec<Message>,
    moving: Vec<Message>,
    /// The earliest timer that has joined since the search.
    joined: Option<Message>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    FirstRead,
    SecondRead,
    ReadOutbox,
    ChooseIds,
    Lock,
    Commit,
    Lease,
}

/// What can happen next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// This process takes its next step, and makes this choice if it has one.
    Step(usize, bool),
    /// The relay or a producer inserts this message.
    Send(Message),
    /// The relay deletes the payment from the outbox.
    Confirm,
    /// A user begins to cancel the first timer, or rolls that back.
    ToggleLock,
    /// The row that is leased is deleted.
    Finish,
}

impl State {
    fn row(&mut self, message: Message) -> Option<&mut Row> {
        self.rows.iter_mut().find(|row| row.message == message)
    }

    fn position(&self, message: Message) -> Option<usize> {
        self.rows.iter().position(|row| row.message == message)
    }

    fn unjoined(&self) -> impl Iterator<Item = Message> {
        self.rows.iter().filter(|row| !row.has_lane).map(|row| row.message)
    }

    fn first_of_lane(&self) -> Option<Message> {
        let lane = self.rows.iter().filter(|row| row.has_lane);
        let first = lane.min_by_key(|row| !row.is_leased)?;
        (!first.is_leased).then_some(first.message)
    }

    /// Whether `later` has started, although `earlier` had not.
    fn has_overtaken(&self, later: Message, earlier: Message) -> bool {
        let mut before_it = self.started.iter().take_while(|message| **message != earlier);
        before_it.any(|message| *message == later)
    }
}

impl World {
    fn lacks(self, part: Mutation) -> bool {
        self.mutation == Some(part)
    }

    fn step(self, state: &mut State, process: &mut Process, choice: bool) {
        let reads_timers = (process.phase == Phase::FirstRead) != self.lacks(Mutation::ReadsTimersLast);
        process.phase = match process.phase {
            phase @ (Phase::FirstRead | Phase::SecondRead) => {
                if !reads_timers {
                    process.first = state.first_of_lane();
                } else if choice || !self.lacks(Mutation::NeedsRoom) {
                    process.pending.extend(state.unjoined());
                }
                if phase == Phase::FirstRead {
                    Phase::SecondRead
                } else {
                    Phase::ReadOutbox
                }
            }
            Phase::ReadOutbox => {
                process.waits_for_outbox = state.is_in_outbox && !self.lacks(Mutation::IgnoresOutbox);
                if process.waits_for_outbox {
                    Phase::Lease
                } else {
                    Phase::ChooseIds
                }
            }
            Phase::ChooseIds => {
                let count = if choice { usize::MAX } else { 1 };
                process.tried = process.pending.iter().copied().take(count).collect();
                process.moving = self.must_move(state, &process.tried);
                Phase::Lock
            }
            Phase::Lock => {
                let is_free = |timer: &Message| {
                    let mut rows = state.rows.iter();
                    rows.any(|row| row.message == *timer && !row.has_lane && !row.is_locked)
                };
                if !process.tried.iter().all(is_free) && !self.lacks(Mutation::SkipsLocked) {
                    process.tried.clear();
                }
                process.tried.retain(is_free);
                for row in state.rows.iter_mut().filter(|row| process.tried.contains(&row.message)) {
                    row.is_locked = true;
                }
                Phase::Commit
            }
            Phase::Commit => {
                commit(state, process);
                Phase::Lease
            }
            Phase::Lease => {
                self.lease(state, process, choice);
                Phase::FirstRead
            }
        };
    }

    /// Returns the timers that would precede a row which has to run first.
    fn must_move(self, state: &State, timers: &[Message]) -> Vec<Message> {
        let lowest = timers.iter().filter_map(|timer| state.position(*timer)).min();
        let behind = state.rows.iter().skip(lowest.unwrap_or(0));
        let behind = behind.filter(|row| row.has_lane && !row.is_leased);
        let time = |row: &Row| match row.message {
            Message::Payment if self.lacks(Mutation::ForgetsEventTime) => Message::Later,
            message => message,
        };
        let oldest = behind.map(time).min();

        let mut moving = Vec::new();
        let mut last = None;
        for timer in timers {
            let position = state.position(*timer);
            if !moving.is_empty() || position < last || oldest.is_some_and(|oldest| oldest <= *timer) {
                moving.push(*timer);
            }
            last = position;
        }
        moving
    }

    fn lease(self, state: &mut State, process: &mut Process, has_room: bool) {
        let holds_key = !process.waits_for_outbox && !self.lacks(Mutation::HoldsNoKey);
        let holder = process.pending.first().copied().filter(|_| holds_key);
        let timers = [holder, process.joined.take()];
        let Some(first) = process.first.take().filter(|_| has_room) else {
            return;
        };
        if timers.into_iter().flatten().all(|timer| first <= timer)
            && let Some(row) = state.row(first).filter(|row| !row.is_leased && !row.is_locked)
        {
            row.is_leased = true;
            state.started.push(first);
        }
    }
}

/// Commits a join, and reads which timers are still pending.
fn commit(state: &mut State, process: &mut Process) {
    for timer in std::mem::take(&mut process.tried) {
        let Some(position) = state.position(timer) else {
            continue;
        };
        state.rows[position].has_lane = true;
        state.rows[position].is_locked = false;
        if process.moving.contains(&timer) {
            let row = state.rows.remove(position);
            state.rows.push(row);
        }
    }
    process.moving.clear();
    let remaining = BTreeSet::from_iter(state.unjoined());
    process.joined = process.pending.difference(&remaining).next().copied();
    process.pending.retain(|timer| remaining.contains(timer));
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let timer = |message| Row {
            message,
            has_lane: false,
            is_leased: false,
            is_locked: false,
        };
        let mut rows = vec![timer(Message::First), timer(Message::Second)];
        if self.is_reversed {
            rows.reverse();
        }
        vec![State {
            rows,
            is_in_outbox: self.has_payment,
            ..State::default()
        }]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        use Action::{Confirm, Finish, Send, Step, ToggleLock};
        actions.extend([Step(0, true), Step(0, false), Step(1, true), Step(1, false)]);
        actions.extend([
            Send(Message::Payment),
            Send(Message::Later),
            Confirm,
            ToggleLock,
            Finish,
        ]);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Step(number, choice) => {
                let mut process = state.processes[number].clone();
                self.step(&mut next, &mut process, choice);
                next.processes[number] = process;
            }
            Action::Send(message) => {
                if (message == Message::Payment && !self.has_payment) || !next.sent.insert(message) {
                    return None;
                }
                next.rows.push(Row {
                    message,
                    has_lane: true,
                    is_leased: false,
                    is_locked: false,
                });
            }
            Action::Confirm => next.is_in_outbox &= !state.sent.contains(&Message::Payment),
            Action::ToggleLock => {
                let timer = next.row(Message::First)?;
                if timer.is_leased || timer.is_locked != state.user_has_lock {
                    return None;
                }
                timer.is_locked = !timer.is_locked;
                next.user_has_lock = !state.user_has_lock;
            }
            Action::Finish => next.rows.retain(|row| !row.is_leased),
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        use Message::{First, Later, Payment, Second};
        vec![
            Property::always(PAYMENT_FIRST, |world: &Self, state: &State| {
                !world.has_payment || !state.has_overtaken(First, Payment)
            }),
            Property::always(TIMERS_IN_ORDER, |_, state: &State| !state.has_overtaken(Second, First)),
            Property::always(KEEPS_PLACE, |world: &Self, state: &State| {
                world.has_payment || !state.has_overtaken(Later, First)
            }),
            Property::sometimes("all have started", |world: &Self, state: &State| {
                state.started.len() == 3 + usize::from(world.has_payment)
            }),
        ]
    }
}
