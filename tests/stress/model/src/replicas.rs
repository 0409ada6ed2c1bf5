//! A process with a new handler starts beside old replicas, which may be frozen between any two steps.
//!
//! The steps are those of the runtime's `features/replicas/member.rs`, and of `idem-consume`'s `delivery/handover.rs`. A report
//! writes the process's row, and then reads the others'. An answer that is lost is a report that ends early. With slow commits,
//! a report may look at its own row instead of writing it, and a write may become visible long after its time was taken.

use stateright::{Model, Property};

/// A message that arrives after the new process is ready is not acknowledged without a copy for the new handler.
pub const REACHED: &str = "P20: the new handler gets every message";

/// The length of a lease, in ticks.
const LEASE: u8 = 2;

/// A part of the protocol that is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// A replica acknowledges on what it knows, however old that is.
    NoLease,
    /// A lease begins with the answer to a report, and not with its request.
    LeaseFromAnswer,
    /// An old replica reads before it writes.
    ReplicaReadsFirst,
    /// The new process reads before it writes.
    NewcomerReadsFirst,
    /// The new process is ready as soon as it has reported.
    NoWait,
    /// A replica goes by what it knew before the message arrived.
    EarlyLook,
    /// A report that only reads does not look at its own row.
    IgnoresOwnRow,
    /// A report that only reads accepts its own row as long as that is live, however soon it falls silent.
    NoMargin,
    /// A report that only reads looks at its own row last.
    OwnRowLast,
}

/// The size of the state space.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// How many old replicas there are.
    pub replicas: usize,
    /// Whether commits may be slow, so that some reports only read.
    pub has_slow_commits: bool,
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

/// The table and all processes. Times are ages, which stop growing once nothing depends on them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    replicas: Vec<Replica>,
    newcomer: Newcomer,
    is_lost: bool,
    is_handed_over: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Replica {
    /// The age of its row, if it has one.
    row: Option<u8>,
    /// The report under way: its number of steps, its age, and whether it has read the new routes.
    report: Option<(u8, u8, bool)>,
    /// Whether that report only reads.
    only_reads: bool,
    /// The age of what it knows, and whether that includes the new routes.
    knowledge: Option<(u8, bool)>,
    /// Whether its message arrived after the new process was ready.
    message: Option<bool>,
    /// Whether it has decided to store a copy.
    decision: Option<bool>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Newcomer {
    has_row: bool,
    /// Whether it has seen a replica that may hold a lease.
    has_seen: Option<bool>,
    waited: u8,
    is_ready: bool,
}

/// What may happen next, in the old replica with this number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Time passes for everybody.
    Tick,
    /// The new process takes its next step.
    Join,
    /// The report takes its next step.
    Report(usize),
    /// A report begins that only reads.
    BeginRead(usize),
    /// An earlier report's write becomes visible, when its time has this age.
    CommitLate(usize, u8),
    /// The report fails.
    LoseAnswer(usize),
    /// A message arrives.
    Receive(usize),
    /// The replica looks at what it knows.
    Decide(usize),
    /// The replica stores the copy if it has decided to, and acknowledges.
    Acknowledge(usize),
}

impl World {
    fn has(self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// The age at which a row is no longer live.
    fn silent_after(self) -> u8 {
        LEASE + u8::from(self.has_slow_commits)
    }

    fn join(self, state: &mut State) {
        let is_live = |replica: &Replica| replica.row.is_some_and(|age| age < self.silent_after());
        let newcomer = &mut state.newcomer;
        match newcomer.has_seen {
            None if newcomer.has_row || self.has(Mutation::NewcomerReadsFirst) => {
                newcomer.has_seen = Some(state.replicas.iter().any(is_live));
            }
            Some(has_seen) if newcomer.has_row => {
                newcomer.is_ready |= !has_seen || newcomer.waited == LEASE || self.has(Mutation::NoWait);
            }
            _ => newcomer.has_row = true,
        }
    }

    fn report(self, replica: &mut Replica, has_new_row: bool) {
        let Some((steps, age, has_read)) = &mut replica.report else {
            replica.report = Some((0, 0, false));
            replica.only_reads = false;
            return;
        };
        *steps += 1;
        let reads_first = if replica.only_reads {
            self.has(Mutation::OwnRowLast)
        } else {
            self.has(Mutation::ReplicaReadsFirst)
        };
        match (*steps, reads_first) {
            (1, false) | (2, true) => {
                if !replica.only_reads {
                    replica.row = Some(0);
                } else if !self.outlasts_a_lease(replica.row) {
                    replica.report = None;
                }
            }
            (1 | 2, _) => *has_read = has_new_row,
            _ => {
                let age = if self.has(Mutation::LeaseFromAnswer) { 0 } else { *age };
                replica.knowledge = Some((age, *has_read));
                replica.report = None;
            }
        }
    }

    fn outlasts_a_lease(self, row: Option<u8>) -> bool {
        let needed = if self.has(Mutation::NoMargin) { 1 } else { LEASE };
        self.has(Mutation::IgnoresOwnRow) || row.is_some_and(|age| age + needed <= self.silent_after())
    }

    fn decide(self, replica: &mut Replica) -> Option<()> {
        let (age, knows) = replica.knowledge?;
        let has_lease = age < LEASE || self.has(Mutation::NoLease);
        let has_message = replica.message.is_some() || self.has(Mutation::EarlyLook);
        if !has_lease || !has_message {
            return None;
        }
        replica.decision = Some(knows);
        Some(())
    }
}

fn tick(state: &mut State, silent_after: u8) {
    let grow = |age: &mut u8| *age = LEASE.min(*age + 1);
    for replica in &mut state.replicas {
        replica.row = replica.row.map(|age| silent_after.min(age + 1));
        replica.report.iter_mut().for_each(|(_, age, _)| grow(age));
        replica.knowledge.iter_mut().for_each(|(age, _)| grow(age));
    }
    if state.newcomer.has_row && state.newcomer.has_seen.is_some() {
        grow(&mut state.newcomer.waited);
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            replicas: vec![Replica::default(); self.replicas],
            ..State::default()
        }]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        use Action::{Acknowledge, Decide, Join, LoseAnswer, Receive, Report, Tick};
        actions.extend([Tick, Join]);
        let each = [Report, LoseAnswer, Receive, Decide, Acknowledge];
        actions.extend((0..self.replicas).flat_map(|number| each.map(|action| action(number))));
        if self.has_slow_commits {
            for number in 0..self.replicas {
                actions.push(Action::BeginRead(number));
                actions.extend((0..self.silent_after()).map(|age| Action::CommitLate(number, age)));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Tick => tick(&mut next, self.silent_after()),
            Action::Join => self.join(&mut next),
            Action::Report(number) => self.report(&mut next.replicas[number], state.newcomer.has_row),
            Action::BeginRead(number) => {
                next.replicas[number].report = Some((0, 0, false));
                next.replicas[number].only_reads = true;
            }
            Action::CommitLate(number, age) => {
                // Writes to one row commit in order, so its time never goes back.
                let row = &mut next.replicas[number].row;
                *row = Some(row.map_or(age, |present| present.min(age)));
            }
            Action::LoseAnswer(number) => next.replicas[number].report = None,
            Action::Receive(number) => _ = next.replicas[number].message.get_or_insert(state.newcomer.is_ready),
            Action::Decide(number) => self.decide(&mut next.replicas[number])?,
            Action::Acknowledge(number) => {
                let replica = &mut next.replicas[number];
                let (is_promised, has_copy) = replica.message.take().zip(replica.decision.take())?;
                next.is_lost |= is_promised && !has_copy;
                next.is_handed_over |= is_promised && has_copy;
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(REACHED, |_, state: &State| !state.is_lost),
            Property::sometimes("a message is handed over", |_, state: &State| state.is_handed_over),
        ]
    }
}
