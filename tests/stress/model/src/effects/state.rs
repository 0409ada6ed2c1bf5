//! The ledger's row, the workers and the passing of time.

use super::provider::Key;
use super::{CALLS, Change, Find, Mutation, SETTLE, World};

/// Everything in the world at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct State {
    pub(super) row: Option<Row>,
    /// The claim and the receipt are committed.
    pub(super) is_claimed: bool,
    pub(super) workers: [Worker; 2],
    /// The key, the remaining delay and `is_changed` of each request that nobody waits for.
    pub(super) network: [Option<(u8, u8, bool)>; CALLS],
    /// What the provider knows, by generation.
    pub(super) keys: [Key; CALLS],
    pub(super) charges: u8,
    pub(super) calls: u8,
    pub(super) is_looked_up: bool,
    /// What the last step did, for the properties.
    pub(super) event: Option<Event>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Event {
    DuplicateCalls,
    Found,
    Waits,
    Settled,
    TooOld,
    Uncertain,
    /// The window lasts, and the key is not spoiled.
    NeedlesslyUncertain,
    SuccessDropped,
    /// A delivery stops because the call was made for another payload.
    Refused,
    ReceiptForOtherPayload,
    OtherRequestUnderKey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Phase {
    Started,
    Spoiled,
    Rejected,
    Declined,
    Undone,
    Done,
}

impl Phase {
    pub(super) fn may_have_acted(self) -> bool {
        !matches!(self, Self::Rejected | Self::Declined | Self::Undone)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Row {
    pub(super) phase: Phase,
    pub(super) key: u8,
    pub(super) lease: u8,
    pub(super) window: u8,
    /// Until the settle time has passed since `ends_at`.
    pub(super) unsettled: u8,
    /// Whether every request that may act under this key came from a delivery with the change.
    pub(super) is_changed: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Step {
    #[default]
    Idle,
    Decide(Row),
    Take,
    Send,
    /// The request may be delayed for this much longer.
    Wait(u8),
    Release(Phase),
    Finish,
    Commit,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Worker {
    pub(super) step: Step,
    pub(super) is_owner: bool,
    /// The row still has the token that this worker read.
    pub(super) has_token: bool,
    pub(super) repeats: bool,
    /// Whether this delivery has the world's change.
    pub(super) is_changed: bool,
    pub(super) key: u8,
    pub(super) lease: u8,
    pub(super) window: u8,
}

impl Worker {
    /// Whatever it decides, its `take` will fail.
    pub(super) fn is_overtaken(self, world: World) -> bool {
        !self.has_token && !world.lacks(Mutation::NoCompareAndSet)
    }

    /// The same delivery at a later step, without what it no longer needs.
    pub(super) fn at(self, step: Step) -> Self {
        Self {
            step,
            is_changed: self.is_changed,
            ..Self::default()
        }
    }
}

impl State {
    /// Writes the row with a new token.
    pub(super) fn write(&mut self, row: Row, owner: Option<usize>) {
        self.row = Some(row);
        for (who, worker) in self.workers.iter_mut().enumerate() {
            (worker.has_token, worker.is_owner) = (false, owner == Some(who));
        }
    }

    /// Ends the lease.
    pub(super) fn record(&mut self, phase: Phase) {
        let Some(row) = self.row else { return };
        // Times that nothing reads in this phase are cleared, which saves states.
        let (window, unsettled) = match phase {
            Phase::Started => (row.window, SETTLE),
            Phase::Spoiled => (0, SETTLE),
            _ => (0, 0),
        };
        self.write(
            Row {
                phase,
                lease: 0,
                window,
                unsettled,
                ..row
            },
            None,
        );
        self.is_looked_up &= phase != Phase::Declined;
    }

    /// Records that the provider has acted under this key.
    pub(super) fn succeed(&mut self, world: World, key: u8) {
        if let Some(row) = self.row
            && (row.key == key || world.lacks(Mutation::SuccessOfAnyKey))
            && (row.phase != Phase::Undone || world.lacks(Mutation::RevivesUndone))
        {
            self.record(Phase::Done);
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.row.is_some_and(|row| row.phase == Phase::Done)
    }

    pub(super) fn tick(&mut self) {
        let pass = |time: &mut u8| *time = time.saturating_sub(1);
        if let Some(row) = &mut self.row {
            pass(&mut row.lease);
            pass(&mut row.window);
            pass(&mut row.unsettled);
        }
        for worker in &mut self.workers {
            pass(&mut worker.lease);
            pass(&mut worker.window);
            match &mut worker.step {
                // The request is lost, so the call can only time out.
                Step::Wait(0) => {
                    *worker = Worker {
                        is_owner: worker.is_owner,
                        ..worker.at(Step::Release(Phase::Started))
                    }
                }
                Step::Wait(delay) => pass(delay),
                _ => {}
            }
        }
        for request in &mut self.network {
            *request = request.and_then(|(key, delay, is_changed)| Some((key, delay.checked_sub(1)?, is_changed)));
        }
        for key in &mut self.keys {
            key.hidden_for.iter_mut().for_each(pass);
            pass(&mut key.kept_for);
        }
    }

    /// Merges states that differ only in order, or in values that nothing will read.
    pub(super) fn normalise(&mut self, world: World) {
        if let Some(row) = &mut self.row
            && world.find == Find::Absent
        {
            row.unsettled = 0;
        }
        if let Some(row) = &mut self.row
            && world.change == Some(Change::Find)
        {
            row.is_changed &= matches!(row.phase, Phase::Started | Phase::Spoiled);
        }
        for worker in &mut self.workers {
            let is_overtaken = worker.is_overtaken(world);
            match &mut worker.step {
                Step::Idle => *worker = Worker::default(),
                Step::Take if is_overtaken => *worker = worker.at(Step::Take),
                Step::Decide(row) if is_overtaken => (row.window, row.unsettled, worker.window) = (0, 0, 0),
                _ => {}
            }
            let sends_no_more = matches!(worker.step, Step::Release(_) | Step::Finish | Step::Commit)
                || worker.step == Step::Take && is_overtaken;
            worker.is_changed &= !sends_no_more || world.change == Some(Change::Payload);
        }
        self.workers.sort_unstable();
        self.network.sort_unstable();
        for key in 0..self.row.map_or(0, |row| row.key) {
            let uses = |worker: &Worker| {
                worker.key == key && matches!(worker.step, Step::Decide(_) | Step::Take | Step::Send | Step::Wait(_))
            };
            if !self.workers.iter().any(uses) && !self.network.iter().flatten().any(|request| request.0 == key) {
                self.keys[usize::from(key)] = Key::default();
            }
        }
    }
}
