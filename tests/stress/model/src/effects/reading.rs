//! An effect with `read`: two workers remind a customer of an invoice, which may change at any time.
//!
//! The provider is keyed, and its window never ends. A lease may end at any time. The clock is left to the
//! [ledger's model](super::World).

use stateright::{Model, Property};

use super::{CHARGED_ONCE, ONE_REQUEST};

/// No call has acted for a message whose body was told "skipped", or ever will.
pub const NOT_HIDDEN: &str = "a skip hides no call";
/// Even after a person has wrongly settled a call as not done, its success does not count as applied.
pub const REPORTED: &str = "a late success after a skip is stranded";
/// A skip, or a key's first request, is true when the delivery decides on it.
pub const FRESH: &str = "no decision is older than its delivery";

const KEYS: u8 = 4;

/// What `read` returns: an amount that is due, or "skip".
type Invoice = Option<u8>;

/// What sets a world apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Case {
    /// Nothing.
    Plain,
    /// The handler has `time`, so the ledger's statements do not see its claim.
    ByDay,
    /// A person may settle a call as not done while its request is on its way.
    WrongOperator,
}

/// A part that is removed from the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// `read` also runs after a call that may have acted.
    ReadsAfterCall,
    /// A repetition sends what `read` returns now.
    RepeatsNewRequest,
    /// After a rejection, the stored request is sent again.
    KeepsRejectedRequest,
    /// A stored skip is taken over without reading.
    KeepsSkip,
    /// The transaction does not look at the row.
    NoFence,
    /// The transaction checks the row, but does not lock it.
    FenceWithoutLock,
    /// A claim by day is not tried again after a skip.
    NoSecondClaim,
    /// A skip leaves the earlier call's key in the row.
    SkipKeepsKey,
}

/// The case, and what is changed in the protocol.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// What sets it apart.
    pub case: Case,
    /// The part that is removed.
    pub mutation: Option<Mutation>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Phase {
    Started,
    /// Rejected or declined.
    NotDone,
    Skipped,
    Done,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Row {
    phase: Phase,
    key: u8,
    request: Invoice,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Step {
    #[default]
    Idle,
    /// A call may have acted.
    Doubt,
    ClaimAgain,
    Read,
    Record(Invoice),
    Call {
        repeats: bool,
    },
    Finish,
    /// From here on, the value says whether the effect was skipped.
    Claim(bool),
    Fence,
    Commit(bool),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Worker {
    step: Step,
    /// The row as this worker last read or wrote it, and whether that still has the same token.
    seen: Option<Row>,
    has_token: bool,
}

/// What the provider knows about a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Key {
    request: Invoice,
    is_on_its_way: bool,
    has_acted: bool,
    is_cancelled: bool,
}

/// Everything in the world at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct State {
    invoice: Invoice,
    row: Option<Row>,
    workers: [Worker; 2],
    keys: [Key; KEYS as usize],
    /// Once the claim is committed, whether the body was told "skipped".
    committed: Option<bool>,
    is_outdated: bool,
    has_two_requests: bool,
}

/// What may happen. A number is a worker's position in their sorted list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A worker takes its next step. A call acts, and is answered.
    Step(usize),
    /// The provider cancels the key, and `find` answers `Never`.
    FindNever(usize),
    /// The call is rejected.
    Reject(usize),
    /// The call gets no answer. Its request may still arrive.
    TimeOut(usize),
    /// The worker dies, or its body fails.
    Die(usize),
    /// A request under this key arrives.
    Arrive(usize),
    /// A person settles the call as not done.
    SettleNotDone,
    /// The invoice changes.
    Change(Invoice),
}

impl World {
    fn lacks(self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }
}

impl State {
    /// Writes the row with a new token. Waits, by returning `None`, while a skip's transaction has it locked.
    fn write(&mut self, world: World, row: Row) -> Option<()> {
        let is_locked = self.workers.iter().any(|worker| worker.step == Step::Commit(true));
        if is_locked && !world.lacks(Mutation::NoFence) && !world.lacks(Mutation::FenceWithoutLock) {
            return None;
        }
        self.row = Some(row);
        self.workers.iter_mut().for_each(|worker| worker.has_token = false);
        Some(())
    }

    /// Writes the row, unless it has changed or the statement sees a claim.
    fn take(&mut self, world: World, who: usize, row: Row, then: Step) -> Option<Step> {
        if !self.workers[who].has_token || self.committed.is_some() && world.case != Case::ByDay {
            return Some(Step::Idle);
        }
        if self.row != Some(row) || row.phase != Phase::Skipped {
            self.write(world, row)?;
        }
        (self.workers[who].seen, self.workers[who].has_token) = (Some(row), true);
        Some(then)
    }

    /// Whether the claim is fresh. Waits while another worker holds it.
    fn claim(&self) -> Option<bool> {
        let holds = |worker: &Worker| matches!(worker.step, Step::Fence | Step::Commit(_));
        if self.workers.iter().any(holds) {
            return None;
        }
        Some(self.committed.is_none())
    }

    fn look(&mut self, world: World, who: usize) -> Step {
        (self.workers[who].seen, self.workers[who].has_token) = (self.row, true);
        if self.committed.is_some() && world.case != Case::ByDay {
            return Step::Idle;
        }
        match self.row.map(|row| row.phase) {
            Some(Phase::Done) => Step::Claim(false),
            Some(Phase::Started) if !world.lacks(Mutation::ReadsAfterCall) => Step::Doubt,
            Some(Phase::Skipped) if world.lacks(Mutation::KeepsSkip) => Step::Record(None),
            Some(Phase::Skipped) if world.case == Case::ByDay && !world.lacks(Mutation::NoSecondClaim) => {
                Step::ClaimAgain
            }
            Some(Phase::NotDone) if world.lacks(Mutation::KeepsRejectedRequest) => {
                Step::Record(self.row.and_then(|row| row.request))
            }
            _ => Step::Read,
        }
    }

    fn record(&mut self, world: World, who: usize, request: Invoice) -> Option<Step> {
        let seen = self.workers[who].seen;
        let (phase, then) = match request {
            Some(_) => (Phase::Started, Step::Call { repeats: false }),
            None => (Phase::Skipped, Step::Claim(true)),
        };
        let key = match seen {
            Some(row) if request.is_none() && (row.phase == phase || world.lacks(Mutation::SkipKeepsKey)) => row.key,
            Some(row) => row.key + 1,
            None => 0,
        };
        // With four keys, the operator's world has millions of states.
        if key >= KEYS - u8::from(world.case == Case::WrongOperator) {
            return None;
        }
        self.take(world, who, Row { phase, key, request }, then)
    }

    fn send(&mut self, who: usize) -> Option<&mut Key> {
        let row = self.workers[who].seen?;
        let key = &mut self.keys[usize::from(row.key)];
        self.has_two_requests |= key.request.is_some() && key.request != row.request;
        key.request = row.request;
        Some(key)
    }

    fn step(&mut self, world: World, who: usize) -> Option<Step> {
        let Worker { seen, has_token, .. } = self.workers[who];
        Some(match self.workers[who].step {
            Step::Idle => self.look(world, who),
            Step::Doubt => {
                let mut row = seen?;
                if world.lacks(Mutation::RepeatsNewRequest) {
                    row.request = self.invoice.or(row.request);
                }
                self.take(world, who, row, Step::Call { repeats: true })?
            }
            Step::ClaimAgain if self.claim()? => Step::Read,
            Step::Read => Step::Record(self.invoice),
            Step::Record(request) => self.record(world, who, request)?,
            Step::Call { .. } => {
                let key = self.send(who).filter(|key| !key.is_cancelled)?;
                key.has_acted = true;
                Step::Finish
            }
            // Under a key that was replaced, the success gets a row of its own, which is stranded.
            Step::Finish if self.row?.key != seen?.key => Step::Idle,
            Step::Finish => {
                let phase = Phase::Done;
                self.write(world, Row { phase, ..seen? })?;
                Step::Claim(false)
            }
            Step::Claim(true) if self.claim()? => Step::Fence,
            Step::Claim(false) if self.claim()? => Step::Commit(false),
            Step::Fence if has_token || world.lacks(Mutation::NoFence) => Step::Commit(true),
            Step::Commit(is_skipped) => {
                self.committed = Some(is_skipped);
                // The fence has raised the token.
                for worker in &mut self.workers {
                    worker.has_token &= !is_skipped;
                }
                Step::Idle
            }
            Step::ClaimAgain | Step::Claim(_) | Step::Fence => Step::Idle,
        })
    }

    fn apply(&mut self, world: World, action: Action) -> Option<()> {
        let not_done = |row: Row| Row {
            phase: Phase::NotDone,
            ..row
        };
        match action {
            Action::Step(who) => {
                let step = self.step(world, who)?;
                self.is_outdated |= matches!(step, Step::Record(request) if request != self.invoice);
                self.workers[who].step = step;
            }
            Action::FindNever(who) => {
                let key = &mut self.keys[usize::from(self.workers[who].seen?.key)];
                if key.has_acted {
                    return None;
                }
                (key.is_cancelled, self.workers[who].step) = (true, Step::Read);
            }
            Action::Reject(who) => {
                self.send(who)?;
                let worker = std::mem::take(&mut self.workers[who]);
                if worker.has_token && worker.step == (Step::Call { repeats: false }) {
                    self.write(world, not_done(worker.seen?))?;
                }
            }
            Action::TimeOut(who) => {
                self.send(who)?.is_on_its_way = true;
                self.workers[who].step = Step::Idle;
            }
            Action::Die(who) => self.workers[who].step = Step::Idle,
            Action::Arrive(key) => self.keys[key].has_acted |= !self.keys[key].is_cancelled,
            Action::SettleNotDone => self.write(world, not_done(self.row?))?,
            Action::Change(invoice) => self.invoice = invoice,
        }
        Some(())
    }

    fn charges(&self) -> usize {
        self.keys.iter().filter(|key| key.has_acted).count()
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (who, worker) in state.workers.iter().enumerate() {
            actions.extend([Action::Step(who), Action::Die(who)]);
            match worker.step {
                Step::Doubt => actions.push(Action::FindNever(who)),
                Step::Call { .. } => actions.extend([Action::Reject(who), Action::TimeOut(who)]),
                _ => {}
            }
        }
        let on_their_way = (0..state.keys.len()).filter(|key| state.keys[*key].is_on_its_way);
        actions.extend(on_their_way.map(Action::Arrive));
        actions.extend([None, Some(1), Some(2)].map(Action::Change));
        if self.case == Case::WrongOperator && state.row.is_some_and(|row| row.phase == Phase::Started) {
            actions.push(Action::SettleNotDone);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        next.apply(*self, action)?;
        // What nothing will read is cleared, which saves states.
        for worker in next.workers.iter_mut().filter(|worker| worker.step == Step::Idle) {
            *worker = Worker::default();
        }
        for (key, at) in next.keys.iter_mut().zip(0..) {
            let is_used = |row: Option<Row>| row.is_some_and(|row| row.key == at);
            if !is_used(next.row) && !next.workers.iter().any(|worker| is_used(worker.seen)) {
                (key.request, key.is_on_its_way) = (None, key.is_on_its_way && !key.is_cancelled && !key.has_acted);
                key.is_cancelled = false;
            }
        }
        next.workers.sort_unstable();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always = Property::<Self>::always;
        let sometimes = Property::<Self>::sometimes;
        let mut all = vec![
            always(FRESH, |_, s| !s.is_outdated),
            always(ONE_REQUEST, |_, s| !s.has_two_requests),
            always(REPORTED, |_, s| {
                s.committed != Some(true) || s.row.is_some_and(|row| row.phase != Phase::Done)
            }),
            sometimes("a skip after a call", |_, s| {
                s.committed == Some(true) && s.row.is_some_and(|row| row.key > 0)
            }),
            sometimes("a skip is overtaken", |_, s| {
                s.workers
                    .iter()
                    .any(|worker| worker.step == Step::Fence && !worker.has_token)
            }),
            sometimes("a call after the invoice was paid", |_, s| {
                let is_first = |worker: &Worker| worker.step == Step::Call { repeats: false };
                s.invoice.is_none() && s.workers.iter().any(is_first)
            }),
        ];
        if self.case != Case::WrongOperator {
            all.push(always(CHARGED_ONCE, |_, s| s.charges() <= 1));
            all.push(always(NOT_HIDDEN, |_, s| s.committed != Some(true) || s.charges() == 0));
        }
        all
    }
}
